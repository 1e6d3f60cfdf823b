//! Compares all sinks with the source that was read: a look, a second one at what differs, and a third at repairs.

use std::sync::Arc;

use futures::future::try_join_all;
use tidegate_connectors::error::Result;
use tidegate_connectors::kit::blocking;
use tidegate_proto::v1::Node;
use tokio::sync::Mutex;

use super::assistant::{self, Assistant};
use super::look::{Look, look};
use super::run::{Run, patiently};
use super::scan::Scanned;
use super::spread::{self, Job};
use super::{SYSTEM, repair};

/// Looks at several sinks at a time, one on each node.
struct Round<'a> {
    run: &'a Arc<Run>,
    scanned: &'a Arc<Scanned>,
    /// Held during a look on this node.
    here: Mutex<()>,
}

/// By target, what has stayed different.
pub(super) async fn compare(run: &Arc<Run>, scanned: &Arc<Scanned>) -> Result<Vec<Result<Look>>> {
    let (round, upto) = (Round { run, scanned, here: Mutex::new(()) }, run.catch_up().await?);
    let jobs = (0..run.targets.len()).map(|target| (target, scanned.terms(&upto, None)));
    let mut looks = Vec::from_iter(round.look_at(jobs.collect()).await?.into_iter().map(|it| it.1));
    // What is different twice is not a commit, a merge of files or a change of owners in progress.
    round.look_again(&mut looks, Look::confirm).await?;
    if run.order.repair {
        let suspects =
            looks.iter().enumerate().filter_map(|(at, it)| Some((at, it.as_ref().ok()?)));
        repair::write(run, scanned, &suspects.collect::<Vec<_>>()).await?;
        round.look_again(&mut looks, Look::note_repairs).await?;
    }
    Ok(looks)
}

impl Round<'_> {
    /// Compares the keys that have differed once more, and has `update` say what follows.
    async fn look_again(
        &self,
        looks: &mut [Result<Look>],
        update: fn(&mut Look, Look),
    ) -> Result<()> {
        if !looks.iter().flatten().any(Look::has_suspects) {
            return Ok(());
        }
        let upto = self.run.catch_up().await?;
        let jobs = looks.iter().enumerate().filter_map(|(target, first)| {
            let suspects = first.as_ref().ok().filter(|it| it.has_suspects())?.suspect_keys();
            Some((target, self.scanned.terms(&upto, Some(suspects))))
        });
        for (target, again) in self.look_at(jobs.collect()).await? {
            match (&mut looks[target], again) {
                (Ok(first), Ok(again)) => update(first, again),
                (outcome, failed) => *outcome = failed,
            }
        }
        Ok(())
    }

    /// With the index of their target, and in that order.
    async fn look_at(&self, jobs: Vec<Job>) -> Result<Vec<(usize, Result<Look>)>> {
        self.run.doing.begin("");
        let shares = self.run.context.control.read(|state| spread::looks(state, self.run, jobs));
        let shares = shares.into_iter().map(|(node, jobs)| self.look_on(node, jobs));
        let mut looks = Vec::from_iter(try_join_all(shares).await?.into_iter().flatten());
        looks.sort_by_key(|(target, _)| *target);
        Ok(looks)
    }

    /// What another node fails to do is done here.
    async fn look_on(
        &self,
        node: Option<Node>,
        jobs: Vec<Job>,
    ) -> Result<Vec<(usize, Result<Look>)>> {
        let mut looks = Vec::new();
        for job in jobs {
            let mut there = None;
            if let Some(node) = &node {
                let look = Assistant::look(self.run, node, self.scanned, &job).await;
                there = look.inspect_err(|it| assistant::log_failure(self.run, node, it)).ok();
            }
            let look = match there {
                Some(look) => Ok(look),
                None => patiently(|| self.look_here(&job)).await?,
            };
            looks.push((job.0, look));
        }
        Ok(looks)
    }

    async fn look_here(&self, (target, terms): &Job) -> Result<Look> {
        let _turn = self.here.lock().await;
        let (run, scanned, target) = (Arc::clone(self.run), Arc::clone(self.scanned), *target);
        let source = blocking(SYSTEM, move || scanned.spill(&run, target)).await?;
        let outcome = look(self.run, target, terms, source).await;
        self.run.doing.begin("");
        outcome
    }
}
