//! The command that opens a change stream, with as much as the server offers.

use std::time::Duration;

use mongodb::bson::{RawArrayBuf, RawDocumentBuf, cstr, rawdoc};

use super::client::{Client, Cursor};
use super::errors::{Failure, UNSUPPORTED};
use super::position::Position;
use super::selection::Selection;
use crate::error::{Error, ErrorKind, Result};

pub(super) const EVENTS_PER_REPLY: u32 = 4096;
/// How long the server waits for an event before it reports its place without one.
const AWAIT: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Pipeline {
    Plain,
    /// With the documents before and after a change, where a collection keeps them: from MongoDB 6.0 on.
    Images,
    /// With images, and with large events in fragments: from 6.0.9 on.
    Split,
}

impl Pipeline {
    /// The best that the server accepts, and the position now. It is tried out: some services refuse
    /// what their version has.
    pub(super) async fn probe(client: &Client, selection: &Selection) -> Result<(Self, Position)> {
        let mut pipeline = Self::Split;
        let mut cursor = loop {
            let opened = pipeline.open(client, selection, rawdoc! {}).await;
            let is_refused = opened.as_ref().is_err_and(|it| it.is_one_of(&UNSUPPORTED));
            pipeline = match pipeline {
                Self::Split if is_refused => Self::Images,
                Self::Images if is_refused => Self::Plain,
                _ => break opened?,
            };
        };
        let token = cursor.next().await?.and_then(|reply| reply.token);
        let position = token.and_then(|token| Position::anchor(token, selection.fingerprint()));
        let why = "this server's change streams do not report their place as MongoDB's do \
                   (postBatchResumeToken), so changes could be lost unnoticed; it cannot be exported";
        Ok((pipeline, position.ok_or_else(|| Error::new(ErrorKind::Config, why))?))
    }

    /// `options` say where it starts; by default, now. The first reply has no events.
    pub(super) async fn open(
        self,
        client: &Client,
        selection: &Selection,
        mut options: RawDocumentBuf,
    ) -> Result<Cursor, Failure> {
        if selection.database.is_none() {
            options.append(cstr!("allChangesForCluster"), true);
        }
        if self != Self::Plain {
            options.append(cstr!("fullDocument"), "whenAvailable");
            options.append(cstr!("fullDocumentBeforeChange"), "whenAvailable");
        }
        let split = (self == Self::Split).then(|| rawdoc! { "$changeStreamSplitLargeEvent": {} });
        let stages = [Some(rawdoc! { "$changeStream": options }), selection.stage(), split];
        let stages = RawArrayBuf::from_iter(stages.into_iter().flatten());
        let command = rawdoc! { "aggregate": 1, "pipeline": stages, "cursor": { "batchSize": 0 } };
        let mut replies = client.preferred();
        (replies.batch_size, replies.max_time) = (Some(EVENTS_PER_REPLY), Some(AWAIT));
        let database = selection.database.as_deref().unwrap_or("admin");
        client.cursor("read the change stream", database, command, replies).await
    }
}
