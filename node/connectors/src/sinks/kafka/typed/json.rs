//! JSON Schema, and the JSON that it describes.

use serde_json::{Map, Value, json};
use tidegate_proto::document::{write_base64, write_string};

use super::{Field, Format, write_text};
use crate::error::Result;
use crate::schema::ColumnType;
use crate::schema::projection::damaged;
use crate::schema::value::Cell;
use crate::sinks::line::push_number;

pub(super) const FORMAT: Format = Format { kind: "JSON", schema, write };

/// It allows no other properties: only then do registries take a new one for backward compatible.
fn schema(fields: &[Field]) -> String {
    let property = |field: &Field| {
        let kind = match field.kind {
            ColumnType::Boolean => json!({ "type": "boolean" }),
            ColumnType::Bigint => json!({ "type": "integer" }),
            ColumnType::Decimal { .. } => json!({ "type": "number" }),
            ColumnType::Double => json!({ "type": ["number", "string"] }),
            ColumnType::Text => json!({ "type": "string" }),
            ColumnType::Binary => json!({ "type": "string", "contentEncoding": "base64" }),
            ColumnType::Timestamp => json!({ "type": "string", "format": "date-time" }),
            ColumnType::Date => json!({ "type": "string", "format": "date" }),
            ColumnType::Json => json!({}),
        };
        (field.name.clone(), kind)
    };
    let schema = json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "Change",
        "type": "object",
        "properties": fields.iter().map(property).collect::<Map<_, _>>(),
        "additionalProperties": false,
    });
    schema.to_string()
}

/// Leaves out nulls.
fn write(fields: &[Field], cells: &[Option<Cell<'_>>], out: &mut Vec<u8>) -> Result<()> {
    out.push(b'{');
    let present = fields.iter().zip(cells).filter_map(|(field, cell)| Some((field, (*cell)?)));
    for (at, (field, cell)) in present.enumerate() {
        out.extend((at > 0).then_some(b','));
        write_string(&field.name, out);
        out.push(b':');
        match cell {
            Cell::Boolean(truth) => out.extend_from_slice(if truth { b"true" } else { b"false" }),
            Cell::Bigint(number) => push_number(number, out),
            Cell::Decimal(..) => write_text(cell, out),
            Cell::Double(number) => out.extend_from_slice(double(number).to_string().as_bytes()),
            Cell::Text(text) => write_string(text, out),
            Cell::Binary(bytes) => quoted(out, |out| write_base64(bytes, out)),
            Cell::Timestamp(_) | Cell::Date(_) => quoted(out, |out| write_text(cell, out)),
            Cell::Json(value) => value.write_json(out).map_err(damaged)?,
        }
    }
    out.push(b'}');
    Ok(())
}

fn double(number: f64) -> Value {
    match number {
        f64::INFINITY => "Infinity".into(),
        f64::NEG_INFINITY => "-Infinity".into(),
        _ if number.is_nan() => "NaN".into(),
        _ => number.into(),
    }
}

fn quoted(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    out.push(b'"');
    write(out);
    out.push(b'"');
}
