//! Splits CSV into rows and cells.
//!
//! The `csv` crate is too lenient: a stray quote swallows the following rows, a single row may exhaust
//! memory, and a quote after a space counts as text. Its input therefore goes through a filter that limits
//! row sizes, records syntax errors, and trims the spaces around cells.
//!
//! Tab-separated files have two dialects. Excel quotes cells as in CSV, while `mysql --batch` treats a quote as
//! text. The filter looks ahead to decide for each cell.

use std::collections::VecDeque;
use std::io::{self, Read};

use csv::{ByteRecord, ReaderBuilder, Terminator};

use crate::import::text::{BYTE_ORDER_MARK, Scanner, is_line_end};

const MAX_ROW_BYTES: usize = 64 << 20;
const MAX_LOOKAHEAD_BYTES: usize = 8 << 20;
const MAX_COLUMNS: usize = 100_000;

/// A row with at least one non-empty cell.
pub(in crate::import) struct Row {
    /// The line on which the row starts.
    pub(in crate::import) line: u64,
    pub(in crate::import) cells: ByteRecord,
    /// A syntax error that makes the cells unreliable.
    pub(in crate::import) fault: Option<String>,
    /// Whether a cell begins with a quote that was taken as text.
    pub(in crate::import) has_literal_quote: bool,
}

impl Row {
    /// The number of cells, excluding trailing empty ones.
    pub(in crate::import) fn width(&self) -> usize {
        (0..self.cells.len())
            .rfind(|column| !self.cells[*column].is_empty())
            .map_or(0, |last| last + 1)
    }

    /// The number of cells that are not empty.
    pub(in crate::import) fn non_empty_cells(&self) -> usize {
        self.cells.iter().filter(|cell| !cell.is_empty()).count()
    }
}

pub(in crate::import) struct Rows<R>(csv::Reader<Filter<R>>);

impl<R: Read> Rows<R> {
    pub(in crate::import) fn new(input: R, separator: u8) -> Self {
        let filter = Filter {
            scanner: Scanner::new(input),
            lookahead: VecDeque::new(),
            line: 1,
            separator,
            last_columns: 0,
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
            let row = self.0.get_mut().rows.pop_front().expect("one for each row");
            if !cells.as_slice().is_empty() || row.fault.is_some() {
                return Ok(Some(Row { cells, ..row }));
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
    /// Bytes that the scanner has already passed, each with the line number after it.
    lookahead: VecDeque<(u8, u64)>,
    line: u64,
    separator: u8,
    /// The number of columns in the last row that had several.
    last_columns: usize,
    unread: VecDeque<u8>,
    /// The rows passed to the `csv` reader, without their cells.
    rows: VecDeque<Row>,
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
    fn peek(&mut self, offset: usize) -> io::Result<Option<u8>> {
        while self.lookahead.len() <= offset {
            let Some(byte) = self.scanner.next()? else { return Ok(None) };
            self.lookahead.push_back((byte, self.scanner.line));
        }
        Ok(Some(self.lookahead[offset].0))
    }

    fn next_byte(&mut self) -> io::Result<Option<u8>> {
        self.peek(0)?;
        let Some((byte, line)) = self.lookahead.pop_front() else { return Ok(None) };
        self.line = line;
        Ok(Some(byte))
    }

    /// Whether the quote that was just read is text: it isn't closed at the end of a cell, or only after a whole row.
    fn is_literal_quote(&mut self) -> io::Result<bool> {
        if self.separator != b'\t' {
            return Ok(false);
        }
        let (mut tabs, mut has_line_end, mut is_closed) = (0, false, false);
        for offset in 0..MAX_LOOKAHEAD_BYTES {
            match self.peek(offset)? {
                None => return Ok(!is_closed),
                Some(b'"') => is_closed = !is_closed,
                Some(b' ') => {}
                Some(byte) if is_closed => return Ok(byte != b'\t' && !is_line_end(byte)),
                Some(b'\t') => tabs += 1,
                Some(byte) => has_line_end |= is_line_end(byte),
            }
            if has_line_end && tabs + 1 >= self.last_columns.max(2) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Reads the next row, which may be empty.
    fn read_row(&mut self) -> io::Result<()> {
        let line = self.line;
        let (mut row, mut state, mut columns) = (Vec::new(), State::BeforeCell, 1);
        let (mut fault, mut has_trimmed, mut has_literal_quote) = (None, false, false);
        loop {
            let Some(byte) = self.next_byte()?.or((state != State::Quoted).then_some(b'\n')) else {
                fault =
                    Some("a quote is never closed, so the rest of the file is not read".to_owned());
                row.push(b'"');
                break;
            };
            state = match (state, byte) {
                // The `csv` crate gets such a cell in quotes, with its own quotes doubled.
                (State::BeforeCell, b'"') if self.is_literal_quote()? => {
                    has_literal_quote = true;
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
                    fault.get_or_insert_with(|| stray_quote(self.line));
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
            if row.len() > MAX_ROW_BYTES || columns > MAX_COLUMNS {
                return Err(io::Error::other(format!(
                    "the row on line {line} has more than 64 MiB or {MAX_COLUMNS} columns: check its \
                     quotes and line ends"
                )));
            }
        }
        if !row.is_empty() {
            row.push(b'\n');
            self.unread = row.into();
            self.has_trimmed |= has_trimmed && fault.is_none();
            self.rows.push_back(Row { line, cells: ByteRecord::new(), fault, has_literal_quote });
            if columns > 1 {
                self.last_columns = columns;
            }
        }
        Ok(())
    }
}

fn stray_quote(line: u64) -> String {
    format!(
        "text follows a closing quote on line {line}: close each quote, and write one within a cell as \"\""
    )
}

impl<R: Read> Read for Filter<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() && self.peek(0)?.is_some() {
            self.read_row()?;
        }
        self.unread.read(buffer)
    }
}
