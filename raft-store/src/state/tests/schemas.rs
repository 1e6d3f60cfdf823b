use tidegate_proto::v1::{Created, FieldType, Observation, SchemaField, SchemaSeen, ValueKind};

use super::*;

/// One document with text in `field`.
pub(super) fn seen(export_id: u64, collection: &str, field: &str) -> Kind {
    let text = FieldType { kind: ValueKind::Text.into(), count: 1, ..FieldType::default() };
    let field = SchemaField { path: vec![field.to_owned()], types: vec![text], optional_since: 0 };
    let seen = Some(Observation { documents: 1, fields: vec![field] });
    Kind::SchemaSeen(SchemaSeen { export_id, collection: collection.to_owned(), seen })
}

#[test]
fn each_collection_has_its_own_versions_until_its_export_is_deleted() {
    let mut world = World::running();
    for (collection, field, id) in [("a", "x", 1), ("a", "x", 1), ("b", "x", 1), ("a", "y", 2)] {
        let outcome = world.apply(seen(5, collection, field));
        assert_eq!(outcome, outcome::Kind::Created(Created { id }));
    }
    let schema = world.state.schema(5, "a").unwrap();
    assert_eq!((schema.fields.len(), schema.documents), (2, 3));
    assert!(schema.versions[1].initial, "no shard has read its rows yet");
    world.apply(Kind::ExportDelete(ExportDelete { name: "orders".to_owned() }));
    assert!(matches!(world.apply(seen(5, "a", "x")), outcome::Kind::Refused(_)));
    assert_eq!(world.state.schemas_of(5).count(), 0);
}
