//! Splits CSV into rows and cells.
//!
//! The `csv` crate is too lenient: a stray quote swallows the following rows, a single row may exhaust
//! memory, and a quote after a space counts as text. Its input therefore goes through a filter that limits
//! row sizes, records syntax errors, and trims the spaces around cells.

use std::collections::VecDeque;
use std::io::{self, Read};

use csv::{ByteRecord, ReaderBuilder, Terminator};

use crate::import::text::{BYTE_ORDER_MARK, Scanner, is_line_end};

const MAX_ROW_BYTES: usize = 64 << 20;
const MAX_COLUMNS: usize = 100_000;

/// How a file writes a quote within a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quoting {
    /// As `""`, as spreadsheets do.
    Doubled,
    /// Also after this character, as Cassandra's tools do.
    Escaped(u8),
    /// Quotes are text, as in the registered TSV format.
    None,
}

/// How a row ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::import) enum Ending {
    Line,
    /// With `\"`, which may be an escaped quote within a cell that goes on.
    Backslash,
    /// With the file, and without a line end.
    File,
}

/// A row with at least one non-empty cell.
pub(in crate::import) struct Row {
    /// The line on which the row starts.
    pub(in crate::import) line: u64,
    pub(in crate::import) cells: ByteRecord,
    /// A syntax error that makes the cells unreliable.
    pub(in crate::import) fault: Option<String>,
    pub(in crate::import) ending: Ending,
}

impl Row {
    /// The number of cells, excluding trailing empty ones.
    pub(in crate::import) fn width(&self) -> usize {
        (0..self.cells.len())
            .rfind(|column| !self.cells[*column].is_empty())
            .map_or(0, |last| last + 1)
    }

    /// Whether a cell has a line end and enough tabs to be several rows that a quote has merged.
    pub(in crate::import) fn may_hide_rows(&self) -> bool {
        self.cells.iter().any(|cell| {
            cell.iter().copied().any(is_line_end)
                && cell.split(|byte| *byte == b'\t').count() >= self.cells.len().max(2)
        })
    }

    /// The number of cells that are not empty.
    pub(in crate::import) fn non_empty_cells(&self) -> usize {
        self.cells.iter().filter(|cell| !cell.is_empty()).count()
    }
}

pub(in crate::import) struct Rows<R>(csv::Reader<Filter<R>>);

impl<R: Read> Rows<R> {
    pub(in crate::import) fn new(input: R, separator: u8, quoting: Quoting) -> Self {
        let filter = Filter {
            scanner: Scanner::new(input),
            separator,
            quoting,
            unread: VecDeque::new(),
            rows: VecDeque::new(),
            has_trimmed: false,
        };
        let mut builder = ReaderBuilder::new();
        builder.has_headers(false).flexible(true).delimiter(separator);
        Self(builder.terminator(Terminator::Any(b'\n')).from_reader(filter))
    }

    pub(in crate::import) fn next(&mut self) -> csv::Result<Option<Row>> {
        let mut cells = ByteRecord::new();
        while self.0.read_byte_record(&mut cells)? {
            let (line, fault, ending) =
                self.0.get_mut().rows.pop_front().expect("one for each row");
            if !cells.as_slice().is_empty() || fault.is_some() {
                return Ok(Some(Row { line, cells, fault, ending }));
            }
        }
        Ok(None)
    }

    /// Whether spaces around a cell have been dropped.
    pub(in crate::import) fn has_trimmed(&self) -> bool {
        self.0.get_ref().has_trimmed
    }
}

struct Filter<R> {
    scanner: Scanner<R>,
    separator: u8,
    quoting: Quoting,
    unread: VecDeque<u8>,
    /// The line number, error and ending of each row passed to the `csv` reader.
    rows: VecDeque<(u64, Option<String>, Ending)>,
    has_trimmed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    BeforeCell,
    Unquoted,
    /// In a cell whose leading quote is text.
    Literal,
    Quoted,
    /// After a quote inside a quoted cell. The quote either closes the cell or starts a `""` escape.
    AfterQuote,
    /// In the spaces after a quoted cell.
    AfterCell,
}

impl<R: Read> Filter<R> {
    /// Reads the next row, which may be empty.
    fn read_row(&mut self) -> io::Result<()> {
        let line = self.scanner.line;
        let (mut row, mut state, mut columns) = (Vec::new(), State::BeforeCell, 1);
        let (mut fault, mut has_trimmed) = (None, false);
        let mut ending = Ending::Line;
        loop {
            let next = self.scanner.next()?;
            if next.is_none() {
                ending = Ending::File;
            }
            let Some(byte) = next.or((state != State::Quoted).then_some(b'\n')) else {
                fault = Some(format!(
                    "a quote is never closed, so the rest of the file is not read{}",
                    self.escape_advice()
                ));
                row.push(b'"');
                break;
            };
            if let Some(escaped) = self.unescape(byte, state)? {
                // The `csv` crate knows only doubled quotes, and those only in a quoted cell.
                if state == State::BeforeCell {
                    state = if escaped == b'"' { State::Literal } else { State::Unquoted };
                    row.extend((state == State::Literal).then_some(b'"'));
                }
                row.extend((escaped == b'"' && state != State::Unquoted).then_some(b'"'));
                row.push(escaped);
                Self::check_size(&row, columns, line)?;
                continue;
            }
            state = match (state, byte) {
                // The `csv` crate gets such a cell in quotes, with its own quotes doubled.
                (State::BeforeCell, b'"') if self.quoting == Quoting::None => {
                    row.extend(b"\"\"");
                    State::Literal
                }
                (State::Literal, _) if byte != self.separator && !is_line_end(byte) => {
                    row.extend((byte == b'"').then_some(b'"'));
                    State::Literal
                }
                (State::Quoted, b'"') => State::AfterQuote,
                (State::Quoted, _) | (State::BeforeCell | State::AfterQuote, b'"') => State::Quoted,
                _ if byte == self.separator || is_line_end(byte) => {
                    while state == State::Unquoted && row.pop_if(|last| *last == b' ').is_some() {
                        has_trimmed = true;
                    }
                    row.extend((state == State::Literal).then_some(b'"'));
                    if is_line_end(byte) {
                        if state == State::AfterQuote
                            && self.quoting == Quoting::Doubled
                            && row.ends_with(b"\\\"")
                        {
                            ending = Ending::Backslash;
                        }
                        break;
                    }
                    columns += 1;
                    State::BeforeCell
                }
                (State::BeforeCell | State::AfterQuote | State::AfterCell, b' ') => {
                    has_trimmed = true;
                    state = if state == State::BeforeCell { state } else { State::AfterCell };
                    continue;
                }
                (State::BeforeCell | State::Unquoted | State::Literal, _) => State::Unquoted,
                (State::AfterQuote | State::AfterCell, _) => {
                    fault.get_or_insert_with(|| {
                        stray_quote(self.scanner.line) + self.escape_advice()
                    });
                    // Prevents the `csv` crate from parsing two quotes as an escaped one.
                    row.push(b'x');
                    State::Unquoted
                }
            };
            row.push(byte);
            // Skip the byte-order mark of a concatenated file.
            if row == BYTE_ORDER_MARK {
                (row, state) = (Vec::new(), State::BeforeCell);
            }
            Self::check_size(&row, columns, line)?;
        }
        if !row.is_empty() {
            row.push(b'\n');
            self.unread = row.into();
            self.has_trimmed |= has_trimmed && fault.is_none();
            self.rows.push_back((line, fault, ending));
        }
        Ok(())
    }

    /// If `byte` escapes the next one, consumes and returns that.
    fn unescape(&mut self, byte: u8, state: State) -> io::Result<Option<u8>> {
        if self.quoting != Quoting::Escaped(byte)
            || matches!(state, State::AfterQuote | State::AfterCell)
        {
            return Ok(None);
        }
        match self.scanner.peek()? {
            Some(next) if next == b'"' || next == byte => self.scanner.next(),
            _ => Ok(None),
        }
    }

    const fn escape_advice(&self) -> &'static str {
        match self.quoting {
            Quoting::Doubled => {
                "; if a backslash escapes quotes, as in Cassandra's CSV, add --escape '\\'"
            }
            Quoting::Escaped(_) | Quoting::None => "",
        }
    }

    fn check_size(row: &[u8], columns: usize, line: u64) -> io::Result<()> {
        if row.len() <= MAX_ROW_BYTES && columns <= MAX_COLUMNS {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the row on line {line} has more than 64 MiB or {MAX_COLUMNS} columns: check its quotes and line ends"
        )))
    }
}

fn stray_quote(line: u64) -> String {
    format!(
        "text follows a closing quote on line {line}: close each quote, and write one within a cell as \"\"; if quotes are text, add --no-quotes"
    )
}

impl<R: Read> Read for Filter<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() && self.scanner.peek()?.is_some() {
            self.read_row()?;
        }
        self.unread.read(buffer)
    }
}
