//! Protobuf's schemas and encoding.

use prost::encoding::{self, WireType, encode_key, encode_varint};

use super::{Field, Format, write_text};
use crate::error::Result;
use crate::schema::ColumnType;
use crate::schema::projection::damaged;
use crate::schema::value::Cell;

pub(super) const FORMAT: Format = Format { kind: "PROTOBUF", schema, write };

const SECOND_MICROS: i64 = 1_000_000;

/// In proto2, which allows names that differ only in case or in underscores.
fn schema(fields: &[Field]) -> String {
    let line = |Field { name, kind, number }: &Field| {
        let kind = match kind {
            ColumnType::Boolean => "bool",
            ColumnType::Bigint => "int64",
            ColumnType::Double => "double",
            ColumnType::Decimal { .. } | ColumnType::Text | ColumnType::Date | ColumnType::Json => {
                "string"
            }
            ColumnType::Binary => "bytes",
            ColumnType::Timestamp => ".google.protobuf.Timestamp",
        };
        format!("  optional {kind} {name} = {number};\n")
    };
    format!(
        "syntax = \"proto2\";\npackage tidegate;\n\nimport \"google/protobuf/timestamp.proto\";\n\n\
         message Change {{\n{}}}\n",
        String::from_iter(fields.iter().map(line))
    )
}

fn write(fields: &[Field], cells: &[Option<Cell<'_>>], out: &mut Vec<u8>) -> Result<()> {
    // Which message of the schema this is: the first.
    out.push(0);
    let mut inner = Vec::new();
    for (number, cell) in
        fields.iter().zip(cells).filter_map(|(it, cell)| Some((it.number, (*cell)?)))
    {
        inner.clear();
        match cell {
            Cell::Boolean(truth) => encoding::bool::encode(number, &truth, out),
            Cell::Bigint(whole) => encoding::int64::encode(number, &whole, out),
            Cell::Double(double) => encoding::double::encode(number, &double, out),
            Cell::Text(text) => bytes(number, text.as_bytes(), out),
            Cell::Binary(binary) => bytes(number, binary, out),
            Cell::Decimal(..) | Cell::Date(_) => {
                write_text(cell, &mut inner);
                bytes(number, &inner, out);
            }
            Cell::Timestamp(micros) => {
                encoding::int64::encode(1, &micros.div_euclid(SECOND_MICROS), &mut inner);
                encoding::int64::encode(2, &(micros.rem_euclid(SECOND_MICROS) * 1000), &mut inner);
                bytes(number, &inner, out);
            }
            Cell::Json(value) => {
                value.write_json(&mut inner).map_err(damaged)?;
                bytes(number, &inner, out);
            }
        }
    }
    Ok(())
}

fn bytes(number: u32, bytes: &[u8], out: &mut Vec<u8>) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}
