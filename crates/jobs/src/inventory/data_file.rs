//! Builds one data file of an inventory report in memory: CSV with gzip, or Parquet with Snappy.

use super::columns::{Column, Source, Value, ValueKind};
use flate2::write::GzEncoder;
use parquet::basic::Compression;
use parquet::data_type::{BoolType, ByteArray, ByteArrayType, Int64Type};
use parquet::errors::ParquetError;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use plinth_protocol::bucket::inventory::InventoryFormat;
use plinth_protocol::object::versions::VersionEntry;
use plinth_protocol::{Failure, FailureKind};
use std::io::Write;
use std::sync::Arc;
use time::OffsetDateTime;
use time::format_description::StaticFormatDescription;
use time::macros::format_description;

/// Rows, and bytes of text, at which a row group is written. Nothing else runs on the thread meanwhile.
const GROUP_ROWS_MAX: usize = 16_000;
const GROUP_TEXT_BYTES_MAX: usize = 4 << 20;
/// The last second of the year 9999.
const PRINTABLE_S_MAX: u64 = 253_402_300_799;
const CSV_TIME: StaticFormatDescription =
    format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");

/// A file that is being written.
pub(super) enum DataFile {
    Csv(GzEncoder<Vec<u8>>),
    Parquet(Box<ParquetFile>),
}

/// A Parquet file with the rows of its next group.
pub(super) struct ParquetFile {
    writer: SerializedFileWriter<Vec<u8>>,
    group: Vec<ColumnValues>,
    rows: usize,
    text_bytes: usize,
}

/// One column of a row group. Its kind uses one of the lists.
#[derive(Default)]
struct ColumnValues {
    /// For each row 1, or 0 if it is null.
    levels: Vec<i16>,
    texts: Vec<ByteArray>,
    flags: Vec<bool>,
    numbers: Vec<i64>,
}

/// Returns the schema as a manifest states it.
pub(super) fn schema(format: InventoryFormat, columns: &[Column]) -> String {
    if format == InventoryFormat::Csv {
        return columns.iter().map(|column| column.csv_name()).collect::<Vec<_>>().join(", ");
    }
    let field = |column: &Column| {
        let (physical, logical) = match column.kind() {
            ValueKind::Text => ("binary", " (STRING)"),
            ValueKind::Flag => ("boolean", ""),
            ValueKind::Number => ("int64", ""),
            ValueKind::Time => ("int64", " (TIMESTAMP(MILLIS,true))"),
        };
        let repetition = if column.is_required() { "required" } else { "optional" };
        format!("  {repetition} {physical} {}{logical};", column.parquet_name())
    };
    format!("message s3.inventory {{{}}}", columns.iter().map(field).collect::<String>())
}

/// Writes a time in milliseconds since 1970.
pub(super) fn time_text(milliseconds: u64, form: StaticFormatDescription) -> String {
    let nanoseconds = i128::from(milliseconds.min(PRINTABLE_S_MAX * 1000)) * 1_000_000;
    let time = OffsetDateTime::from_unix_timestamp_nanos(nanoseconds).expect("years up to 9999 are in range");
    time.format(form).expect("the form asks for date and time alone")
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::new(FailureKind::Internal, format!("a file can't be encoded: {error}"))
}

impl DataFile {
    /// Begins a file. The other calls take the same columns.
    pub fn new(format: InventoryFormat, columns: &[Column]) -> Result<Self, Failure> {
        if format == InventoryFormat::Csv {
            return Ok(DataFile::Csv(GzEncoder::new(Vec::new(), flate2::Compression::new(3))));
        }
        let schema = Arc::new(parse_message_type(&schema(format, columns)).map_err(failed)?);
        let properties = Arc::new(WriterProperties::builder().set_compression(Compression::SNAPPY).build());
        let writer = SerializedFileWriter::new(Vec::new(), schema, properties).map_err(failed)?;
        let group = columns.iter().map(|_| ColumnValues::default()).collect();
        Ok(DataFile::Parquet(Box::new(ParquetFile { writer, group, rows: 0, text_bytes: 0 })))
    }

    /// Adds a row for each version.
    pub fn add(&mut self, columns: &[Column], source: &Source, entries: &[VersionEntry]) -> Result<(), Failure> {
        match self {
            DataFile::Csv(file) => {
                let mut lines = String::new();
                entries.iter().for_each(|entry| add_line(&mut lines, columns, source, entry));
                file.write_all(lines.as_bytes()).map_err(failed)
            }
            DataFile::Parquet(file) => file.add(columns, source, entries).map_err(failed),
        }
    }

    /// Returns how many bytes it has so far, without what waits to be encoded.
    pub fn bytes(&self) -> usize {
        match self {
            DataFile::Csv(file) => file.get_ref().len(),
            DataFile::Parquet(file) => file.writer.bytes_written(),
        }
    }

    /// Returns its bytes.
    pub fn finish(self, columns: &[Column]) -> Result<Vec<u8>, Failure> {
        match self {
            DataFile::Csv(file) => file.finish().map_err(failed),
            DataFile::Parquet(mut file) => {
                file.write_group(columns).and_then(|()| file.writer.into_inner()).map_err(failed)
            }
        }
    }
}

/// Every field is in quotes, and keys are URL-encoded, so that a row is one line.
fn add_line(lines: &mut String, columns: &[Column], source: &Source, entry: &VersionEntry) {
    for (index, column) in columns.iter().enumerate() {
        lines.push_str(if index == 0 { "\"" } else { "\",\"" });
        match column.value(source, entry) {
            Some(Value::Text(key)) if *column == Column::Key => {
                for (at, byte) in key.bytes().enumerate() {
                    match byte {
                        // A spreadsheet would take the field for a formula.
                        b'-' | b' ' if at == 0 => lines.push_str(&format!("%{byte:02X}")),
                        b' ' => lines.push('+'),
                        _ if byte.is_ascii_alphanumeric() || b"-._*/".contains(&byte) => lines.push(byte.into()),
                        _ => lines.push_str(&format!("%{byte:02X}")),
                    }
                }
            }
            Some(Value::Text(text)) => lines.push_str(&text.replace('"', "\"\"")),
            Some(Value::Flag(flag)) => lines.push_str(if flag { "true" } else { "false" }),
            Some(Value::Number(ms)) if column.kind() == ValueKind::Time => lines.push_str(&time_text(ms, CSV_TIME)),
            Some(Value::Number(number)) => lines.push_str(&number.to_string()),
            None => {}
        }
    }
    lines.push_str("\"\n");
}

impl ParquetFile {
    fn add(&mut self, columns: &[Column], source: &Source, entries: &[VersionEntry]) -> Result<(), ParquetError> {
        for (column, values) in columns.iter().zip(&mut self.group) {
            for entry in entries {
                let value = column.value(source, entry);
                values.levels.push(i16::from(value.is_some()));
                match value {
                    Some(Value::Text(text)) => {
                        self.text_bytes += text.len();
                        values.texts.push(text.into_owned().into_bytes().into());
                    }
                    Some(Value::Flag(flag)) => values.flags.push(flag),
                    Some(Value::Number(number)) => values.numbers.push(i64::try_from(number).unwrap_or(i64::MAX)),
                    None => {}
                }
            }
        }
        self.rows += entries.len();
        if self.rows >= GROUP_ROWS_MAX || self.text_bytes >= GROUP_TEXT_BYTES_MAX {
            self.write_group(columns)?;
        }
        Ok(())
    }

    fn write_group(&mut self, columns: &[Column]) -> Result<(), ParquetError> {
        if self.rows == 0 {
            return Ok(());
        }
        let mut group = self.writer.next_row_group()?;
        for (column, values) in columns.iter().zip(&mut self.group) {
            let values = std::mem::take(values);
            let mut writer = group.next_column()?.expect("the schema was made from these columns");
            let levels = (!column.is_required()).then_some(&values.levels[..]);
            match column.kind() {
                ValueKind::Text => writer.typed::<ByteArrayType>().write_batch(&values.texts, levels, None),
                ValueKind::Flag => writer.typed::<BoolType>().write_batch(&values.flags, levels, None),
                ValueKind::Number | ValueKind::Time => {
                    writer.typed::<Int64Type>().write_batch(&values.numbers, levels, None)
                }
            }?;
            writer.close()?;
        }
        (self.rows, self.text_bytes) = (0, 0);
        group.close().map(drop)
    }
}
