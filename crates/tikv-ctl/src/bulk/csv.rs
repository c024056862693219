//! Key-value pairs as CSV: the columns `key` and `value`, and with a header also `encoding`.
//!
//! | `encoding` | key and value are |
//! |---|---|
//! | empty | text |
//! | `quoted` | text, after a leading apostrophe is removed |
//! | `hex` | `0x` and hexadecimal digits |
//!
//! An export puts an apostrophe before text that a spreadsheet would take for a formula, a number
//! or a date.

use std::io::{self, BufRead, Read};

use anyhow::{Context as _, bail, ensure};
use csv::{ByteRecord, ReaderBuilder};

use super::pairs::{Pair, Take};

pub(super) const HEADER: &str = "key,value,encoding\n";
const SEPARATORS: &[u8] = b",;\t|";
/// The bytes at the start of a file in which its separator is looked for.
const SAMPLE_BYTES: u64 = 1 << 20;
/// The starts of the words that a spreadsheet converts.
const CONVERTED: [&str; 14] = [
    "true", "false", "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov",
    "dec",
];

/// The positions of the columns.
struct Columns {
    key: usize,
    value: usize,
    encoding: Option<usize>,
}

impl Columns {
    const WITHOUT_HEADER: Columns = Columns {
        key: 0,
        value: 1,
        encoding: None,
    };

    fn of_header(record: &ByteRecord) -> Option<Columns> {
        let find = |name: &str| {
            record
                .iter()
                .position(|it| it.trim_ascii().eq_ignore_ascii_case(name.as_bytes()))
        };
        Some(Columns {
            key: find("key")?,
            value: find("value")?,
            encoding: find("encoding"),
        })
    }

    fn pair(&self, record: &ByteRecord) -> anyhow::Result<Pair> {
        let is_known = |at: usize| at == self.key || at == self.value || Some(at) == self.encoding;
        if let Some(at) = (0..record.len()).find(|at| !is_known(*at) && !record[*at].is_empty()) {
            bail!(
                "column {} is neither key nor value; put a field that contains the separator in quotes",
                at + 1
            );
        }
        let encoding = self
            .encoding
            .and_then(|at| record.get(at))
            .unwrap_or_default()
            .trim_ascii();
        let field = |at: usize| {
            let field = record.get(at).context("expected a key and a value")?;
            let text = std::str::from_utf8(field)
                .ok()
                .context("the text is not UTF-8; save the file as UTF-8")?;
            Ok(match encoding {
                b"" => text.into(),
                b"quoted" => text.strip_prefix('\'').unwrap_or(text).into(),
                b"hex" => hex::decode(text.strip_prefix("0x").unwrap_or(text))
                    .context("a field is not hexadecimal")?,
                _ => bail!("the encoding must be empty, quoted or hex"),
            })
        };
        Ok((field(self.key)?, field(self.value)?))
    }
}

/// Passes on one line at a time, to know the line in which a record ends. The CSV reader's own
/// count is off after blank lines and with CRLF.
struct Lines<R> {
    input: R,
    line: u64,
    is_at_start: bool,
}

impl<R> Lines<R> {
    fn new(input: R) -> Self {
        Lines {
            input,
            line: 0,
            is_at_start: true,
        }
    }
}

impl<R: BufRead> Read for Lines<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let rest = self.input.fill_buf()?;
        let mut line = &rest[..(&*rest).skip_until(b'\n')?];
        let length = line.read(buffer)?;
        self.line += u64::from(self.is_at_start);
        self.is_at_start = buffer[..length].ends_with(b"\n");
        self.input.consume(length);
        Ok(length)
    }
}

fn reader(separator: u8) -> ReaderBuilder {
    let mut builder = ReaderBuilder::new();
    builder
        .delimiter(separator)
        .has_headers(false)
        .flexible(true);
    builder
}

fn is_blank(record: &ByteRecord) -> bool {
    record.iter().all(|field| field.trim_ascii().is_empty())
}

/// Returns the separator with which the first rows have a header, or else a key and a value each.
fn separator_of(sample: &[u8]) -> anyhow::Result<u8> {
    let rows = |separator: u8| {
        let records = reader(separator)
            .from_reader(sample)
            .into_byte_records()
            .flatten();
        Vec::from_iter(records.filter(|it| !is_blank(it)).take(100))
    };
    let has_header = |separator: &u8| {
        rows(*separator)
            .first()
            .and_then(Columns::of_header)
            .is_some()
    };
    if let Some(separator) = SEPARATORS.iter().copied().find(has_header) {
        return Ok(separator);
    }
    let fitting = |separator: u8| {
        rows(separator)
            .iter()
            .filter(|it| Columns::WITHOUT_HEADER.pair(it).is_ok())
            .count()
    };
    let mut ranked = Vec::from_iter(SEPARATORS.iter().map(|it| (fitting(*it), *it)));
    ranked.sort_by_key(|(count, _)| std::cmp::Reverse(*count));
    let [(best, one), (next, other)] = [ranked[0], ranked[1]];
    let (one_text, other_text) = (char::from(one), char::from(other));
    ensure!(
        best > next || best == 0,
        "line 1: both {one_text:?} and {other_text:?} could be the separator; add a header such as key{one_text}value"
    );
    Ok(one)
}

pub(super) fn read(mut input: impl BufRead, take: &mut Take<'_>) -> anyhow::Result<()> {
    let mut sample = Vec::new();
    (&mut input).take(SAMPLE_BYTES).read_to_end(&mut sample)?;
    let separator = match sample[..] {
        // A spreadsheet may name the separator in the first line, which then counts as blank.
        [b's', b'e', b'p', b'=', separator, b'\r' | b'\n', ..] => {
            sample.drain(..5).next_back().unwrap_or(separator)
        }
        _ => separator_of(&sample)?,
    };
    // The reader takes an unclosed quote for a field up to the end, which would then include this.
    let mut reader = reader(separator).from_reader(Lines::new(sample.chain(input).chain(END_MARK)));
    let (mut record, mut header, mut has_pairs) = (ByteRecord::new(), None, false);
    while reader.read_byte_record(&mut record)? && record.as_slice() != END_MARK.trim_ascii() {
        let mut row = || {
            ensure!(
                !record.as_slice().ends_with(END_MARK),
                "a quote is not closed"
            );
            if is_blank(&record) {
                return Ok(());
            }
            if header.is_none() {
                header = Columns::of_header(&record);
                if header.is_some() {
                    ensure!(
                        !has_pairs,
                        "the header must be the first row; remove those above it"
                    );
                    return Ok(());
                }
            }
            has_pairs = true;
            take(
                header
                    .as_ref()
                    .unwrap_or(&Columns::WITHOUT_HEADER)
                    .pair(&record)?,
            )
        };
        row().with_context(|| {
            let breaks = record.as_slice().iter().filter(|it| **it == b'\n').count() as u64;
            format!("line {}", reader.get_ref().line - breaks)
        })?;
    }
    Ok(())
}

/// Follows the file as a line of its own. No text contains it.
const END_MARK: &[u8] = b"\n\xff\xfe";

/// Returns whether a spreadsheet shows the text as it is.
fn stays_text(text: &str) -> bool {
    let lower = text.to_lowercase();
    text.is_empty()
        || (text.starts_with(char::is_alphabetic)
            && !CONVERTED.iter().any(|it| lower.starts_with(it)))
}

pub(super) fn line(key: &[u8], value: &[u8]) -> String {
    let text = |bytes| {
        std::str::from_utf8(bytes)
            .ok()
            .filter(|it| !it.contains(|c: char| c.is_control() && c != '\n'))
    };
    let Some(fields) = text(key).zip(text(value)).map(<[&str; 2]>::from) else {
        return format!("0x{},0x{},hex", hex::encode(key), hex::encode(value));
    };
    let encoding = if fields.into_iter().all(stays_text) {
        ""
    } else {
        "quoted"
    };
    let [key, value] = fields.map(|text| {
        let text = if stays_text(text) {
            text.to_owned()
        } else {
            format!("'{text}")
        };
        // A spreadsheet may split at another separator, and find a formula after it.
        match text.contains([',', ';', '|', '"', '\n']) {
            true => format!("\"{}\"", text.replace('"', "\"\"")),
            false => text,
        }
    });
    format!("{key},{value},{encoding}")
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use crate::bulk::pairs::tests::parse;
    use crate::flags::bulk::PairFormat;

    #[test_case("a,1\nb,\"2,5\"\n"; "clean")]
    #[test_case("\u{feff}Key,Value\r\na,1\r\n\r\nb,\"2,5\"\r\n,\r\n"; "as saved on Windows")]
    #[test_case("a;1\nb;2,5"; "semicolons")]
    #[test_case("sep=;\na;1\nb;2,5"; "named separator")]
    #[test_case("\nvalue\tkey\t\n1\ta\t\n2,5\tb\t\n"; "tabs and other columns")]
    #[test_case("a,1\rb,\"2,5\"\r"; "carriage returns")]
    fn saved_forms_give_the_same_pairs(text: &str) {
        assert_eq!(parse(PairFormat::Csv, text.as_bytes()), "a=1|b=2,5");
    }

    #[test_case(b"a,1\n\n\nb,2,5\n", "line 4: column 3"; "third column")]
    #[test_case(b"a,1\r\n\r\nb\r\nc,3\r\n", "line 3: expected a key and a value"; "no value")]
    #[test_case(b"a,\"1\n1\"\nb,\"2\nc,3\n", "line 3: a quote is not closed"; "open quote")]
    #[test_case(b"a,1\nb,\xe4", "line 2: the text is not UTF-8"; "another encoding")]
    #[test_case(b"\xff\xfea\0", "line 1: the file is UTF-16"; "wide characters")]
    #[test_case(b"a;1,5\n", "line 1: both ',' and ';'"; "two separators")]
    #[test_case(b"Report,\n\nkey,value\na,1\n", "line 3: the header must be"; "title")]
    fn error_names_its_line(text: &[u8], expected: &str) {
        let error = parse(PairFormat::Csv, text);
        assert!(error.starts_with(expected), "{error}");
    }

    #[test_case(b"name", b"plain text", "name,plain text,")]
    #[test_case(b"007", b"=1+1", "'007,'=1+1,quoted")]
    #[test_case(b"MARCH1", b"a;=1", "'MARCH1,\"a;=1\",quoted")]
    #[test_case(b"k", b"\x12\xe3", "0x6b,0x12e3,hex")]
    fn exported_text_stays_text(key: &[u8], value: &[u8], expected: &str) {
        assert_eq!(super::line(key, value), expected);
    }
}
