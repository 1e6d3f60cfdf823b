//! The `Subscriptions` service.

use tidegate_proto::v1::subscriptions_server::Subscriptions;
use tidegate_proto::v1::{
    DeleteSubscriptionRequest, DeleteSubscriptionResponse, Export, ListSubscriptionsRequest,
    ListSubscriptionsResponse, ListedSubscription, ResetSubscriptionRequest,
    ResetSubscriptionResponse, Subscription, SubscriptionDelete, SubscriptionReset, command,
};
use tidegate_raft_store::State;
use tonic::{Request, Response, Status, async_trait};

use crate::access::Caller;
use crate::api::admin::names;
use crate::api::admin::propose::{act, open};
use crate::api::feed::beginning;
use crate::config::ExportSpec;
use crate::roles::Context;

type Answer<T> = Result<Response<T>, Status>;

#[derive(Clone, Debug)]
pub(crate) struct SubscriptionsService(pub(crate) Context);

#[async_trait]
impl Subscriptions for SubscriptionsService {
    async fn list_subscriptions(
        &self,
        request: Request<ListSubscriptionsRequest>,
    ) -> Answer<ListSubscriptionsResponse> {
        let is_operator = request.extensions().get().is_none_or(Caller::is_operator);
        let mut subscriptions: Vec<_> = self.0.control.read(|state| {
            let only = names::only(state, &request.get_ref().export)?;
            let exports = state.exports().filter(|it| only.is_none_or(|id| it.id == id));
            Ok::<_, Status>(exports.flat_map(|export| listed(state, export)).collect())
        })?;
        let filters =
            subscriptions.iter_mut().filter_map(|it| it.subscription.as_mut()?.filter.as_mut());
        for filter in filters.filter(|it| !is_operator && !it.condition.is_empty()) {
            "***".clone_into(&mut filter.condition);
        }
        Ok(Response::new(ListSubscriptionsResponse { subscriptions }))
    }

    async fn reset_subscription(
        &self,
        request: Request<ResetSubscriptionRequest>,
    ) -> Answer<ResetSubscriptionResponse> {
        let (actor, ResetSubscriptionRequest { export, name, latest }) = open(request);
        let Context { control, exchange, .. } = &self.0;
        let export = control.read(|state| names::export(state, &export).cloned())?;
        let beginning =
            Some(beginning(control, &exchange.clone().for_feeds(), &export, latest).await?);
        let reset = SubscriptionReset { export_id: export.id, name, beginning };
        act(control, actor, command::Kind::SubscriptionReset(reset)).await?;
        Ok(Response::new(ResetSubscriptionResponse {}))
    }

    async fn delete_subscription(
        &self,
        request: Request<DeleteSubscriptionRequest>,
    ) -> Answer<DeleteSubscriptionResponse> {
        let (actor, DeleteSubscriptionRequest { export, name }) = open(request);
        let export_id =
            self.0.control.read(|state| names::export(state, &export).map(|it| it.id))?;
        act(
            &self.0.control,
            actor,
            command::Kind::SubscriptionDelete(SubscriptionDelete { export_id, name }),
        )
        .await?;
        Ok(Response::new(DeleteSubscriptionResponse {}))
    }
}

pub(super) fn listed(state: &State, export: &Export) -> Vec<ListedSubscription> {
    let limit =
        ExportSpec::parse(&export.spec).map(|it| it.retention).unwrap_or_default().behind_bytes;
    let each = |subscription: &Subscription| {
        let (mut behind, mut too_far_behind) = (0, false);
        for shard in state.shards_of(export.id) {
            let has = subscription.acknowledged_of(shard);
            behind += shard.captured.as_ref().map_or(0, |at| at.sequence.saturating_sub(has));
            too_far_behind |= shard.bytes_after(has) > limit;
        }
        ListedSubscription {
            export: export.name.clone(),
            subscription: Some(subscription.clone()),
            behind,
            too_far_behind,
        }
    };
    state.subscriptions_of(export.id).map(each).collect()
}
