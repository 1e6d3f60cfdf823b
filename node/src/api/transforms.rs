//! The `Transforms` service, and what `plan` and `apply` check of transforms.

use std::sync::Arc;

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::sources::{self, Rows, Source, SourceConfig};
use tidegate_connectors::transform::{Transforms, Trial, Wanted};
use tidegate_proto::v1::transforms_server;
use tidegate_proto::v1::{Check, Export, PlanStep, TryTransformsRequest, TryTransformsResponse};
use tidegate_raft_store::State;
use tonic::{Request, Response, Status, async_trait};

use crate::access::Caller;
use crate::cluster::{Control, status};
use crate::config::ExportSpec;

/// The rows that are shown unless more are asked for, and at most.
const ROWS: usize = 5;
const ROWS_MAX: usize = 1000;

#[derive(Clone, Copy, Debug)]
pub(crate) struct TransformsService;

#[async_trait]
impl transforms_server::Transforms for TransformsService {
    async fn try_transforms(
        &self,
        request: Request<TryTransformsRequest>,
    ) -> Result<Response<TryTransformsResponse>, Status> {
        let caller = request.extensions().get::<Caller>().cloned();
        let TryTransformsRequest { spec, keys, collection, limit, reveal } = request.into_inner();
        let spec = ExportSpec::parse(&spec).map_err(|error| status(&error))?;
        caller.as_ref().map(|it| it.check_feed(&spec.name)).transpose()?;
        if reveal && caller.is_some_and(|it| !it.is_admin()) {
            return Err(Status::permission_denied("only an admin may see what is hidden"));
        }
        let limit = match limit {
            0 if keys.is_empty() => ROWS,
            0 => keys.len(),
            limit => limit as usize,
        };
        if limit.max(keys.len()) > ROWS_MAX {
            return Err(Status::invalid_argument(format!(
                "at most {ROWS_MAX} rows can be tried at once"
            )));
        }
        let shown =
            async { trial(&spec).await?.show(&Wanted { keys, collection, limit }, reveal).await };
        // Another node would not reach the source either.
        shown.await.map(Response::new).map_err(|error| {
            match error.kind() == ErrorKind::Unavailable {
                true => Status::failed_precondition(format!("the source cannot be read: {error}")),
                false => status(&error),
            }
        })
    }
}

async fn source(spec: &ExportSpec) -> Result<Arc<dyn Source>> {
    sources::open(&SourceConfig::parse(spec)?).await
}

async fn trial(spec: &ExportSpec) -> Result<Trial> {
    Trial::new(spec.transforms().await?.into(), source(spec).await?).await
}

/// Tries the transforms of a file on rows of its source.
pub(super) async fn checks(spec: &ExportSpec) -> Result<Vec<Check>> {
    if spec.has_transforms() { trial(spec).await?.checks().await } else { Ok(Vec::new()) }
}

/// How the transforms of an export change with a file.
pub(super) struct Change {
    old: Transforms,
    new: Transforms,
    /// The source reads everything again by itself.
    is_streamed: bool,
}

impl Change {
    /// `None` if they stay as they are. Fails if the new ones are invalid, or would give rows other keys.
    pub(super) async fn of(control: &Control, spec: &ExportSpec) -> Result<Option<Self>> {
        let new = spec.transforms().await?;
        let present =
            control.read(|state| state.export_named(&spec.name).map(|it| it.spec.clone()));
        let old = match present.as_deref().map(ExportSpec::parse).transpose()? {
            Some(old) => old.transforms().await?,
            None => Transforms::default(),
        };
        if old.version() == new.version() {
            return Ok(None);
        }
        let source = source(spec).await?;
        let shape = new.shape_of(&*source).await?;
        if present.is_some() && !new.has_keys_of(&old, &shape.with_keys_of(&*source).await?) {
            let why = "[[transform]]: rows would get other keys, and be in every sink twice; to hide keys in another way, create another export";
            return Err(Error::new(ErrorKind::Config, why));
        }
        Ok(Some(Self { old, new, is_streamed: source.traits().rows == Rows::Streamed }))
    }

    pub(super) fn offers_rewrite(&self) -> bool {
        !self.is_streamed
    }

    /// `present` is the export as it is.
    pub(super) fn steps(&self, state: &State, present: Option<&Export>) -> Vec<PlanStep> {
        let step = |verb: &str, what| PlanStep { verb: verb.to_owned(), what };
        let named = |it: &Transforms| {
            if it.is_empty() { "none".to_owned() } else { format!("version {}", it.version()) }
        };
        let Some(export) = present else {
            return vec![step("add", format!("transforms ({})", named(&self.new)))];
        };
        let mut steps = vec![step(
            "change",
            format!("transforms from {} to {}", named(&self.old), named(&self.new)),
        )];
        let (verb, then) = match self.is_streamed {
            true => ("rewrite", "all keys are read and written again"),
            false => ("keep", "`apply --rewrite` writes all rows again"),
        };
        for sink in &export.sinks {
            let delivered =
                state.shards_of(export.id).filter_map(|shard| shard.delivered.get(&sink.name));
            let count: u64 = delivered.map(|at| at.records).sum();
            steps.push(step(verb, format!("sink {}: what it has so far has an old version (rows and changes: {count}); {then}", sink.name)));
        }
        steps
    }
}
