//! The `DeadLetters` service.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt as _};
use tidegate_connectors::delivery::letter_at;
use tidegate_connectors::error::{ErrorKind, Result};
use tidegate_proto::v1::dead_letters_server::DeadLetters;
use tidegate_proto::v1::{
    ChangeBatch, DeadLetter, LetterSelection, LettersPurge, LettersReplay, ListLettersRequest,
    ListLettersResponse, ListedLetter, PurgeLettersRequest, PurgeLettersResponse,
    ReadLettersRequest, ReadLettersResponse, ReplayLettersRequest, ReplayLettersResponse, ShardId,
    command,
};
use tidegate_proto::{Frame, Sequence};
use tidegate_raft_store::State;
use tonic::{Request, Response, Status, async_trait};

use crate::access::{Caller, ended_by};
use crate::api::admin::names;
use crate::api::admin::propose::{act, open};
use crate::api::feed::json_of;
use crate::cluster::status;
use crate::roles::Context;

const LISTED: usize = 100;
const LISTED_MAX: usize = 10_000;
const REASON_BYTES_MAX: usize = 200;

/// The longest wait for this node to apply a command.
const WAIT: Duration = Duration::from_secs(10);

type Answer<T> = Result<Response<T>, Status>;

#[derive(Clone, Debug)]
pub(crate) struct LettersService(pub(crate) Context);

#[async_trait]
impl DeadLetters for LettersService {
    type ReadLettersStream = BoxStream<'static, Result<ReadLettersResponse, Status>>;

    async fn list_letters(
        &self,
        request: Request<ListLettersRequest>,
    ) -> Answer<ListLettersResponse> {
        let ListLettersRequest { selection, limit } = request.into_inner();
        let limit = if limit == 0 { LISTED } else { LISTED_MAX.min(limit as usize) };
        self.0.control.read(|state| {
            let (_, mut all) = selected(state, &selection.unwrap_or_default())?;
            let replaying = all.iter().filter(|it| it.wanted || it.due != 0).count() as u64;
            all.sort_by_key(|letter| letter.number);
            let letters = all.iter().take(limit).map(|it| listed(state, it)).collect();
            Ok(Response::new(ListLettersResponse { letters, total: all.len() as u64, replaying }))
        })
    }

    async fn read_letters(
        &self,
        request: Request<ReadLettersRequest>,
    ) -> Answer<Self::ReadLettersStream> {
        let caller = request.extensions().get::<Caller>().cloned();
        let selection = request.into_inner().selection.unwrap_or_default();
        caller.as_ref().map(|it| it.check_feed(&selection.export)).transpose()?;
        let letters: Vec<_> = self.0.control.read(|state| {
            let (_, mut all) = existing(state, &selection)?;
            all.sort_by_key(|letter| (letter.shard, letter.sequence));
            Ok::<_, Status>(all.into_iter().map(|it| listed(state, it)).collect())
        })?;
        let reader =
            Reader { context: self.0.clone(), export: selection.export.clone(), last: None };
        let stream = futures::stream::unfold(
            (reader, letters.into_iter()),
            |(mut reader, mut letters)| async move {
                let response = reader.read(letters.next()?).await.map_err(|error| status(&error));
                Some((response, (reader, letters)))
            },
        );
        Ok(Response::new(match caller {
            Some(caller) => ended_by(stream.boxed(), caller.lost(Some(selection.export))).boxed(),
            None => stream.boxed(),
        }))
    }

    async fn replay_letters(
        &self,
        request: Request<ReplayLettersRequest>,
    ) -> Answer<ReplayLettersResponse> {
        let ((actor, request), control) = (open(request), &self.0.control);
        let (export_id, numbers) = self.numbers(request.selection)?;
        let replays =
            |state: &State| state.shards_of(export_id).map(|shard| shard.replays).sum::<u64>();
        let (count, before) = (numbers.len() as u64, control.read(replays));
        if count > 0 {
            act(control, actor, command::Kind::LettersReplay(LettersReplay { export_id, numbers }))
                .await?;
            // So that the next list shows them as being replayed. Lost ones never are.
            drop(
                tokio::time::timeout(
                    WAIT / 5,
                    control.until(|state| (replays(state) > before).then_some(())),
                )
                .await,
            );
        }
        Ok(Response::new(ReplayLettersResponse { count }))
    }

    async fn purge_letters(
        &self,
        request: Request<PurgeLettersRequest>,
    ) -> Answer<PurgeLettersResponse> {
        let ((actor, PurgeLettersRequest { selection, reason }), control) =
            (open(request), &self.0.control);
        if reason.len() > REASON_BYTES_MAX {
            return Err(Status::invalid_argument(format!(
                "a reason has at most {REASON_BYTES_MAX} bytes"
            )));
        }
        let selection = selection.unwrap_or_default();
        let (export_id, numbers): (_, Vec<_>) = control.read(|state| {
            // Changes that only wait are given up only by their numbers.
            let is_meant = |it: &&DeadLetter| {
                !selection.numbers.is_empty()
                    || state.is_letter_lost(it)
                    || (!it.error.is_empty() && it.due == 0)
            };
            existing(state, &selection).map(|(id, all)| {
                (id, all.into_iter().filter(is_meant).map(|it| it.number).collect())
            })
        })?;
        let count = numbers.len() as u64;
        if let Some(first) = numbers.first().copied() {
            act(
                control,
                actor,
                command::Kind::LettersPurge(LettersPurge { export_id, numbers, reason }),
            )
            .await?;
            let is_gone =
                |state: &State| state.letters_of_export(export_id).all(|it| it.number != first);
            drop(
                tokio::time::timeout(WAIT, control.until(|state| is_gone(state).then_some(())))
                    .await,
            );
        }
        Ok(Response::new(PurgeLettersResponse { count }))
    }
}

impl LettersService {
    fn numbers(&self, selection: Option<LetterSelection>) -> Result<(u64, Vec<u64>), Status> {
        self.0.control.read(|state| {
            existing(state, &selection.unwrap_or_default())
                .map(|(id, all)| (id, all.iter().map(|it| it.number).collect()))
        })
    }
}

/// With the id of their export.
fn selected<'a>(
    state: &'a State,
    selection: &LetterSelection,
) -> Result<(u64, Vec<&'a DeadLetter>), Status> {
    let LetterSelection { export, sink, shard, numbers } = selection;
    let (export, numbers) = (names::export(state, export)?, BTreeSet::from_iter(numbers));
    let shard = (!shard.is_empty()).then(|| names::shard(state, export, shard)).transpose()?;
    if !sink.is_empty() && export.sinks.iter().all(|it| it.name != *sink) {
        return Err(Status::not_found(format!(
            "export \"{}\" has no sink \"{sink}\"",
            export.name
        )));
    }
    let is_selected = |it: &&DeadLetter| {
        (sink.is_empty() || it.sink == *sink)
            && shard.is_none_or(|shard| shard.id == it.shard)
            && (numbers.is_empty() || numbers.contains(&it.number))
    };
    Ok((export.id, state.letters_of_export(export.id).filter(is_selected).collect()))
}

/// As [`selected`], but fails for a number that no letter has.
fn existing<'a>(
    state: &'a State,
    selection: &LetterSelection,
) -> Result<(u64, Vec<&'a DeadLetter>), Status> {
    let (id, all) = selected(state, selection)?;
    let found: BTreeSet<_> = all.iter().map(|letter| letter.number).collect();
    match selection.numbers.iter().find(|number| !found.contains(number)) {
        Some(number) => Err(Status::not_found(format!(
            "there is no dead letter {number}; see `tidegate dlq list {}`",
            selection.export
        ))),
        None => Ok((id, all)),
    }
}

/// Without the hash of its key, by which a key could be guessed.
fn listed(state: &State, letter: &DeadLetter) -> ListedLetter {
    let shard = state.shard(letter.shard.unwrap_or_default()).map_or("", |it| it.name()).to_owned();
    ListedLetter {
        letter: Some(DeadLetter { key_hash: Bytes::new(), ..letter.clone() }),
        shard,
        lost: state.is_letter_lost(letter),
    }
}

/// Reads the changes of letters from the spool.
struct Reader {
    context: Context,
    export: String,
    last: Option<(ShardId, Frame, ChangeBatch)>,
}

impl Reader {
    async fn read(&mut self, mut listed: ListedLetter) -> Result<ReadLettersResponse> {
        let letter = listed.letter.clone().unwrap_or_default();
        let (id, mut at) = (letter.shard.unwrap_or_default(), letter.at);
        let mut found = self.change(id, Sequence(at)).await?;
        // It may have moved since it was selected.
        let moved = self.context.control.read(|state| {
            state.letters_of(id).find(|it| it.number == letter.number).map(|it| it.at)
        });
        if found.is_none() && moved.is_some_and(|it| std::mem::replace(&mut at, it) != it) {
            found = self.change(id, Sequence(at)).await?;
        }
        listed.lost |= found.is_none();
        let json = found
            .filter(|_| !listed.lost)
            .map(|frame| json_of(&self.export, &listed.shard, &frame))
            .transpose()?;
        Ok(ReadLettersResponse { letter: Some(listed), json: json.unwrap_or_default().into() })
    }

    /// `None` if the spool no longer has it.
    async fn change(&mut self, id: ShardId, at: Sequence) -> Result<Option<Frame>> {
        if !self
            .last
            .as_ref()
            .is_some_and(|(of, frame, _)| *of == id && (frame.first()..=frame.last()).contains(&at))
        {
            let frame = match self.context.exchange.frame_at(id, at.0).await {
                Err(error) if error.kind() == ErrorKind::Gone => return Ok(None),
                frame => frame?,
            };
            self.last = Some(frame.decode().map(|batch| (id, frame, batch))?);
        }
        self.last.as_ref().map(|(_, frame, batch)| letter_at(frame, batch, at)).transpose()
    }
}
