//! Key-value pairs as CSV or TSV: the columns `key` and `value`, and with a header also `encoding`.
//!
//! | `encoding` | key and value are |
//! |---|---|
//! | empty | text |
//! | `quoted` | text, after a leading apostrophe is removed |
//! | `hex` | `0x` and hexadecimal digits |
//!
//! An import stops where a file has two plausible readings, and reports the [`Layout`] that it has
//! used. An export puts an apostrophe before text that a spreadsheet would take for a formula, a
//! number or a date.

mod columns;
mod rows;

use std::fmt;
use std::io::{BufRead, Read as _};

use anyhow::{Context as _, ensure};
use bulk::Visit;
use serde::Serialize;

use self::columns::{Columns, names_both_columns};
use self::rows::{Quotes, Row, Rows};
use super::pairs::{Take, UTF8_BOM};
use super::size_limit::SizeLimit;
use crate::flags::bulk::TableArgs;

const SEPARATORS: [u8; 4] = *b",;\t|";
/// The bytes and the rows at the start of a file from which its layout is detected.
const SAMPLE_BYTES: u64 = 1 << 20;
const SAMPLE_ROWS: usize = 100;
/// The starts of the words that a spreadsheet converts.
const CONVERTED: [&str; 14] = [
    "true", "false", "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov",
    "dec",
];

/// How a file was read. Columns count from 1.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Layout {
    separator: char,
    has_header: bool,
    key_column: usize,
    value_column: usize,
    ignored_columns: Vec<usize>,
    /// The rows from which enclosing quotes were removed.
    quoted_rows: u64,
    /// The rows whose key or value starts or ends with a space, which is kept.
    padded_rows: u64,
    /// The first line of the first row that has a line break within quotes.
    first_multiline_row: Option<u64>,
    #[serde(skip)]
    quotes: Quotes,
    #[serde(skip)]
    columns: Columns,
}

impl Layout {
    fn new(separator: u8, quotes: Quotes, columns: &Columns) -> Layout {
        let ignored = (0..columns.ignored_before).filter(|index| !columns.is_used(*index));

        Layout {
            separator: separator.into(),
            has_header: columns.header.is_some(),
            key_column: columns.key.index + 1,
            value_column: columns.value.index + 1,
            ignored_columns: ignored.map(|index| index + 1).collect(),
            quoted_rows: 0,
            padded_rows: 0,
            first_multiline_row: None,
            quotes,
            columns: columns.clone(),
        }
    }

    /// Reads rows that [`read`] has accepted, until `visit` breaks.
    pub(super) fn read_again(
        &self,
        input: impl BufRead,
        visit: &mut Visit<'_>,
    ) -> anyhow::Result<()> {
        let separator = u8::try_from(self.separator)?;
        let mut rows = Rows::new(input, separator, self.quotes, SizeLimit::NONE);
        let mut row = Row::default();

        while rows.read(&mut row)? {
            let (key, value) = self.columns.pair(&row)?;
            if visit(&key, &value).is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Records what is worth telling about a row that was imported.
    fn add(&mut self, row: &Row, columns: &Columns) {
        let is_padded = |index: usize| {
            let field = row.get(index).unwrap_or_default();
            field.starts_with(b" ") || field.ends_with(b" ")
        };

        self.quoted_rows += u64::from(row.has_quotes);
        self.padded_rows +=
            u64::from(is_padded(columns.key.index) || is_padded(columns.value.index));
        if row.spans_lines {
            self.first_multiline_row.get_or_insert(row.line);
        }
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let header = if self.has_header { "a" } else { "no" };
        write!(
            formatter,
            "read with the separator {:?}, {header} header, keys in column {} and values in column {}",
            self.separator, self.key_column, self.value_column
        )?;

        if !self.ignored_columns.is_empty() {
            write!(
                formatter,
                "; ignored the columns {:?}",
                self.ignored_columns
            )?;
        }
        if self.quoted_rows > 0 {
            write!(
                formatter,
                "; removed enclosing quotes in {} rows",
                self.quoted_rows
            )?;
        }
        if self.padded_rows > 0 {
            write!(
                formatter,
                "; kept leading or trailing spaces in {} rows",
                self.padded_rows
            )?;
        }
        if let Some(line) = self.first_multiline_row {
            write!(
                formatter,
                "; a quoted field spans several lines from line {line}"
            )?;
        }
        Ok(())
    }
}

fn quotes_of(args: &TableArgs) -> Quotes {
    match args.no_quotes {
        true => Quotes::AreText,
        false => Quotes::EncloseFields,
    }
}

/// The first rows of a file, as one separator splits them.
struct Sample {
    rows: Vec<Row>,
    /// The rows that have a separator, and after it a field with a stray quote.
    malformed_count: usize,
}

impl Sample {
    fn of(bytes: &[u8], separator: u8, args: &TableArgs) -> Sample {
        let mut reader = Rows::new(bytes, separator, quotes_of(args), SizeLimit::NONE);
        let mut sample = Sample {
            rows: Vec::new(),
            malformed_count: 0,
        };

        for _ in 0..SAMPLE_ROWS {
            let mut row = Row::default();
            match reader.read(&mut row) {
                Ok(true) => sample.rows.push(row),
                Ok(false) => break,
                Err(_) => sample.malformed_count += usize::from(row.field_count() > 0),
            }
        }
        sample
    }

    /// Returns how many rows speak for the separator.
    fn score(&self, args: &TableArgs) -> usize {
        let first = self.rows.first();
        if first.is_some_and(|first| names_both_columns(first, args)) {
            return usize::MAX;
        }

        let width_max = match args.selects_columns() {
            true => first.map_or(0, Row::field_count),
            false => 2,
        };
        let fits = |row: &&Row| row.field_count() >= 2 && row.width() <= width_max;

        // A stray quote must not make another separator win: the file gets an error instead.
        self.rows.iter().filter(fits).count() + self.malformed_count
    }
}

/// Returns the separator with which the first rows have a header, or else a key and a value each.
fn detect_separator(bytes: &[u8], args: &TableArgs) -> anyhow::Result<u8> {
    let score = |separator| Sample::of(bytes, separator, args).score(args);
    let mut ranked = SEPARATORS.map(|separator| (score(separator), separator));
    ranked.sort_by_key(|(score, _)| std::cmp::Reverse(*score));

    let [(best_score, best), (second_score, second), ..] = ranked;
    ensure!(
        best_score > second_score || best_score == 0,
        "line 1: both {:?} and {:?} could be the separator; pass --separator",
        char::from(best),
        char::from(second)
    );

    // With no fitting row, the error is clearest for a separator that the first line has.
    let first_line = bytes.trim_ascii_start().split(|byte| *byte == b'\n').next();
    let in_first_line = |separator: &u8| first_line.is_some_and(|line| line.contains(separator));
    match best_score {
        0 => Ok(SEPARATORS.into_iter().find(in_first_line).unwrap_or(best)),
        _ => Ok(best),
    }
}

/// Removes the text `sep=X` with which a spreadsheet names the separator, and returns `X`. The line
/// stays as a blank one, so that the others keep their numbers.
fn take_declared_separator(bytes: &mut Vec<u8>) -> Option<u8> {
    let [b's', b'e', b'p', b'=', separator, b'\r' | b'\n', ..] = bytes[..] else {
        return None;
    };

    bytes.drain(.."sep=X".len());
    Some(separator)
}

/// Reads a file from `position` on. Without a `separator`, it is detected. Returns `None` if the
/// file has no rows.
pub(super) fn read(
    mut input: impl BufRead,
    position: u64,
    separator: Option<u8>,
    args: &TableArgs,
    limit: SizeLimit,
    take: &mut Take<'_>,
) -> anyhow::Result<Option<Layout>> {
    let mut start = Vec::new();
    (&mut input).take(SAMPLE_BYTES).read_to_end(&mut start)?;

    let sample_bytes = start.len();
    let declared = take_declared_separator(&mut start);
    let position = position + (sample_bytes - start.len()) as u64;

    let separator = match separator.or(declared) {
        Some(separator) => separator,
        None => detect_separator(&start, args)?,
    };
    let sample = Sample::of(&start, separator, args);

    let mut rows = Rows::new(start.chain(input), separator, quotes_of(args), limit);
    let mut row = Row::default();
    if !rows.read(&mut row)? {
        return Ok(None);
    }

    let later_rows = sample.rows.get(1..).unwrap_or_default();
    let columns =
        Columns::of(&row, later_rows, args).with_context(|| format!("line {}", row.line))?;
    let mut layout = Layout::new(separator, quotes_of(args), &columns);

    let mut has_row = !layout.has_header || rows.read(&mut row)?;
    while has_row {
        let taken = check_position(&row, &columns, args).and_then(|()| {
            let pair = columns.pair(&row);
            let (key, value) = pair.map_err(|error| name_separator(error, &row, separator))?;

            let bytes = position + row.byte_range.start..position + row.byte_range.end;
            take(bytes, &key, &value)
        });
        taken.with_context(|| format!("line {}", row.line))?;

        layout.add(&row, &columns);
        has_row = rows.read(&mut row)?;
    }
    Ok(Some(layout))
}

/// Fails if a row that is taken for a pair belongs at the start of a file.
fn check_position(row: &Row, columns: &Columns, args: &TableArgs) -> anyhow::Result<()> {
    ensure!(
        !columns.repeats_header(row),
        "the header is repeated; remove this row"
    );

    let may_be_header = columns.header.is_none() && !args.no_header;
    ensure!(
        !(may_be_header && names_both_columns(row, args)),
        "the header must be the first row; remove those above it, or pass --no-header"
    );

    ensure!(
        !row.get(0).is_some_and(|field| field.starts_with(UTF8_BOM)),
        "the row starts with a byte order mark, as where two files were joined; remove it"
    );
    Ok(())
}

/// Adds the separator to the error of a row that lacks it.
fn name_separator(error: anyhow::Error, row: &Row, separator: u8) -> anyhow::Error {
    let separator = char::from(separator);

    match row.field_count() {
        1 => anyhow::anyhow!("{error}, separated by {separator:?}; see --separator"),
        _ => error,
    }
}

/// Returns whether a spreadsheet shows the text as it is.
fn stays_text(text: &str) -> bool {
    let lower = text.to_lowercase();
    let is_converted = CONVERTED.iter().any(|word| lower.starts_with(word));

    text.is_empty() || (text.starts_with(char::is_alphabetic) && !is_converted)
}

/// Returns the bytes as text, if a spreadsheet can hold them.
fn printable(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok()?;
    let is_hidden = |character: char| character.is_control() && character != '\n';

    (!text.contains(is_hidden)).then_some(text)
}

fn field(text: &str, separator: char) -> String {
    let text = match stays_text(text) {
        true => text.to_owned(),
        false => format!("'{text}"),
    };

    // A spreadsheet may split at another separator, and find a formula after it.
    match text.contains([separator, ',', ';', '|', '"', '\n']) {
        true => format!("\"{}\"", text.replace('"', "\"\"")),
        false => text,
    }
}

pub(super) fn header(separator: char) -> String {
    format!("key{separator}value{separator}encoding")
}

pub(super) fn line(key: &[u8], value: &[u8], separator: char) -> String {
    let Some((key, value)) = printable(key).zip(printable(value)) else {
        let key = hex::encode(key);
        let value = hex::encode(value);
        return format!("0x{key}{separator}0x{value}{separator}hex");
    };

    let encoding = match stays_text(key) && stays_text(value) {
        true => "",
        false => "quoted",
    };
    let key = field(key, separator);
    let value = field(value, separator);

    format!("{key}{separator}{value}{separator}{encoding}")
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use crate::commands::bulk::pairs::tests::{import, parse};

    #[test_case("a,1\nb,\"2,5\"\n"; "clean")]
    #[test_case("\u{feff}Key,Value\r\na,1\r\n\r\nb,\"2,5\"\r\n,\r\n"; "as saved on Windows")]
    #[test_case("a;1\nb;2,5"; "semicolons")]
    #[test_case("\"a\";\"1\"\n\"b\";\"2,5\""; "every field in quotes")]
    #[test_case("sep=;\na;1\nb;2,5"; "named separator")]
    #[test_case("\nvalue\tkey\t\n1\ta\t\n2,5\tb\t\n"; "tabs and other columns")]
    #[test_case("a,1\rb,\"2,5\"\r"; "carriage returns")]
    #[test_case("key_hex,value_hex\n61,31\n0x62,322c35"; "hexadecimal columns")]
    fn saved_forms_give_the_same_pairs(text: &str) {
        assert_eq!(parse("a.csv", text.as_bytes()), "a=1|b=2,5");
    }

    #[test_case(b"a,1\n\n\nb,2,5\n", "line 4: column 3"; "third column")]
    #[test_case(b"a,1\r\n\r\nb\r\nc,3\r\n", "line 3: expected a key and a value"; "no value")]
    #[test_case(b"a,1\r\rb\r", "line 3: expected a key and a value"; "carriage returns")]
    #[test_case(b"a,\"1\n1\"\nb,\"2\nc,3\n", "line 3: a quote is not closed"; "open quote")]
    #[test_case(b"a,1\nb,\xe4", "line 2: the text is not UTF-8"; "another encoding")]
    #[test_case(b"\xff\xfea\0", "line 1: the file is UTF-16"; "wide characters")]
    #[test_case(b"a;1,5\n", "line 1: both ',' and ';'"; "two separators")]
    #[test_case(b"Report,\n\nkey,value\na,1\n", "line 3: the header must be"; "title")]
    #[test_case(b"a,\"5 inch\nb,two\nc,\"three\"\nd,four\n", "line 3: text follows the closing quote of a field that starts in line 1"; "stray quote")]
    #[test_case(b"a\t\"hi\" she said\n", "line 1: text follows"; "quoted word")]
    #[test_case(b"a\t\"hi\" she said, twice\n", "line 1: both"; "quoted word and a comma")]
    #[test_case(b"val,key\n1,a\n", "line 1: \"val\", \"key\" may be a header"; "other header")]
    #[test_case(b"id,name\n1,a\n", "line 1: \"id\", \"name\" may be a header"; "header of a table")]
    #[test_case(b"sku,weight\na,1\nb,2\nc,3.5\n", "line 1: \"sku\", \"weight\" may be"; "word above numbers")]
    #[test_case(b"Report,\n,\na,1\n", "line 1: \"Report\" may be a header"; "title without a header")]
    #[test_case(b"key,value\na,1\nkey,value\n", "line 3: the header is repeated"; "repeated header")]
    #[test_case(b"a,1\n\xef\xbb\xbfb,2\n", "line 2: the row starts with a byte order mark"; "joined files")]
    fn error_names_its_line(text: &[u8], expected: &str) {
        let error = parse("a.csv", text);
        assert!(error.starts_with(expected), "{error}");
    }

    #[test_case("a.tsv", "a\t{\"x\":1,\"y\":2}\n", "a={\"x\":1,\"y\":2}"; "tsv with commas")]
    #[test_case("a.tsv", "a,1\n", "line 1: expected a key and a value, separated by '\\t'; see --separator"; "tsv without tabs")]
    #[test_case("a.tsv --no-quotes", "a\t\"hi\" she said\n", "a=\"hi\" she said"; "quotes as text")]
    #[test_case("a.csv --separator ;", "a;1,5\n", "a=1,5"; "separator")]
    #[test_case("a.txt --format csv --separator tab", "a\t1,5\n", "a=1,5"; "separator by name")]
    #[test_case("a.csv", "name,Alice\nage,30\n", "name=Alice|age=30"; "pair that starts with a usual name")]
    #[test_case("a.csv --no-header", "key,value\nid,name\n", "key=value|id=name"; "no header")]
    #[test_case("a.csv --header", "id,name\n1,a\n", "1=a"; "header")]
    #[test_case("a.csv --header", "val,key\n1,a\n", "a=1"; "header that names the key")]
    #[test_case("a.csv --header", "id,name,age\n", "line 1: pass --key-column and --value-column to choose among \"id\", \"name\", \"age\""; "header with three columns")]
    #[test_case("a.csv --key-column name --value-column ID", "id;age;name\n1;2,5;a\n", "a=1"; "named columns")]
    #[test_case("a.csv --key-column 3 --value-column 1", "1,x,a\n2,y,b\n", "a=1|b=2"; "numbered columns")]
    #[test_case("a.csv --key-column nome", "id,name\n", "line 1: the header must have one column \"nome\", but has \"id\", \"name\""; "unknown column")]
    #[test_case("a.jsonl --header", "", "the flags for separators, headers, columns and quotes need CSV or TSV"; "json")]
    fn name_and_flags_decide_the_layout(arguments: &str, text: &str, expected: &str) {
        assert_eq!(parse(arguments, text.as_bytes()), expected);
    }

    #[test]
    fn row_that_is_wider_than_the_first_is_an_error_with_chosen_columns_too() {
        let error = parse("a.csv --key-column 1 --value-column 3", b"a,x,1\nb,y,z,2\n");

        assert!(error.starts_with("line 2: column 4"), "{error}");
    }

    #[test_case("a.csv", "a;1\n", "read with the separator ';', no header, keys in column 1 and values in column 2"; "plain")]
    #[test_case("a.csv", "a, 1\n", "read with the separator ',', no header, keys in column 1 and values in column 2; kept leading or trailing spaces in 1 rows"; "space after the separator")]
    #[test_case(
        "a.tsv --key-column id --value-column text",
        "text\tage\tid\n\"x\ny\"\t1\ta\n",
        "read with the separator '\\t', a header, keys in column 3 and values in column 1; ignored \
         the columns [2]; removed enclosing quotes in 1 rows; a quoted field spans several lines \
         from line 2";
        "everything"
    )]
    fn layout_says_what_was_assumed(arguments: &str, text: &str, expected: &str) {
        let (_, layout) = import(arguments, text.as_bytes()).unwrap();

        assert_eq!(layout.unwrap().to_string(), expected);
    }

    #[test_case(b"name", b"plain text", "name,plain text,")]
    #[test_case(b"007", b"=1+1", "'007,'=1+1,quoted")]
    #[test_case(b"MARCH1", b"a;=1", "'MARCH1,\"a;=1\",quoted")]
    #[test_case(b"k", b"\x12\xe3", "0x6b,0x12e3,hex")]
    fn exported_text_stays_text(key: &[u8], value: &[u8], expected: &str) {
        assert_eq!(super::line(key, value, ','), expected);
    }
}
