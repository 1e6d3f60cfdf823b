//! Publishes a window in one transaction: its [`pending`](super::pending) rows move into their tables,
//! and its manifest becomes a row of `tidegate_window`.

mod apply;
mod checks;
mod verify;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tonic::async_trait;

use self::apply::Appliers;
use self::checks::Covered;
use super::client::{Session, get};
use super::config::{Mode, PostgresConfig};
use super::errors::{explain, is_conflict};
use super::gather::TableRows;
use super::pending::{Pending, Waiting};
use super::{fence, tables};
use crate::error::{Error, ErrorKind, Result};
use crate::sinks::publisher::{counted, expect};
use crate::sinks::{Due, Findings, Manifest, Publisher, SinkShard};

pub(super) struct PostgresPublisher {
    schema: String,
    of: SinkShard,
    session: Session,
    pending: Pending,
    appliers: Appliers,
    has_tables: bool,
}

#[derive(Debug, Default, Deserialize, Serialize)]
struct Content {
    /// By the id of a checkpoint row: the sequences after the first, up to the second.
    ranges: BTreeMap<i32, (i64, i64)>,
    /// By table.
    written: BTreeMap<String, Written>,
    /// How many each table with one row per key has, also if this window has not changed it.
    rows: BTreeMap<String, i64>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
struct Written {
    /// Those that the check of its rows covers.
    columns: Covered,
    /// By how many rows it has grown.
    added: i64,
}

/// Whether rows give up their unique values before any is written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    Direct,
    ClearFirst,
}

impl PostgresPublisher {
    pub(super) async fn open(config: &PostgresConfig, of: &SinkShard) -> Result<Self> {
        Ok(Self {
            schema: config.schema.clone(),
            of: of.clone(),
            session: Session::connect(config).await?,
            pending: Pending::new(&config.schema),
            appliers: Appliers::default(),
            has_tables: false,
        })
    }

    /// The last with this number or a lower one.
    async fn last_upto(&self, number: u64) -> Result<Option<Manifest>> {
        let sql = format!(
            "SELECT manifest::text, number FROM {} WHERE (export, sink) = ($1, $2) AND number <= $3 \
             ORDER BY number DESC LIMIT 1",
            self.pending.windows
        );
        let (SinkShard { export, sink, .. }, number) =
            (&self.of, i64::try_from(number).unwrap_or(i64::MAX));
        let row = self.session.all("read a window", &sql, &[export, sink, &number]).await?.pop();
        let Some(row) = row else { return Ok(None) };
        let place = self.place(get::<i64>(&row, 1)?.cast_unsigned());
        Manifest::parse(get::<String>(&row, 0)?.into(), &self.of, &place).map(Some)
    }

    /// The ids of the checkpoint rows, and the end of the window in each.
    async fn ends(&self, due: &Due) -> Result<(Vec<i32>, Vec<i64>)> {
        let (mut rows, mut ends) = (
            fence::rows_of(&self.session, &self.schema, &self.of).await?,
            (Vec::new(), Vec::new()),
        );
        for (name, expected) in due.shards() {
            let row = rows.remove(name);
            expect(name, expected, row.map_or(0, |(_, sequence)| sequence))?;
            ends.extend(
                row.map(|(id, _)| (id, i64::try_from(*expected.end()).unwrap_or(i64::MAX))),
            );
        }
        Ok(ends)
    }

    async fn prepare(&mut self, waiting: &[Waiting]) -> Result<Content> {
        let mut content = Content::default();
        for Waiting { shard, range, rows, .. } in waiting {
            content.ranges.entry(*shard).or_insert(*range).1 = range.1;
            let columns =
                rows.layout.cells.iter().map(|it| (it.name().to_owned(), it.sql_type().to_owned()));
            content.written.entry(rows.table.clone()).or_default().columns.extend(columns);
        }
        self.appliers.forget_if_many();
        for Waiting { rows, .. } in waiting {
            let covered = &content.written[&rows.table].columns;
            self.appliers.prepare(&mut self.session, &self.schema, rows, covered).await?;
        }
        Ok(content)
    }

    /// The inner error is a conflict between unique values; the transaction is then still open.
    async fn transact(
        &self,
        due: &Due,
        waiting: &[Waiting],
        mut content: Content,
        order: Order,
    ) -> Result<Result<Manifest>> {
        let (session, number) = (&self.session, due.window.number);
        let begin =
            format!("{}; SET CONSTRAINTS ALL DEFERRED; {}", session.begin(), checks::SETTINGS);
        session.run("begin", &begin).await?;
        let lock = "SELECT FROM pg_advisory_xact_lock(hashtextextended($1 || '/' || $2, 0))";
        session.all("wait for other committers", lock, &[&self.of.export, &self.of.sink]).await?;
        let before = self.last_upto(u64::MAX).await?;
        if before.as_ref().is_some_and(|it| it.window().number >= number) {
            return Err(Error::new(
                ErrorKind::Unavailable,
                "another node has published the window",
            ));
        }
        if let Err(conflict) = self.apply(waiting, &mut content, order).await? {
            return Ok(Err(conflict));
        }
        self.count(due, waiting, &mut content, before.as_ref()).await?;
        if due.window.counts().letters > 0 {
            self.count_own(waiting, &mut content).await?;
        }
        let rows: u64 = waiting.iter().map(|it| it.rows.puts + it.rows.deletes).sum();
        let tables = counted(content.written.len(), "table");
        let summary = format!("{} written or deleted in {tables}", counted(rows, "row"));
        let manifest = Manifest::new(&self.of, due, summary, &content);
        let insert = format!(
            "INSERT INTO {} (export, sink, number, cut_at, changes, manifest) VALUES ($1, $2, $3, \
             'epoch'::timestamptz + $4::bigint * interval '1 millisecond', $5, $6::text::json)",
            self.pending.windows
        );
        let (number, changes) = (number.cast_signed(), due.window.counts().changes().cast_signed());
        let (SinkShard { export, sink, .. }, text) =
            (&self.of, String::from_utf8_lossy(manifest.bytes()));
        session
            .execute(
                "record a window",
                &insert,
                &[export, sink, &number, &due.window.at_ms, &changes, &text],
            )
            .await?;
        // As for a writer: a commit that waits for a standby must not be interrupted.
        let commit = "SET CONSTRAINTS ALL IMMEDIATE; SET LOCAL statement_timeout = 0; COMMIT";
        match session.try_run("commit", commit).await? {
            Ok(()) => Ok(Ok(manifest.clone())),
            Err(error) if is_conflict(&error) => Ok(Err(explain("commit", error))),
            Err(error) => Err(explain("commit", error)),
        }
    }

    /// Shards are applied one after the other, so a row may need a unique value that a row of another
    /// shard gives up later.
    async fn apply(
        &self,
        waiting: &[Waiting],
        content: &mut Content,
        order: Order,
    ) -> Result<Result<()>> {
        let session = &self.session;
        let clearing = waiting.iter().filter(|_| order == Order::ClearFirst).map(|it| (it, true));
        for (one, only_clears) in clearing.chain(waiting.iter().map(|it| (it, false))) {
            let rows = TableRows {
                copy: vec![self.pending.read(session, one).await?],
                ..one.rows.clone()
            };
            let (applier, written) =
                (self.appliers.of(&rows)?, content.written.entry(rows.table.clone()).or_default());
            written.added -= applier.stage(session, &rows).await?.cast_signed();
            if order == Order::ClearFirst {
                applier.clear(session, &self.schema, &rows).await?;
            }
            if !only_clears {
                match applier.write(session, &rows).await? {
                    Ok(added) => written.added += added.cast_signed(),
                    Err(conflict) => return Ok(Err(conflict)),
                }
                self.pending.remove(session, one).await?;
            }
        }
        Ok(Ok(()))
    }

    /// What a rewind has written to a history belongs to earlier windows.
    async fn count_own(&self, waiting: &[Waiting], content: &mut Content) -> Result<()> {
        let histories = waiting.iter().filter(|it| it.rows.layout.mode == Mode::Append);
        for name in BTreeSet::from_iter(histories.map(|it| &it.rows.table)) {
            let own =
                verify::count_in(&self.session, &tables::qualified(&self.schema, name), content)
                    .await?;
            content.written.entry(name.clone()).or_default().added = own;
        }
        Ok(())
    }

    /// Tables are counted when they are new to windows, and after a snapshot, which restores rows that
    /// somebody has deleted.
    async fn count(
        &self,
        due: &Due,
        waiting: &[Waiting],
        content: &mut Content,
        before: Option<&Manifest>,
    ) -> Result<()> {
        let known: Content = before.map(Manifest::content).transpose()?.unwrap_or_default();
        let had_rows = before.is_some_and(|it| it.window().counts().rows > 0 && it.previous() > 0);
        let counts_all = had_rows && due.window.counts().rows == 0;
        let keyed = waiting
            .iter()
            .filter(|it| it.rows.layout.mode == Mode::Upsert)
            .map(|it| &it.rows.table);
        for name in known.rows.keys().chain(keyed) {
            if content.rows.contains_key(name) {
                continue;
            }
            let (table, added) = (
                tables::qualified(&self.schema, name),
                content.written.get(name).map_or(0, |it| it.added),
            );
            let rows = match known.rows.get(name).filter(|_| !counts_all) {
                Some(rows) => rows + added,
                None if tables::existing_columns(&self.session, &table).await?.is_empty() => {
                    continue;
                }
                None => verify::count(&self.session, &table).await?,
            };
            content.rows.insert(name.clone(), rows);
        }
        Ok(())
    }
}

#[async_trait]
impl Publisher for PostgresPublisher {
    async fn publish(&mut self, due: &Due) -> Result<Manifest> {
        if !std::mem::replace(&mut self.has_tables, true) {
            fence::create_table(&self.session, &self.schema).await?;
            self.pending.create(&self.session).await?;
        }
        if let Some(found) = self.manifest(due.window.number).await? {
            return Ok(found);
        }
        let waiting = self.pending.list(&self.session, &self.ends(due).await?).await?;
        let content = self.prepare(&waiting).await?;
        if let Ok(manifest) = self.transact(due, &waiting, content, Order::Direct).await? {
            return Ok(manifest);
        }
        self.session.run("roll back", "ROLLBACK").await?;
        let content = self.prepare(&waiting).await?;
        self.transact(due, &waiting, content, Order::ClearFirst).await?
    }

    async fn manifest(&mut self, number: u64) -> Result<Option<Manifest>> {
        if !self.has_tables && !self.pending.exists(&self.session).await? {
            return Ok(None);
        }
        Ok(self.last_upto(number).await?.filter(|it| it.window().number == number))
    }

    async fn newest(&mut self) -> Result<Option<Manifest>> {
        match self.pending.exists(&self.session).await? {
            true => self.last_upto(u64::MAX).await,
            false => Ok(None),
        }
    }

    async fn verify(&mut self, manifest: &Manifest) -> Result<Findings> {
        let begin = self.session.begin().replacen("READ COMMITTED", "REPEATABLE READ READ ONLY", 1);
        self.session.run("begin", &format!("{begin}; {}", checks::SETTINGS)).await?;
        let latest = self.last_upto(u64::MAX).await?;
        let (content, latest) =
            (manifest.content()?, latest.as_ref().unwrap_or(manifest).content()?);
        let findings = verify::tables(&self.session, &self.schema, &content, &latest).await?;
        self.session.run("roll back", "ROLLBACK").await.map(|()| findings)
    }

    fn place(&self, number: u64) -> String {
        format!("row {number} of {}", self.pending.windows)
    }
}
