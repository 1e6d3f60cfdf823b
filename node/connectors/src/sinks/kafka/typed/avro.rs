//! Avro's schemas and binary encoding.

use prost::encoding::encode_varint;
use serde_json::json;

use super::{Field, Format};
use crate::error::Result;
use crate::schema::ColumnType;
use crate::schema::projection::damaged;
use crate::schema::value::Cell;

pub(super) const FORMAT: Format = Format { kind: "AVRO", schema, write };

fn schema(fields: &[Field]) -> String {
    let field = |field: &Field| {
        let kind = match field.kind {
            ColumnType::Boolean => json!("boolean"),
            ColumnType::Bigint => json!("long"),
            ColumnType::Decimal { precision, scale } => {
                json!({ "type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale })
            }
            ColumnType::Double => json!("double"),
            ColumnType::Text | ColumnType::Json => json!("string"),
            ColumnType::Binary => json!("bytes"),
            ColumnType::Timestamp => json!({ "type": "long", "logicalType": "timestamp-micros" }),
            ColumnType::Date => json!({ "type": "int", "logicalType": "date" }),
        };
        json!({ "name": field.name, "type": ["null", kind], "default": null })
    };
    let fields: Vec<_> = fields.iter().map(field).collect();
    json!({ "type": "record", "name": "Change", "namespace": "tidegate", "fields": fields })
        .to_string()
}

fn write(_: &[Field], cells: &[Option<Cell<'_>>], out: &mut Vec<u8>) -> Result<()> {
    let mut text = Vec::new();
    for cell in cells {
        // The branch of the union.
        long(cell.is_some().into(), out);
        match *cell {
            None => {}
            Some(Cell::Boolean(truth)) => out.push(truth.into()),
            Some(Cell::Bigint(number) | Cell::Timestamp(number)) => long(number, out),
            Some(Cell::Date(days)) => long(days.into(), out),
            Some(Cell::Decimal(unscaled, _)) => {
                // Two's complement, without bytes that only repeat the sign.
                let signs = unscaled.leading_zeros().max(unscaled.leading_ones());
                bytes(&unscaled.to_be_bytes()[(signs as usize - 1) / 8..], out);
            }
            Some(Cell::Double(number)) => out.extend_from_slice(&number.to_le_bytes()),
            Some(Cell::Text(text)) => bytes(text.as_bytes(), out),
            Some(Cell::Binary(binary)) => bytes(binary, out),
            Some(Cell::Json(value)) => {
                text.clear();
                value.write_json(&mut text).map_err(damaged)?;
                bytes(&text, out);
            }
        }
    }
    Ok(())
}

fn long(number: i64, out: &mut Vec<u8>) {
    encode_varint(((number << 1) ^ (number >> 63)).cast_unsigned(), out);
}

fn bytes(bytes: &[u8], out: &mut Vec<u8>) {
    encode_varint(bytes.len() as u64 * 2, out);
    out.extend_from_slice(bytes);
}
