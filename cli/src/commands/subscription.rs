//! `tidegate subscription`.

use clap::{Subcommand, ValueEnum};
use serde::Serialize;
use tidegate_proto::v1::subscriptions_client::SubscriptionsClient;
use tidegate_proto::v1::{
    DeleteSubscriptionRequest, ListSubscriptionsRequest, ListedSubscription,
    ResetSubscriptionRequest,
};

use crate::args::Common;
use crate::connect::{Channel, MESSAGE_BYTES_MAX};
use crate::failure::Result;
use crate::table::Rows;
use crate::{human, output, time};

#[derive(Debug, Subcommand)]
pub(crate) enum SubscriptionCommand {
    /// List durable subscriptions, their members, and how far they are behind
    #[command(after_help = "Example:
  tidegate subscription list orders
The first member creates one: tidegate feed tail orders --subscription search")]
    List {
        /// Only those of this export
        export: Option<String>,
    },
    /// Have a subscription begin again
    #[command(after_help = "Examples:
  tidegate subscription reset orders search               # all rows, then the changes
  tidegate subscription reset orders search --to latest   # skips all that it lacks")]
    Reset {
        /// Name of the export
        export: String,
        /// Name of the subscription
        name: String,
        /// Where it begins
        #[arg(long, value_enum, default_value_t = To::Earliest)]
        to: To,
    },
    /// Delete a subscription without members, so that the spool keeps nothing for it
    #[command(after_help = "Example:\n  tidegate subscription delete orders search")]
    Delete {
        /// Name of the export
        export: String,
        /// Name of the subscription
        name: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum To {
    /// With all rows; they are read again if the spool no longer has them
    Earliest,
    /// With the next change
    Latest,
}

#[derive(Debug, Serialize)]
struct SubscriptionsView {
    subscriptions: Vec<SubscriptionView>,
}

#[derive(Debug, Serialize)]
struct SubscriptionView {
    export: String,
    name: String,
    /// For each member, how many shards it has.
    members: Vec<usize>,
    /// Changes that are captured and not acknowledged.
    behind: u64,
    too_far_behind: bool,
    /// 0 for never.
    acknowledged_ms: i64,
    collections: Vec<String>,
    operations: Vec<String>,
    condition: String,
}

#[derive(Debug, Serialize)]
struct DoneView {
    export: String,
    name: String,
}

impl From<ListedSubscription> for SubscriptionView {
    fn from(
        ListedSubscription { export, subscription, behind, too_far_behind }: ListedSubscription,
    ) -> Self {
        let it = subscription.unwrap_or_default();
        let (filter, owned) = (it.filter.unwrap_or_default(), |id| {
            it.owners.values().filter(|owner| *owner == id).count()
        });
        Self {
            export,
            members: it.members.keys().map(owned).collect(),
            name: it.name,
            behind,
            too_far_behind,
            acknowledged_ms: it.acknowledged_ms,
            operations: filter.operations().map(|it| format!("{it:?}").to_lowercase()).collect(),
            collections: filter.collections,
            condition: filter.condition,
        }
    }
}

/// Runs a `tidegate subscription` command.
pub(crate) async fn run(command: SubscriptionCommand, common: &Common) -> Result<()> {
    let mut nodes = common.nodes()?;
    let (export, name, to) = match command {
        SubscriptionCommand::List { export } => {
            let request = ListSubscriptionsRequest { export: export.unwrap_or_default() };
            let answer = nodes
                .ask(|it| async { client(it).list_subscriptions(request.clone()).await })
                .await?;
            let view = SubscriptionsView {
                subscriptions: answer.subscriptions.into_iter().map(Into::into).collect(),
            };
            return output::show(common.output, &view, table);
        }
        SubscriptionCommand::Reset { export, name, to } => (export, name, Some(to)),
        SubscriptionCommand::Delete { export, name } => (export, name, None),
    };
    let (verb, done) = if to.is_some() { ("Reset", "reset") } else { ("Delete", "deleted") };
    if !output::confirm(
        &format!("{verb} subscription {name} of {export}? It loses its place."),
        common.yes,
        common.output,
    )? {
        output::note("nothing was changed");
        return Ok(());
    }
    let view = DoneView { export: export.clone(), name: name.clone() };
    if let Some(to) = to {
        let request = ResetSubscriptionRequest { export, name, latest: to == To::Latest };
        nodes.ask(|it| async { client(it).reset_subscription(request.clone()).await }).await?;
    } else {
        let request = DeleteSubscriptionRequest { export, name };
        nodes.ask(|it| async { client(it).delete_subscription(request.clone()).await }).await?;
    }
    output::show(common.output, &view, |it| {
        format!("{done} subscription {} of {}", it.name, it.export)
    })
}

fn client(channel: Channel) -> SubscriptionsClient<Channel> {
    SubscriptionsClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

fn table(view: &SubscriptionsView) -> String {
    let mut rows =
        Rows::new(&["EXPORT", "SUBSCRIPTION", ">MEMBERS", ">BEHIND", "ACKNOWLEDGED", "FILTER"]);
    for it in &view.subscriptions {
        let filters = [it.collections.join(","), it.operations.join(","), it.condition.clone()];
        rows.row([
            it.export.clone(),
            it.name.clone(),
            it.members.len().to_string(),
            human::count(it.behind) + if it.too_far_behind { " (too far)" } else { "" },
            if it.acknowledged_ms == 0 {
                "never".to_owned()
            } else {
                time::age(it.acknowledged_ms, time::now_ms())
            },
            filters.into_iter().filter(|it| !it.is_empty()).collect::<Vec<_>>().join("; "),
        ]);
    }
    rows.or("no subscriptions")
}
