//! `tidegate audit`.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, IsTerminal as _, Write};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use tidegate_proto::audit::{caller, check, from_line, to_line};
use tidegate_proto::v1::{AuditEntry, CallerKind, ListAuditResponse};

use crate::args::Common;
use crate::cluster::Cluster;
use crate::failure::{Failure, Result};
use crate::hex;
use crate::human;
use crate::output;
use crate::table::Rows;
use crate::time;

#[derive(Debug, Subcommand)]
pub(crate) enum AuditCommand {
    /// List what was done to the cluster, when, by whom and from where
    #[command(after_help = "Examples:
  tidegate audit list
  tidegate audit list --last 1000 --output json

Every change that somebody asks for is recorded, and so is its refusal. Requests that only read are
not, and neither is what nodes decide by themselves. Times are in UTC.")]
    List {
        /// How many entries, counted from the newest
        #[arg(long, default_value_t = 50, value_name = "COUNT")]
        last: u64,
    },
    /// Write all entries, one JSON object per line
    #[command(after_help = "Examples:
  tidegate audit export audit-2027.jsonl
  tidegate audit export | grep '\"act\":\"access'

`tidegate audit verify` checks such a file later, without the cluster.")]
    Export {
        /// A new file [default: standard output]
        file: Option<PathBuf>,
    },
    /// Check that no entry was changed or is missing
    ///
    /// Each entry has the hash of the one before. So an entry can be changed unnoticed only
    /// together with all that follow: keep the hash of the last one elsewhere, and compare it.
    #[command(after_help = "Examples:
  tidegate audit verify
  tidegate audit verify audit-2027.jsonl
  tidegate audit verify /var/lib/tidegate/audit.jsonl      # a node's archive

The exit code is 1 if an entry is wrong; the first one is named.")]
    Verify {
        /// An exported file, or a node's archive [default: the entries of the cluster]
        file: Option<PathBuf>,
        /// Entries before this one may be missing, as in a later file of an archive
        #[arg(long, default_value_t = 1, value_name = "NUMBER")]
        from: u64,
    },
}

#[derive(Debug, Serialize)]
struct AuditView {
    entries: Vec<EntryView>,
}

#[derive(Debug, Serialize)]
struct EntryView {
    number: u64,
    at_ms: i64,
    /// `certificate`, `token`, `jwt`, or `anonymous` if the caller has proven nothing.
    caller: &'static str,
    /// Of the certificate or token.
    name: String,
    address: String,
    act: String,
    /// `done`, or `refused: ` and why.
    outcome: String,
}

/// Entries without a flaw.
#[derive(Debug, PartialEq, Serialize)]
struct WholeView {
    entries: u64,
    /// The numbers of the first and the last.
    first: u64,
    last: u64,
    /// When these were recorded.
    from_ms: i64,
    to_ms: i64,
    /// Of the last one.
    hash: String,
}

impl From<AuditEntry> for EntryView {
    fn from(entry: AuditEntry) -> Self {
        let actor = entry.actor.unwrap_or_default();
        Self {
            number: entry.number,
            at_ms: entry.at_ms,
            caller: caller(actor.kind()),
            name: actor.name,
            address: actor.address,
            act: entry.act,
            outcome: if entry.outcome.is_empty() { "done".to_owned() } else { entry.outcome },
        }
    }
}

/// Runs a `tidegate audit` command.
pub(crate) async fn run(command: AuditCommand, common: &Common) -> Result<()> {
    let cluster = || common.nodes().map(Cluster::new);
    match command {
        AuditCommand::List { last } => {
            let view = AuditView { entries: newest(cluster()?, last).await? };
            output::show(common.output, &view, |it| table(&it.entries))
        }
        AuditCommand::Export { file } => export(cluster()?, file.as_deref()).await,
        AuditCommand::Verify { file, from } => {
            let mut chain = Chain { from, ..Chain::default() };
            match &file {
                Some(file) => chain.take_file(file)?,
                None => {
                    let take =
                        |entries: Vec<_>| entries.into_iter().try_for_each(|it| chain.take(it));
                    read(&mut cluster()?, 0, &bar(), take).await?;
                }
            }
            output::show(common.output, &chain.whole(), |it| it.as_ref().map_or_else(none, whole))
        }
    }
}

async fn newest(mut cluster: Cluster, count: u64) -> Result<Vec<EntryView>> {
    let newest = cluster.audit(u64::MAX).await?.newest;
    let mut found = Vec::new();
    let take = |entries: Vec<_>| {
        found.extend(entries.into_iter().map(EntryView::from));
        Ok(())
    };
    read(&mut cluster, newest.saturating_sub(count), &ProgressBar::hidden(), take).await?;
    Ok(found)
}

/// Passes all entries after a number to `take`, page by page.
async fn read(
    cluster: &mut Cluster,
    mut after: u64,
    bar: &ProgressBar,
    mut take: impl FnMut(Vec<AuditEntry>) -> Result<()>,
) -> Result<()> {
    let mut known = 0;
    loop {
        let ListAuditResponse { entries, newest } = cluster.audit(after).await?;
        known = newest.max(known);
        let Some(last) = entries.last().map(|entry| entry.number).filter(|last| *last > after)
        else {
            break;
        };
        after = last;
        bar.set_length(known);
        bar.set_position(after);
        take(entries)?;
    }
    bar.finish_and_clear();
    if after < known {
        // Another node answers by now, which has less.
        let why = format!("the entries after {after} did not arrive; try again");
        return Err(Failure::unreachable(why));
    }
    Ok(())
}

/// Shown while entries are read, if standard error is a terminal that shows nothing else.
fn bar() -> ProgressBar {
    let style = ProgressStyle::with_template("[{bar:30}] {pos} of {len} entries");
    let style = style.unwrap_or_else(|_| ProgressStyle::default_bar()).progress_chars("=> ");
    ProgressBar::new(1).with_style(style)
}

async fn export(mut cluster: Cluster, file: Option<&Path>) -> Result<()> {
    let Some(path) = file else {
        let bar = if io::stdout().is_terminal() { ProgressBar::hidden() } else { bar() };
        let take = |entries: Vec<_>| output::lines(entries.iter().map(to_line));
        return read(&mut cluster, 0, &bar, take).await;
    };
    let fail = |error| Failure::failed(format!("cannot write {}: {error}", path.display()));
    if path.exists() {
        let why = format!("{} exists already; name a new file", path.display());
        return Err(Failure::usage(why));
    }
    let mut out = BufWriter::new(File::create_new(path).map_err(fail)?);
    let take = |entries: Vec<_>| {
        entries.iter().try_for_each(|entry| writeln!(out, "{}", to_line(entry))).map_err(fail)
    };
    let mut written = read(&mut cluster, 0, &bar(), take).await;
    if written.is_ok() {
        written = out.flush().and_then(|()| out.get_ref().sync_all()).map_err(fail);
    }
    // Half of the entries would look like all of them.
    written.inspect_err(|_| drop(std::fs::remove_file(path)))
}

/// Entries that are checked one after the other.
#[derive(Debug, Default)]
struct Chain {
    /// The first entry must not have a higher number.
    from: u64,
    first: Option<AuditEntry>,
    last: Option<AuditEntry>,
    count: u64,
}

impl Chain {
    /// Fails if this is not the next entry, or was changed.
    fn take(&mut self, entry: AuditEntry) -> Result<()> {
        check(self.last.as_ref(), &entry).map_err(|why| self.broken(&why))?;
        if self.first.is_none() && entry.number > self.from {
            let number = entry.number;
            return Err(self.broken(&format!(
                "the entries before {number} are missing; if they are kept elsewhere, add --from {number}"
            )));
        }
        self.count += 1;
        if self.first.is_none() {
            self.first = Some(entry.clone());
        }
        self.last = Some(entry);
        Ok(())
    }

    fn take_file(&mut self, path: &Path) -> Result<()> {
        let fail = |error| Failure::failed(format!("cannot read {}: {error}", path.display()));
        let lines = BufReader::new(File::open(path).map_err(fail)?).lines();
        for (at, line) in (1..).zip(lines) {
            let entry = from_line(&line.map_err(fail)?).map_err(|why| {
                let next = self.last.as_ref().map_or(1, |last| last.number + 1);
                self.broken(&format!("entry {next} is damaged: line {at} is no entry: {why}"))
            })?;
            self.take(entry)?;
        }
        match self.count {
            0 => Err(Failure::failed(format!("{} has no entries", path.display()))),
            _ => Ok(()),
        }
    }

    fn broken(&self, why: &str) -> Failure {
        let before = match self.count {
            0 => String::new(),
            count => format!("; intact before it: {}", entries(count)),
        };
        Failure::failed(format!("{why}{before}"))
    }

    fn whole(self) -> Option<WholeView> {
        let (first, last) = (self.first?, self.last?);
        Some(WholeView {
            entries: self.count,
            first: first.number,
            last: last.number,
            from_ms: first.at_ms,
            to_ms: last.at_ms,
            hash: hex::encode(&last.hash),
        })
    }
}

fn none() -> String {
    "nothing was done to the cluster yet".to_owned()
}

fn whole(view: &WholeView) -> String {
    let WholeView { first, last, hash, .. } = view;
    let [from, to] = [view.from_ms, view.to_ms].map(time::moment);
    let count = entries(view.entries);
    let earlier = match first {
        1 => String::new(),
        _ => format!("\nentries before {first} are not here"),
    };
    format!("{count} from {from} to {to}: intact\nhash of entry {last}: {hash}{earlier}")
}

fn entries(count: u64) -> String {
    if count == 1 { "1 entry".to_owned() } else { format!("{} entries", human::count(count)) }
}

fn table(entries: &[EntryView]) -> String {
    let mut rows = Rows::new(&[">NUMBER", "WHEN", "WHO", "FROM", "ACT", "OUTCOME"]);
    for entry in entries {
        let who = match entry.caller {
            kind if kind == caller(CallerKind::Certificate) => entry.name.clone(),
            kind if entry.name.is_empty() => kind.to_owned(),
            kind => format!("{kind} {}", entry.name),
        };
        rows.row([
            entry.number.to_string(),
            time::moment(entry.at_ms),
            who,
            entry.address.clone(),
            entry.act.clone(),
            entry.outcome.clone(),
        ]);
    }
    rows.or(&none())
}

#[cfg(test)]
mod tests {
    use tidegate_proto::audit::hash;
    use tidegate_proto::v1::Actor;

    use super::*;

    /// Entries 1 to `count`, by a token, as lines.
    fn lines(count: u64) -> Vec<String> {
        let mut previous = Vec::new();
        let line = |number| {
            let (kind, name) = (CallerKind::Token.into(), "ci".to_owned());
            let mut entry = AuditEntry {
                number,
                at_ms: 1_804_118_399_999,
                actor: Some(Actor {
                    kind,
                    name,
                    address: "10.0.0.1".to_owned(),
                    ..Actor::default()
                }),
                act: "export pause orders".to_owned(),
                previous: std::mem::take(&mut previous).into(),
                ..AuditEntry::default()
            };
            entry.hash = hash(&entry).to_vec().into();
            previous = entry.hash.to_vec();
            to_line(&entry)
        };
        (1..=count).map(line).collect()
    }

    fn verify(lines: &[String]) -> Result<Option<WholeView>> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("audit.jsonl");
        std::fs::write(&path, lines.join("\n")).unwrap();
        let mut chain = Chain { from: 2, ..Chain::default() };
        chain.take_file(&path).map(|()| chain.whole())
    }

    #[test]
    fn verify_names_the_first_entry_that_is_wrong() {
        let good = lines(4);
        let view = verify(&good).unwrap().unwrap();
        assert_eq!((view.entries, view.first, view.last), (4, 1, 4));
        let text = whole(&verify(&good[1..]).unwrap().unwrap());
        assert!(text.starts_with("3 entries from 2027-03-03 23:59:59 to"), "{text}");
        assert!(text.ends_with("entries before 2 are not here"), "{text}");
        let broken = |change: fn(&mut Vec<String>)| {
            let mut lines = good.clone();
            change(&mut lines);
            verify(&lines).unwrap_err().to_string()
        };
        for (failure, start) in [
            (broken(|it| it[1] = it[1].replace("pause", "resume")), "entry 2 was changed"),
            (broken(|it| drop(it.remove(2))), "entry 3 is missing"),
            (broken(|it| drop(it.drain(..2))), "the entries before 3 are missing"),
            (broken(|it| it.swap(1, 2)), "entry 2 is missing"),
            (broken(|it| it[3].truncate(40)), "entry 4 is damaged: line 4"),
            (broken(|it| it[0].clear()), "entry 1 is damaged"),
        ] {
            assert!(failure.starts_with(start), "{failure}");
        }
        assert!(verify(&[]).unwrap_err().to_string().ends_with("has no entries"));
    }

    #[test]
    fn the_list_shows_who_did_what_from_where() {
        let entry = from_line(&lines(1)[0]).unwrap();
        let nobody = Actor { address: "10.0.0.2".to_owned(), ..Actor::default() };
        let outcome = "refused: not found".to_owned();
        let refused = AuditEntry { actor: Some(nobody), outcome, ..entry.clone() };
        let text = table(&[entry, refused].map(EntryView::from));
        let line = |at| text.lines().nth(at).unwrap().split("  ").filter(|it| !it.is_empty());
        let cells = |at| line(at).map(str::trim).collect::<Vec<_>>();
        let when = "2027-03-03 23:59:59";
        let act = "export pause orders";
        assert_eq!(cells(1), ["1", when, "token ci", "10.0.0.1", act, "done"]);
        assert_eq!(cells(2), ["1", when, "anonymous", "10.0.0.2", act, "refused: not found"]);
    }
}
