//! Imports plain records. Each becomes a JSON document, keyed by one of its fields.
//!
//! Values are not interpreted. CSV cells stay strings, so `01234` and `1.234,5` are stored verbatim.

use std::collections::HashSet;

use bytes::Bytes;
use serde_json::value::RawValue;
use stator_client::StoredValue;
use stator_client::human::counted;
use stator_core::quote::shell_word;
use stator_tool::failure::Failure;
use stator_tool::import::Object;

use super::csv::{self, Ending, Quoting, Row, Rows, Table};
use super::intake::{BlockingIntake, Record};
use super::json::{self, JsonRecord, Splitter};
use super::text::{Decoder, Text, read_error};
use crate::line::{self, Warning, quoted};

/// The maximum number of columns compared when detecting a second header. Limited because the cost is
/// quadratic.
const MAX_COMPARED_COLUMNS: usize = 1_000;
/// Keys that suggest a totals row.
const TOTAL_ROW_KEYS: [&str; 7] =
    ["total", "totals", "grand total", "subtotal", "sum", "summe", "gesamt"];

/// A record's key and value, or the reason why it is invalid.
type ParseResult = Result<(String, Vec<u8>), String>;

/// Submits the records of one file.
pub(super) struct Records<'a> {
    bucket: Bytes,
    key_field: String,
    intake: &'a BlockingIntake,
    /// The warnings about the current record.
    warnings: Vec<Warning>,
}

/// The columns of a table.
struct Header {
    /// The header cells, verbatim.
    cells: Vec<String>,
    /// The JSON field name of each column. Unique and never empty.
    names: Vec<String>,
    key_column: usize,
    /// The number of columns, excluding trailing unnamed ones.
    width: usize,
}

impl<'a> Records<'a> {
    pub(super) fn new(bucket: Bytes, key_field: String, intake: &'a BlockingIntake) -> Self {
        Self { bucket, key_field, intake, warnings: Vec::new() }
    }

    pub(super) fn read_json(mut self, text: Text) -> Result<(), Failure> {
        let Text { name, bytes, decoder } = text;
        let mut splitter = Splitter::new(bytes);
        while let Some(JsonRecord { location, bytes }) =
            splitter.next().map_err(|error| read_error(&name, &error))?
        {
            let parsed = bytes.and_then(|bytes| {
                let text = decoder.decode(bytes)?;
                Ok((self.extract_key(text)?, json::compact(text)))
            });
            self.submit(location, parsed)?;
        }
        Ok(())
    }

    fn extract_key(&self, record: &str) -> Result<String, String> {
        let (names, values): (Vec<_>, Vec<_>) = line::members(record)?.into_iter().unzip();
        let field = &self.key_field;
        let Some(value) = find_field(field, &names, &values) else {
            let is_wrapper = values.iter().any(|value| {
                value
                    .get()
                    .strip_prefix('[')
                    .is_some_and(|items| items.trim_start().starts_with('{'))
            });
            let advice = if is_wrapper {
                ": if one holds the records, select it with `jq .NAME`"
            } else if values.iter().any(|value| value.get().starts_with('{')) {
                ": for a nested field, write its path, such as Item.id.S"
            } else {
                ""
            };
            return Err(format!(
                "it has no field {}{advice}",
                csv::describe_missing(field, &names)
            ));
        };
        line::scalar_text(value).ok_or_else(|| {
            let advice = match line::members(value.get()).as_deref() {
                Ok([(name, _)]) => {
                    format!(": write --key-field {}", shell_word(format!("{field}.{name}")))
                }
                _ => String::new(),
            };
            format!("its key, {field:?}, must be a string or a number{advice}")
        })
    }

    pub(super) fn read_csv(
        mut self,
        mut text: Text,
        separator: Option<u8>,
        quoting: Quoting,
    ) -> Result<(), Failure> {
        let sample = text.peek(csv::SAMPLE_BYTES)?;
        let Text { name, bytes, decoder } = text;
        let invalid = |reason| {
            Failure::usage(format!("{name} can't be read as CSV: {reason}")).with_advice(
                "the file needs a header row that names the --key-field; if the names above are cut \
                 wrongly or garbled, add --separator or --encoding",
            )
        };
        let table = Table::find(&sample, separator, &self.key_field).map_err(invalid)?;
        let mut rows = Rows::new(bytes, table.separator, quoting);
        let mut previous_ending = Ending::Line;
        let (mut header, mut titles) = (None::<Header>, Vec::new());
        while let Some(row) = rows.next().map_err(|error| read_error(&name, &error))? {
            let location = format!("line {}", row.line);
            let ending = row.ending;
            if row.line < table.header_line {
                titles.push(row);
            } else if let Some(header) = &mut header {
                let cells = cells(decoder, &row);
                match &cells {
                    // Skip the repeated header of concatenated files, and Markdown code fences.
                    Ok(cells) if *cells == header.cells || cells[..] == ["```"] => {}
                    Ok(cells) if header.is_redefined_by(cells) => {
                        *header = Header::new(cells, row.width(), &self.key_field)
                            .map_err(|reason| invalid(format!("{location}: {reason}")))?;
                        let finding = "this is taken for a new header".to_owned();
                        self.warn(finding, "the rows below it get its names");
                        self.report_warnings(&location)?;
                    }
                    _ => {
                        self.check_row(&row, header, table.separator, previous_ending);
                        let parsed = cells.and_then(|cells| self.document(header, &cells));
                        self.submit(location, parsed)?;
                    }
                }
            } else {
                let cells = cells(decoder, &row);
                let parsed =
                    cells.and_then(|cells| Header::new(&cells, row.width(), &self.key_field));
                header = Some(parsed.map_err(|reason| invalid(format!("{location}: {reason}")))?);
                self.report_titles(&titles, &row)?;
                self.report_warnings(&location)?;
            }
            previous_ending = ending;
        }
        if rows.has_trimmed() {
            self.intake
                .note("spaces around cells were removed; those in quotes were kept".to_owned())?;
        }
        Ok(())
    }

    fn report_titles(&mut self, titles: &[Row], header: &Row) -> Result<(), Failure> {
        let skipped = counted(titles.len() as u64, "row");
        if titles.iter().any(|title| title.non_empty_cells() >= header.non_empty_cells().max(2)) {
            let finding = format!("this is taken for the header, which skips {skipped} above it");
            self.warn(finding, "check that no data is among them");
        } else if !titles.is_empty() {
            self.intake.note(format!(
                "the header is on line {}: {skipped} above it skipped",
                header.line
            ))?;
        }
        Ok(())
    }

    /// Doubts a row whose bounds may be wrong. Spreadsheets leave out empty cells at the end too, but they end each line.
    fn check_row(&mut self, row: &Row, header: &Header, separator: u8, previous_ending: Ending) {
        let is_short = row.cells.len() < header.width;
        let (finding, advice) = if separator == b'\t' && row.may_hide_rows() {
            (
                "a quoted cell seems to contain whole rows",
                "if quotes are text here, add --no-quotes",
            )
        } else if is_short && [row.ending, previous_ending].contains(&Ending::Backslash) {
            (
                "it has too few cells, beside a line that ends in \\\"",
                "if a backslash escapes quotes, add --escape '\\'",
            )
        } else if is_short && row.ending == Ending::File {
            ("the file ends in the middle of this row", "get the whole file, or end its last line")
        } else {
            return;
        };
        self.warnings.push(Warning::doubt(finding.to_owned(), advice));
    }

    fn document(&mut self, header: &Header, cells: &[&str]) -> ParseResult {
        let sizes = || {
            format!(
                "it has {}, and the header {}",
                counted(cells.len() as u64, "cell"),
                header.width
            )
        };
        if cells.iter().skip(header.names.len()).any(|cell| !cell.is_empty()) {
            return Err(format!("{}: put cells that contain the separator in quotes", sizes()));
        }
        if cells.len() < header.width {
            self.warn(sizes(), "the last columns are stored as empty");
        }
        let cell = |column: usize| cells.get(column).map_or("", |cell| cell);
        let mut members = Vec::new();
        for (column, name) in header.names.iter().enumerate() {
            let raw_name = header.cells[column].trim();
            if raw_name.is_empty() && cell(column).is_empty() {
                continue;
            }
            if raw_name != name {
                let finding = format!("a cell is stored as {name:?}");
                self.warn(finding, "give each column a name of its own");
            }
            let [name, text] = [name.as_str(), cell(column)].map(serde_json::Value::from);
            members.push(format!("{name}:{text}"));
        }
        let key = cell(header.key_column);
        if TOTAL_ROW_KEYS.iter().any(|total| key.trim_end_matches(':').eq_ignore_ascii_case(total))
        {
            let finding = format!("a row is stored under the key {key:?}");
            self.warn(finding, "if it only has the totals, delete that key");
        } else if header.resembles(cells) {
            let finding = format!("a row with names of columns is stored under the key {key:?}");
            self.warn(finding, "if it is a second header, import the two tables separately");
        } else if is_reformatted_number(key) {
            let finding = format!("the key {} is stored as written", quoted(key));
            self.warn(finding, "if it was a whole number, export its column as text");
        }
        Ok((key.to_owned(), format!("{{{}}}", members.join(",")).into()))
    }

    fn submit(&mut self, location: String, parsed: ParseResult) -> Result<(), Failure> {
        match parsed.and_then(|(key, value)| self.object(key, value)) {
            Ok(object) => {
                self.intake.submit_object(location, object, std::mem::take(&mut self.warnings))
            }
            Err(reason) => {
                self.warnings.clear();
                self.intake.submit(Record::Invalid { location, reason })
            }
        }
    }

    fn object(&self, key: String, value: Vec<u8>) -> Result<Object, String> {
        if key.trim().is_empty() {
            return Err(format!("its key, {:?}, is empty", self.key_field));
        }
        let content_type = Some(line::JSON.to_owned());
        let value = StoredValue { value: value.into(), content_type, ..StoredValue::default() };
        Ok(Object {
            bucket: self.bucket.clone(),
            key: key.into(),
            values: vec![value],
            version: None,
        })
    }

    /// Adds a warning, unless the current record already has one of the same kind.
    fn warn(&mut self, finding: String, advice: &'static str) {
        if self.warnings.iter().all(|warning| warning.advice != advice) {
            self.warnings.push(Warning { finding, advice, is_doubt: false });
        }
    }

    fn report_warnings(&mut self, location: &str) -> Result<(), Failure> {
        self.warnings.drain(..).try_for_each(|warning| self.intake.warn(location, warning))
    }
}

impl Header {
    fn new(cells: &[&str], width: usize, key_field: &str) -> Result<Self, String> {
        let key_column = csv::position_of(key_field, cells).ok_or_else(|| {
            format!("it has no column {}", csv::describe_missing(key_field, cells))
        })?;
        let mut used = HashSet::new();
        let names = cells.iter().zip(1..).map(|(cell, number): (_, u32)| {
            let mut name = cell.trim().to_owned();
            while name.is_empty() || !used.insert(name.clone()) {
                let space = if name.is_empty() { "" } else { " " };
                name = format!("{name}{space}column {number}");
            }
            name
        });
        Ok(Self {
            names: names.collect(),
            cells: cells.iter().map(ToString::to_string).collect(),
            key_column,
            width,
        })
    }

    /// Counts the header names that appear in `row`. Returns 0 unless the key column's name is one of them.
    fn count_shared_names(&self, row: &[&str]) -> usize {
        let is_in_row = |name: &String| {
            !name.is_empty() && row.iter().any(|cell| cell.eq_ignore_ascii_case(name))
        };
        if !is_in_row(&self.cells[self.key_column]) {
            return 0;
        }
        self.cells.iter().take(MAX_COMPARED_COLUMNS).filter(|name| is_in_row(name)).count()
    }

    /// Whether a row is the header of an appended table: its columns are reordered, or some were added or removed.
    fn is_redefined_by(&self, row: &[&str]) -> bool {
        let shared = self.count_shared_names(row);
        let in_header = self.cells.iter().filter(|name| !name.is_empty());
        let in_row = row.iter().filter(|cell| !cell.is_empty());
        shared > 0 && (shared == in_header.count() || shared > 1 && shared == in_row.count())
    }

    /// Whether a row could be a header in which columns were renamed.
    fn resembles(&self, row: &[&str]) -> bool {
        row.get(self.key_column).is_some_and(|key| *key == self.cells[self.key_column])
            || self.count_shared_names(row) > 1
    }
}

fn cells(decoder: Decoder, row: &Row) -> Result<Vec<&str>, String> {
    match &row.fault {
        Some(fault) => Err(fault.clone()),
        None => row.cells.iter().map(|cell| decoder.decode(cell)).collect(),
    }
}

/// Finds a member by its name, or else by a path of names with dots between them, such as `_id.$oid`.
fn find_field<'a>(
    path: &str,
    names: &[impl AsRef<str>],
    values: &[&'a RawValue],
) -> Option<&'a RawValue> {
    let member = |name: &str| csv::position_of(name, names).map(|index| values[index]);
    member(path).or_else(|| {
        path.match_indices('.').find_map(|(dot, _)| {
            let members = line::members(member(&path[..dot])?.get()).ok()?;
            let (names, values): (Vec<_>, Vec<_>) = members.into_iter().unzip();
            find_field(&path[dot + 1..], &names, &values)
        })
    })
}

/// Whether a cell looks like an ID that was reformatted as a float, such as `12.0` or `1.23457E+11`.
fn is_reformatted_number(cell: &str) -> bool {
    let cell = cell.replace(',', ".");
    cell.parse::<f64>().is_ok() && (cell.ends_with(".0") || cell.to_uppercase().contains("E+"))
}
