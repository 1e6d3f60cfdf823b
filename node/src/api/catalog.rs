//! The `Catalog` service: the schemas of exports, and their tables.

use tidegate_connectors::schema::{Break, Column, Contract};
use tidegate_connectors::sinks::{self, Wanted};
use tidegate_proto::v1::catalog_server::Catalog;
use tidegate_proto::v1::{
    Export, ListSchemasRequest, ListSchemasResponse, ListTablesRequest, ListTablesResponse, Schema,
    SchemaBreak, SchemaColumn, SchemaReport, Table,
};
use tonic::{Request, Response, Status, async_trait};

use crate::api::admin::names;
use crate::api::windows::no_windows;
use crate::cluster::{Control, status};
use crate::config::ExportSpec;
use crate::windows::sink_of;

/// Answers from the state of one node.
#[derive(Clone, Debug)]
pub(crate) struct CatalogService(pub(crate) Control);

#[async_trait]
impl Catalog for CatalogService {
    async fn list_schemas(
        &self,
        request: Request<ListSchemasRequest>,
    ) -> Result<Response<ListSchemasResponse>, Status> {
        let ListSchemasRequest { export, collection } = request.into_inner();
        let exports = self.0.read(|state| {
            let only = names::only(state, &export)?;
            let exports = state.exports().filter(|it| only.is_none_or(|id| it.id == id));
            Ok::<Vec<_>, Status>(exports.cloned().collect())
        })?;
        let reports = exports.iter().flat_map(|it| reports(&self.0, it, collection.as_deref()));
        Ok(Response::new(ListSchemasResponse { schemas: reports.collect() }))
    }

    async fn list_tables(
        &self,
        request: Request<ListTablesRequest>,
    ) -> Result<Response<ListTablesResponse>, Status> {
        let ListTablesRequest { export: name, at } = request.into_inner();
        let export = self.0.read(|state| names::export(state, &name).cloned())?;
        let wanted = (!at.is_empty())
            .then(|| at.parse::<Wanted>())
            .transpose()
            .map_err(Status::invalid_argument)?;
        if wanted.is_some() && export.windowing.is_none() {
            return Err(no_windows(&name));
        }
        let (failed, mut tables) = (|error| status(&error), Vec::new());
        for sink in ExportSpec::parse(&export.spec).and_then(|it| it.sinks()).map_err(failed)? {
            let config = sinks::parse(&sink).map_err(failed)?;
            let found = match wanted {
                Some(wanted) => {
                    config
                        .settings()
                        .tables_at(&sink_of(&self.0, &export, &sink.name), wanted)
                        .await
                }
                None => config.settings().tables(&name).await.map(Some),
            };
            let none = || {
                Status::not_found(format!("sink {} has published no window up to {at}", sink.name))
            };
            let found = found.map_err(failed)?.ok_or_else(none)?;
            tables.extend(found.into_iter().map(|it| Table { sink: sink.name.clone(), ..it }));
        }
        Ok(Response::new(ListTablesResponse { tables }))
    }
}

/// Of one collection with its fields, or of all without.
pub(super) fn reports(control: &Control, export: &Export, only: Option<&str>) -> Vec<SchemaReport> {
    let contract = ExportSpec::parse(&export.spec).map(|spec| spec.contract().clone());
    let contract = contract.unwrap_or_default();
    let schemas: Vec<_> = control.read(|state| {
        let wanted = |it: &&Schema| only.is_none_or(|name| it.collection == name);
        state.schemas_of(export.id).filter(wanted).cloned().collect()
    });
    let report = |mut schema: Schema| {
        let fields = u32::try_from(schema.fields.len()).unwrap_or(u32::MAX);
        let breaks = contract.breaks(&schema).into_iter();
        let breaks = breaks.map(|it| shown_break(&contract, &schema, it)).collect();
        let mut columns = Vec::new();
        match only {
            Some(_) => columns.extend(contract.columns(&schema).into_iter().map(shown_column)),
            None => schema.fields.clear(),
        }
        SchemaReport { export: export.name.clone(), schema: Some(schema), fields, columns, breaks }
    };
    schemas.into_iter().map(report).collect()
}

fn shown_break(contract: &Contract, schema: &Schema, found: Break) -> SchemaBreak {
    let accepted = contract.accepts(&schema.collection, found.version);
    SchemaBreak { version: found.version, what: found.what, accepted }
}

fn shown_column(column: Column) -> SchemaColumn {
    let declared = column.field.is_none();
    SchemaColumn { path: column.path, r#type: column.kind.to_string(), declared }
}
