//! Splits a CSV or TSV file into rows and fields.
//!
//! Quotes follow RFC 4180 strictly: a field that starts with a quote must end with its closing
//! quote. A lenient reader takes the stray quote of `a,"5 inch` for the start of a field that
//! swallows the next rows. A quote inside an unquoted field is text. A line ends with LF, CRLF
//! or CR.

use std::io::BufRead;
use std::ops::Range;

use anyhow::{bail, ensure};
use memchr::{memchr, memchr2};

use crate::commands::bulk::size_limit::SizeLimit;

const QUOTE: u8 = b'"';

/// The longest form of one byte in a field: two hexadecimal digits, or a doubled quote.
const ESCAPE_BYTES: u64 = 2;

/// Each field takes memory, even an empty one.
const COLUMNS_MAX: usize = 65_536;

/// What a quote at the start of a field means.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Quotes {
    EncloseFields,
    AreText,
}

/// The fields of one row, without their quotes.
#[derive(Clone, Debug, Default)]
pub(super) struct Row {
    /// The number of the line in which the row starts, from 1.
    pub(super) line: u64,
    /// Where the row is in the input, with its line break.
    pub(super) byte_range: Range<u64>,
    pub(super) has_quotes: bool,
    pub(super) spans_lines: bool,
    bytes: Vec<u8>,
    /// Where each field ends in `bytes`.
    ends: Vec<usize>,
}

impl Row {
    pub(super) fn field_count(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn get(&self, index: usize) -> Option<&[u8]> {
        let end = *self.ends.get(index)?;
        let start = index
            .checked_sub(1)
            .map_or(0, |previous| self.ends[previous]);

        Some(&self.bytes[start..end])
    }

    pub(super) fn fields(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.field_count()).filter_map(|index| self.get(index))
    }

    /// Returns the number of fields without the empty ones at the end, which spreadsheets add.
    pub(super) fn width(&self) -> usize {
        let is_filled = |index: &usize| self.get(*index).is_some_and(|field| !field.is_empty());

        (0..self.field_count())
            .rfind(is_filled)
            .map_or(0, |last| last + 1)
    }

    fn is_blank(&self) -> bool {
        self.bytes.trim_ascii().is_empty()
    }
}

pub(super) struct Rows<R> {
    input: R,
    separator: u8,
    quotes: Quotes,
    limit: SizeLimit,
    /// The current line, with its line break.
    line: Vec<u8>,
    /// The length of `line` without the line break.
    text_length: usize,
    line_number: u64,
    /// The bytes of the input up to the end of `line`.
    position: u64,
    /// The position and the line number at which the current row starts.
    row_position: u64,
    row_line_number: u64,
}

impl<R: BufRead> Rows<R> {
    pub(super) fn new(input: R, separator: u8, quotes: Quotes, limit: SizeLimit) -> Rows<R> {
        Rows {
            input,
            separator,
            quotes,
            limit,
            line: Vec::new(),
            text_length: 0,
            line_number: 0,
            position: 0,
            row_position: 0,
            row_line_number: 0,
        }
    }

    /// Reads the next row that is not blank. Returns `false` at the end of the file.
    ///
    /// An error names its line. `row` then has the fields before the malformed one, and the next
    /// call continues with the next line.
    pub(super) fn read(&mut self, row: &mut Row) -> anyhow::Result<bool> {
        while self.start_row()? {
            self.read_fields(row)?;
            row.byte_range = self.row_position..self.position;

            if !row.is_blank() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Makes the first line of the next row current. Returns `false` at the end of the file.
    fn start_row(&mut self) -> anyhow::Result<bool> {
        self.row_position = self.position;
        self.row_line_number = self.line_number + 1;

        self.next_line()
    }

    fn read_fields(&mut self, row: &mut Row) -> anyhow::Result<()> {
        row.line = self.line_number;
        row.has_quotes = false;
        row.spans_lines = false;
        row.bytes.clear();
        row.ends.clear();

        let mut start = 0;
        loop {
            let is_quoted =
                self.quotes == Quotes::EncloseFields && self.line.get(start) == Some(&QUOTE);
            let end = match is_quoted {
                true => self.read_quoted(start + 1, row)?,
                false => self.read_unquoted(start, row),
            };
            row.ends.push(row.bytes.len());

            if end == self.text_length {
                return Ok(());
            }

            ensure!(
                row.field_count() < COLUMNS_MAX,
                "line {}: the row has more than {COLUMNS_MAX} columns",
                row.line
            );
            start = end + 1;
        }
    }

    /// Appends the field at `start` to the row. Returns its end in the current line.
    fn read_unquoted(&self, start: usize, row: &mut Row) -> usize {
        let rest = &self.line[start..self.text_length];
        let length = memchr(self.separator, rest).unwrap_or(rest.len());

        row.bytes.extend_from_slice(&rest[..length]);
        start + length
    }

    /// Appends the field whose text starts at `position` to the row. Returns the position after
    /// its closing quote, in the line that is then current.
    fn read_quoted(&mut self, mut position: usize, row: &mut Row) -> anyhow::Result<usize> {
        const ADVICE: &str =
            "put the field in quotes and double those inside it, or pass --no-quotes";
        let first_line = self.line_number;
        row.has_quotes = true;

        loop {
            let rest = &self.line[position..];
            let Some(length) = memchr(QUOTE, rest) else {
                row.bytes.extend_from_slice(rest);
                row.spans_lines = true;
                ensure!(
                    self.next_line()?,
                    "line {first_line}: a quote is not closed; {ADVICE}"
                );
                position = 0;
                continue;
            };
            row.bytes.extend_from_slice(&rest[..length]);
            position += length + 1;

            // Two quotes stand for one.
            if self.line.get(position) != Some(&QUOTE) {
                break;
            }
            row.bytes.push(QUOTE);
            position += 1;
        }

        if position < self.text_length && self.line[position] != self.separator {
            bail!(
                "line {}: text follows the closing quote of a field that starts in line \
                 {first_line}; {ADVICE}",
                self.line_number
            );
        }
        Ok(position)
    }

    /// Makes the next line current. Returns `false` at the end of the file.
    fn next_line(&mut self) -> anyhow::Result<bool> {
        self.line.clear();
        self.line_number += 1;

        loop {
            let buffer = self.input.fill_buf()?;
            let line_break = memchr2(b'\n', b'\r', buffer);
            let length = line_break.unwrap_or(buffer.len());

            self.line.extend_from_slice(&buffer[..length]);
            self.input.consume(length);
            self.check_row_length()?;

            if line_break.is_some() || length == 0 {
                break;
            }
        }
        self.text_length = self.line.len();

        for byte in *b"\r\n" {
            if self.input.fill_buf()?.first() == Some(&byte) {
                self.line.push(byte);
                self.input.consume(1);
            }
        }

        self.position += self.line.len() as u64;
        Ok(!self.line.is_empty())
    }

    /// Fails if the row, with what has been read of the current line, cannot be a valid pair.
    fn check_row_length(&self) -> anyhow::Result<()> {
        let row_bytes = self.position - self.row_position + self.line.len() as u64;
        if row_bytes <= self.limit.line_bytes_max(ESCAPE_BYTES) {
            return Ok(());
        }

        let first_line = self.row_line_number;
        let hint = match self.line_number > first_line {
            true => ", or a quote is not closed",
            false => "",
        };
        let problem = format!("line {first_line}: the row is too long{hint}");

        Err(self.limit.error(&problem))
    }
}
