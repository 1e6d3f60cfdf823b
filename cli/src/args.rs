//! The command line.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::builder::{NonEmptyStringValueParser, Resettable};
use clap::parser::ValueSource;
use clap::{Arg, Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use crate::commands::{
    access, apply, audit, cert, checkpoint, cluster, context, dlq, docs, doctor, erase, export,
    feed, gap, node, position, schema, shard, sink, snapshot, status, subscription, token, trace,
    transform, verify, window,
};
use crate::connect::Endpoints;
use crate::contexts::{self, Context, Contexts};
use crate::credentials::Credentials;
use crate::failure::{EXIT_CODES, Failure, Result};
use crate::output::Format;

/// The default node.
const NODE: &str = "127.0.0.1:7400";
/// The default document stores: `tidegated documents`, then `tidegated dev`.
const DOCUMENTS: [&str; 2] = ["127.0.0.1:7390", NODE];

/// Manage a Tidegate cluster: exports, shards, snapshots and feeds
///
/// Any node can answer. Scripts should pass `--output json`.
///
/// To get started:
///   tidegate status
///   tidegate apply -f orders.toml
///   tidegate feed tail orders --from earliest
#[derive(Debug, Parser)]
#[command(name = "tidegate", version, verbatim_doc_comment, after_help = EXIT_CODES)]
#[command(arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Cli {
    /// Parses this process's command line; exits with a usage error if it is invalid.
    pub(crate) fn read() -> Self {
        let matches = Self::command().mut_args(without_empty_variable).get_matches();
        Self::from_matches(&matches).unwrap_or_else(|error| error.exit())
    }

    fn from_matches(matches: &clap::ArgMatches) -> Result<Self, clap::Error> {
        let mut cli = Self::from_arg_matches(matches)?;
        let given = |id: &&str| matches.value_source(id) == Some(ValueSource::CommandLine);
        cli.common.given =
            ["endpoint", "tls", "access_token_file"].into_iter().filter(given).collect();
        Ok(cli)
    }
}

/// An empty environment variable counts as one that is not set.
fn without_empty_variable(arg: Arg) -> Arg {
    let is_empty = arg.get_env().and_then(std::env::var_os).is_some_and(|value| value.is_empty());
    if is_empty { arg.env(Resettable::Reset) } else { arg }
}

/// A variable of the environment that no option reads.
fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

/// Options of every command.
#[derive(Debug, Args)]
pub(crate) struct Common {
    /// Node to connect to. Repeat it, or separate several by commas: if one does not
    /// answer, the next is tried [default: http://127.0.0.1:7400, with --tls https://; docs:
    /// port 7390, then 7400, or TIDEGATE_DOCUMENTS]
    #[arg(long, global = true, env = "TIDEGATE_ENDPOINT", value_delimiter = ',')]
    #[arg(value_name = "URL")]
    endpoint: Vec<String>,
    /// Document stores for `docs`, in place of the nodes in TIDEGATE_ENDPOINT
    #[arg(long, global = true, hide = true, env = "TIDEGATE_DOCUMENTS", value_delimiter = ',')]
    #[arg(value_name = "URL")]
    documents: Vec<String>,
    /// Certificates for encrypted connections: a folder with ca.crt, tls.crt and tls.key, or a
    /// file with the authorities to trust
    #[arg(long, global = true, env = "TIDEGATE_TLS", value_name = "PATH")]
    tls: Option<PathBuf>,
    /// File with a token of `tidegate token create`; TIDEGATE_TOKEN can have the token itself
    #[arg(long, global = true, env = "TIDEGATE_TOKEN_FILE", value_name = "PATH")]
    access_token_file: Option<PathBuf>,
    /// Use these options as `tidegate context set` has stored them under this name
    #[arg(long, global = true, env = "TIDEGATE_CONTEXT", value_name = "NAME")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    context: Option<String>,
    /// The file with all contexts
    #[arg(long, global = true, hide = true, env = "TIDEGATE_CONTEXTS", value_name = "FILE")]
    contexts: Option<PathBuf>,
    /// Which of the options that a context can have were given as arguments, not by the
    /// environment.
    #[arg(skip)]
    given: Vec<&'static str>,
    /// Output format
    #[arg(long, global = true, value_enum, default_value_t = Format::Table)]
    pub(crate) output: Format,
    /// Do not ask for confirmation
    #[arg(long, short, global = true)]
    pub(crate) yes: bool,
}

impl Common {
    /// The nodes to try.
    pub(crate) fn nodes(&self) -> Result<Endpoints> {
        let context = self.context()?;
        let token = self.token(variable("TIDEGATE_TOKEN"), &context)?;
        let credentials = Credentials::new(self.tls(&context), token.as_deref())?;
        Endpoints::new(&self.node_urls(&context), credentials)
    }

    /// The document stores to try. They need no token.
    pub(crate) fn stores(&self) -> Result<Endpoints> {
        let context = self.context()?;
        Endpoints::new(&self.store_urls(&context), Credentials::new(self.tls(&context), None)?)
    }

    /// The file with all contexts.
    pub(crate) fn contexts(&self) -> Result<PathBuf> {
        let path = self.contexts.clone().or_else(|| contexts::path(variable));
        path.ok_or_else(|| Failure::usage("contexts need a home: set HOME or TIDEGATE_CONTEXTS"))
    }

    /// The arguments that a context can have, without what the environment has.
    pub(crate) fn arguments(&self) -> Context {
        let given = |name: &str| self.given.contains(&name);
        Context {
            endpoint: if given("endpoint") { self.endpoint.clone() } else { Vec::new() },
            tls: self.tls.clone().filter(|_| given("tls")),
            access_token_file: self
                .access_token_file
                .clone()
                .filter(|_| given("access_token_file")),
        }
    }

    /// What applies where neither arguments nor the environment say anything.
    fn context(&self) -> Result<Context> {
        match self.contexts() {
            Ok(path) => Contexts::load(&path)?.choose(self.context.as_deref()),
            Err(homeless) if self.context.is_some() => Err(homeless),
            Err(_) => Ok(Context::default()),
        }
    }

    fn tls<'a>(&'a self, context: &'a Context) -> Option<&'a Path> {
        self.tls.as_deref().or(context.tls.as_deref())
    }

    /// `variable` is the token in the environment: only a file that is named as an argument takes
    /// precedence.
    fn token(&self, variable: Option<OsString>, context: &Context) -> Result<Option<String>> {
        let is_argument = self.given.contains(&"access_token_file");
        let variable = variable.map(|token| token.to_string_lossy().trim().to_owned());
        if let Some(token) = variable.filter(|token| !token.is_empty() && !is_argument) {
            return Ok(Some(token));
        }
        let file = self.access_token_file.as_ref().or(context.access_token_file.as_ref());
        let Some(file) = file else { return Ok(None) };
        let fail = |why: &str| Failure::usage(format!("token in {}: {why}", file.display()));
        let token =
            tidegate_transport::read_secret(file).map_err(|error| fail(&error.to_string()))?;
        match token.trim() {
            "" => Err(fail("the file is empty")),
            token => Ok(Some(token.to_owned())),
        }
    }

    fn node_urls(&self, context: &Context) -> Vec<String> {
        self.endpoints(context).unwrap_or_else(|| vec![NODE.to_owned()])
    }

    fn store_urls(&self, context: &Context) -> Vec<String> {
        if !self.given.contains(&"endpoint") && !self.documents.is_empty() {
            return self.documents.clone();
        }
        self.endpoints(context).unwrap_or_else(|| DOCUMENTS.map(str::to_owned).to_vec())
    }

    /// `None` if nothing names an endpoint.
    fn endpoints(&self, context: &Context) -> Option<Vec<String>> {
        let named = [&self.endpoint, &context.endpoint].into_iter().find(|urls| !urls.is_empty());
        named.cloned()
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show an overview of the cluster
    #[command(after_help = status::EXAMPLE)]
    Status(status::StatusArgs),
    /// Check an export file and show what applying it would change
    #[command(after_help = apply::PLAN_EXAMPLE)]
    Plan(apply::FileArgs),
    /// Create or change an export from a file
    #[command(after_help = apply::APPLY_EXAMPLE)]
    Apply(apply::ApplyArgs),
    /// Exports: jobs with a source and its sinks
    #[command(subcommand)]
    Export(export::ExportCommand),
    /// Shards: the parts of a source, and the nodes that process them
    #[command(subcommand)]
    Shard(shard::ShardCommand),
    /// Nodes of the cluster
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Certificates for nodes and callers, from an authority of your own
    #[command(subcommand)]
    Cert(cert::CertCommand),
    /// Access: who may do what
    #[command(subcommand)]
    Access(access::AccessCommand),
    /// Tokens: access for programs without a certificate
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// The audit trail: who changed what, and when
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    /// Contexts: stored options, one set for each cluster
    #[command(subcommand)]
    Context(context::ContextCommand),
    /// The cluster as a whole
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Snapshots: reading all rows of a source
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// Schemas: the fields and types that were seen in each collection
    #[command(subcommand)]
    Schema(schema::SchemaCommand),
    /// Windows: an export as of a moment, in all shards and sinks
    #[command(subcommand)]
    Window(window::WindowCommand),
    /// Compare the sinks of an export with its source, and repair them
    #[command(after_help = verify::EXAMPLE)]
    Verify(verify::VerifyArgs),
    /// Show where the rows of a key came from, and where they went
    #[command(after_help = trace::EXAMPLE)]
    Trace(trace::TraceArgs),
    /// Remove all changes of deleted keys from spools, dead letters and sinks
    #[command(after_help = erase::EXAMPLE)]
    Erase(erase::EraseArgs),
    /// Checkpoints: how far each shard and sink is, and backups of that
    #[command(subcommand)]
    Checkpoint(checkpoint::CheckpointCommand),
    /// Sinks: where an export's changes are delivered
    #[command(subcommand)]
    Sink(sink::SinkCommand),
    /// Feeds: an export's changes as a stream
    #[command(subcommand)]
    Feed(feed::FeedCommand),
    /// Durable subscriptions: feeds whose place the cluster keeps
    #[command(subcommand)]
    Subscription(subscription::SubscriptionCommand),
    /// Transforms: what an export leaves out, hides and reshapes
    #[command(subcommand)]
    Transform(transform::TransformCommand),
    /// Dead letters: changes that a sink has not taken
    #[command(subcommand)]
    Dlq(dlq::DlqCommand),
    /// Gaps: recorded losses of history, and their repair
    #[command(subcommand)]
    Gap(gap::GapCommand),
    /// Positions: how far shards have read their source
    #[command(subcommand)]
    Position(position::PositionCommand),
    /// The embedded document store, a source for experiments
    #[command(subcommand)]
    Docs(docs::DocsCommand),
    /// Test everything that a node and its exports depend on
    #[command(after_help = doctor::EXAMPLE)]
    Doctor(doctor::DoctorArgs),
    /// Print shell completions
    #[command(
        after_help = "Example:\n  tidegate completions bash > /etc/bash_completion.d/tidegate"
    )]
    Completions {
        /// Which shell
        shell: clap_complete::Shell,
    },
    /// Write manual pages and shell completions to a folder, for a package
    #[command(hide = true, after_help = "Example:\n  tidegate manual /tmp/pages")]
    Manual {
        /// Created if it does not exist
        folder: PathBuf,
    },
}

#[cfg(test)]
mod tests {
    use tidegate_proto::v1::ShardId;

    use super::*;
    use crate::address::Address;

    fn common(line: &[&str]) -> Common {
        let matches = Cli::command().try_get_matches_from(line).unwrap();
        Cli::from_matches(&matches).unwrap().common
    }

    fn nodes(line: &[&str]) -> Vec<String> {
        common(line).node_urls(&Context::default())
    }

    #[test]
    fn the_command_line_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn endpoints_can_be_repeated_or_separated_by_commas() {
        let both = nodes(&["tidegate", "--endpoint", "a,b", "node", "list", "--endpoint", "c"]);
        assert!(both == ["c"] || both == ["a", "b", "c"], "{both:?}");
        assert_eq!(nodes(&["tidegate", "status", "--endpoint", "a,b"]), ["a", "b"]);
        assert_eq!(
            nodes(&["tidegate", "--endpoint", "a", "--endpoint", "b", "status"]),
            ["a", "b"]
        );
    }

    #[test]
    fn an_endpoint_argument_overrides_the_stores_of_the_environment() {
        let stores = |line: &[&str]| {
            let line = [&["tidegate", "--documents", "store"], line].concat();
            common(&line).store_urls(&Context::default())
        };
        assert_eq!(stores(&["docs", "count"]), ["store"]);
        assert_eq!(stores(&["--endpoint", "named", "docs", "count"]), ["named"]);
        assert_eq!(stores(&["docs", "count", "--endpoint", "named"]), ["named"]);
    }

    #[test]
    fn a_context_completes_the_arguments_field_by_field() {
        let context = Context {
            endpoint: vec!["stored".to_owned()],
            tls: Some("/stored".into()),
            access_token_file: Some("/nowhere/token".into()),
        };
        let line = common(&["tidegate", "status", "--tls", "given"]);
        assert_eq!(line.tls(&context), Some(Path::new("given")));
        assert_eq!(line.node_urls(&context), ["stored"]);
        assert_eq!(line.store_urls(&context), ["stored"]);
        let line = common(&["tidegate", "--endpoint", "given", "status"]);
        assert_eq!(line.tls(&context), Some(Path::new("/stored")));
        assert_eq!(line.node_urls(&context), ["given"]);
        let failure = line.token(None, &context).unwrap_err().to_string();
        assert!(failure.starts_with("token in /nowhere/token: "), "{failure}");
    }

    #[test]
    fn a_token_is_taken_from_an_argument_then_from_the_environment_then_from_a_context() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str| {
            let path = folder.path().join(name);
            std::fs::write(&path, format!("  {name}\r\n")).unwrap();
            path
        };
        let (argument, stored) = (file("argument"), file("stored"));
        let context = Context { access_token_file: Some(stored), ..Context::default() };
        let plain = common(&["tidegate", "status"]);
        let token = |line: &Common, variable: &str| line.token(Some(variable.into()), &context);
        assert_eq!(token(&plain, " variable\n"), Ok(Some("variable".to_owned())));
        assert_eq!(token(&plain, " "), Ok(Some("stored".to_owned())), "an empty one is not set");
        let named = ["tidegate", "status", "--access-token-file", argument.to_str().unwrap()];
        assert_eq!(token(&common(&named), "variable"), Ok(Some("argument".to_owned())));
        assert_eq!(plain.token(None, &Context::default()), Ok(None));
    }

    #[test]
    fn the_position_of_a_feed_is_not_an_access_token() {
        let line = ["tidegate", "feed", "tail", "orders", "--token-file", "place.txt"];
        assert_eq!(common(&line).access_token_file, None);
    }

    #[test]
    fn every_command_has_examples_that_parse_and_name_possible_shards() {
        let cli = Cli::command();
        let about = cli.get_long_about().map(ToString::to_string).unwrap_or_default();
        for (path, help) in help_texts(&cli, "").into_iter().chain([("tidegate".into(), about)]) {
            let examples: Vec<_> = help.lines().flat_map(examples).collect();
            assert!(!examples.is_empty(), "{path} --help shows no example");
            examples.iter().for_each(|example| check(example));
        }
    }

    /// Each command without subcommands, with the text at the end of its help.
    fn help_texts(command: &clap::Command, path: &str) -> Vec<(String, String)> {
        let path = format!("{path} {}", command.get_name());
        if command.has_subcommands() {
            return command.get_subcommands().flat_map(|it| help_texts(it, &path)).collect();
        }
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        vec![(path, help)]
    }

    /// The words of each call of `tidegate` in a line of shell.
    fn examples(line: &str) -> Vec<Vec<String>> {
        let (mut commands, mut word, mut quote) = (vec![Vec::new()], String::new(), None);
        for c in line.chars().chain([' ']) {
            match (quote, c) {
                (Some(open), _) if c == open => quote = None,
                (None, '\'' | '"') => quote = Some(c),
                (None, '#') if word.is_empty() => break,
                (None, ' ') if word.is_empty() => {}
                (None, ' ') => commands.last_mut().unwrap().push(std::mem::take(&mut word)),
                // A redirection counts as a command, too: one that is not `tidegate`.
                (None, '|' | '&' | '<' | '>') => commands.push(Vec::new()),
                _ => word.push(c),
            }
        }
        commands.retain(|words| words.first().is_some_and(|program| program == "tidegate"));
        commands
    }

    fn check(example: &[String]) {
        let parsed = Cli::command().try_get_matches_from(example);
        let matches = parsed.unwrap_or_else(|error| panic!("{example:?}: {error}"));
        let mut leaf = &matches;
        while let Some((_, subcommand)) = leaf.subcommand() {
            leaf = subcommand;
        }
        let addresses =
            leaf.ids().filter_map(|id| leaf.try_get_many::<Address>(id.as_str()).ok().flatten());
        for Address { shard, .. } in addresses.flatten().filter(|it| !it.shard.is_empty()) {
            // As the embedded store names them, or an id.
            let is_possible = shard.starts_with("slots-") || shard.parse::<ShardId>().is_ok();
            assert!(is_possible, "{example:?}: no shard is called {shard}");
        }
    }
}
