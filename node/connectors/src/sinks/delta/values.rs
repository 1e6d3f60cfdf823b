//! Collects the values of one column as an Arrow array.

use std::mem::take;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, BinaryArray, BooleanArray, Date32Array, Decimal128Array, Float64Array, Int64Array,
    StringArray, TimestampMicrosecondArray,
};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::datatypes::{DataType, TimeUnit};
use arrow::error::ArrowError;

use crate::error::Result;
use crate::schema::ColumnType;
use crate::schema::projection::damaged;
use crate::schema::value::Cell;

const UTC: &str = "UTC";

/// Rows that get no value are null, and cost nothing until a later one does.
#[derive(Debug)]
pub(super) struct Values {
    kind: ColumnType,
    is_valid: Vec<bool>,
    /// Only those are used that suit `kind`.
    integers: Vec<i64>,
    decimals: Vec<i128>,
    doubles: Vec<f64>,
    bytes: Vec<u8>,
    lengths: Vec<usize>,
}

pub(super) fn data_type(kind: ColumnType) -> DataType {
    match kind {
        ColumnType::Boolean => DataType::Boolean,
        ColumnType::Bigint => DataType::Int64,
        ColumnType::Decimal { precision, scale } => {
            DataType::Decimal128(precision, scale.cast_signed())
        }
        ColumnType::Double => DataType::Float64,
        ColumnType::Text | ColumnType::Json => DataType::Utf8,
        ColumnType::Binary => DataType::Binary,
        ColumnType::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, Some(UTC.into())),
        ColumnType::Date => DataType::Date32,
    }
}

impl Values {
    pub(super) fn new(kind: ColumnType) -> Self {
        let (is_valid, integers, decimals, doubles, bytes, lengths) = Default::default();
        Self { kind, is_valid, integers, decimals, doubles, bytes, lengths }
    }

    /// `cell` has this column's type, and `row` is above all earlier ones.
    pub(super) fn set(&mut self, row: usize, cell: Cell<'_>) -> Result<()> {
        match cell {
            Cell::Boolean(truth) => put(&mut self.integers, row, truth.into()),
            Cell::Bigint(number) | Cell::Timestamp(number) => put(&mut self.integers, row, number),
            Cell::Date(days) => put(&mut self.integers, row, days.into()),
            Cell::Decimal(unscaled, _) => put(&mut self.decimals, row, unscaled),
            Cell::Double(number) => put(&mut self.doubles, row, number),
            Cell::Text(text) => return self.set(row, Cell::Binary(text.as_bytes())),
            Cell::Binary(bytes) => {
                self.bytes.extend_from_slice(bytes);
                put(&mut self.lengths, row, bytes.len());
            }
            Cell::Json(value) => {
                return self.write(row, |out| value.write_json(out).map_err(damaged));
            }
        }
        put(&mut self.is_valid, row, true);
        Ok(())
    }

    /// As [`Values::set`], for text that `write` appends.
    pub(super) fn write(
        &mut self,
        row: usize,
        write: impl FnOnce(&mut Vec<u8>) -> Result<()>,
    ) -> Result<()> {
        let start = self.bytes.len();
        write(&mut self.bytes)?;
        put(&mut self.lengths, row, self.bytes.len() - start);
        put(&mut self.is_valid, row, true);
        Ok(())
    }

    /// The size of its text and bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns `rows` values, and starts again.
    pub(super) fn finish(&mut self, rows: usize) -> Result<ArrayRef, ArrowError> {
        let nulls = Some(NullBuffer::from(filled(&mut self.is_valid, rows)))
            .filter(|it| it.null_count() > 0);
        let mut integers = || filled(&mut self.integers, rows);
        Ok(match self.kind {
            ColumnType::Boolean => {
                Arc::new(BooleanArray::new(integers().iter().map(|it| *it != 0).collect(), nulls))
            }
            ColumnType::Bigint => Arc::new(Int64Array::new(integers().into(), nulls)),
            ColumnType::Timestamp => Arc::new(
                TimestampMicrosecondArray::new(integers().into(), nulls).with_timezone(UTC),
            ),
            ColumnType::Date => {
                let days = integers().into_iter().map(|days| days.try_into().unwrap_or(0));
                Arc::new(Date32Array::new(days.collect(), nulls))
            }
            ColumnType::Decimal { .. } => {
                let decimals = Decimal128Array::new(filled(&mut self.decimals, rows).into(), nulls);
                Arc::new(decimals.with_data_type(data_type(self.kind)))
            }
            ColumnType::Double => {
                Arc::new(Float64Array::new(filled(&mut self.doubles, rows).into(), nulls))
            }
            ColumnType::Text | ColumnType::Json | ColumnType::Binary => {
                let ends = OffsetBuffer::from_lengths(filled(&mut self.lengths, rows));
                let next = Vec::with_capacity(self.bytes.len() * 9 / 8);
                let bytes = std::mem::replace(&mut self.bytes, next).into();
                match self.kind == ColumnType::Binary {
                    true => Arc::new(BinaryArray::try_new(ends, bytes, nulls)?),
                    false => Arc::new(StringArray::try_new(ends, bytes, nulls)?),
                }
            }
        })
    }
}

#[inline]
fn put<T: Copy + Default>(values: &mut Vec<T>, row: usize, value: T) {
    if values.len() < row {
        values.resize(row, T::default());
    }
    values.push(value);
}

fn filled<T: Copy + Default>(values: &mut Vec<T>, rows: usize) -> Vec<T> {
    values.resize(rows, T::default());
    take(values)
}
