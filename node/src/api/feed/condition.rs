//! A subscriber's condition in CEL, applied to the changes that its other filters let pass.

use std::sync::Arc;

use bytes::Bytes;
use tidegate_connectors::error::Result;
use tidegate_connectors::expression::{Expression, Row};
use tidegate_connectors::kit::blocking;
use tidegate_proto::v1::{Change, ChangeBatch, Failure, Operation};

/// What is sent for a change.
enum Sent {
    Nothing,
    Unchanged,
    /// The subscriber may have its row, which no longer passes.
    Delete,
    /// The condition has failed on it.
    WithError(String),
}

#[derive(Clone, Debug)]
pub(super) struct Condition {
    expression: Arc<Expression>,
    /// The subscriber wants deletes.
    sends_deletes: bool,
}

impl Condition {
    /// `None` for an empty text.
    pub(super) async fn parse(text: String, operations: &[i32]) -> Result<Option<Self>> {
        if text.is_empty() {
            return Ok(None);
        }
        let expression =
            blocking("the parser", move || Expression::parse("the condition", &text)).await?.into();
        let sends_deletes = operations.is_empty() || operations.contains(&Operation::Delete.into());
        Ok(Some(Self { expression, sends_deletes }))
    }

    /// Returns the batch, with those of the changes at `passing` that are still sent. It runs on a thread
    /// that may block: a condition takes as long as its author likes, within its steps.
    pub(super) async fn apply(
        &self,
        mut batch: ChangeBatch,
        passing: Vec<usize>,
    ) -> Result<(ChangeBatch, Vec<usize>)> {
        let condition = self.clone();
        blocking("a condition", move || {
            let verdicts = condition.judge(&batch, &passing)?;
            let sent = passing
                .into_iter()
                .zip(verdicts)
                .filter(|(_, sent)| !matches!(sent, Sent::Nothing));
            let sent = sent.map(|(at, sent)| {
                alter(&mut batch.changes[at], sent);
                at
            });
            let sent = sent.collect();
            Ok((batch, sent))
        })
        .await
    }

    fn judge(&self, batch: &ChangeBatch, passing: &[usize]) -> Result<Vec<Sent>> {
        let (documents, mut all) = (batch.documents()?, Vec::new());
        for change in passing.iter().map(|at| &batch.changes[*at]) {
            let holds = |document| self.expression.holds(Row { key: &change.key, document });
            let after = documents.after(change)?.filter(|_| change.operation() != Operation::Gap);
            let is_sure = change.details.as_ref().is_none_or(|it| !it.looked_up);
            all.push(match after.map(holds) {
                None | Some(Ok(true)) => Sent::Unchanged,
                Some(Err(error)) => Sent::WithError(format!("the condition: {error}")),
                Some(Ok(false))
                    if !self.sends_deletes || change.operation() == Operation::Insert =>
                {
                    Sent::Nothing
                }
                Some(Ok(false))
                    if is_sure && documents.before(change)?.map(holds) == Some(Ok(false)) =>
                {
                    Sent::Nothing
                }
                Some(Ok(false)) => Sent::Delete,
            });
        }
        Ok(all)
    }
}

fn alter(change: &mut Change, sent: Sent) {
    match sent {
        Sent::Nothing | Sent::Unchanged => {}
        Sent::Delete => {
            change.set_operation(Operation::Delete);
            (change.document, change.content_hash, change.before) =
                (Bytes::new(), Bytes::new(), Bytes::new());
            change.details = None;
        }
        Sent::WithError(error) => {
            change.details.get_or_insert_default().failure =
                Some(Failure { error, ..Failure::default() }.into());
        }
    }
}
