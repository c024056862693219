//! Files of key-value pairs: their format, and what all formats have in common.

use std::io::{BufRead, Write};
use std::ops::Range;

use anyhow::{Context as _, bail, ensure};
use bulk::Visit;

use super::csv::{self, Layout};
use super::jsonl;
use super::size_limit::SizeLimit;
use crate::flags::bulk::{PairFormat, PairsArgs, TableArgs};

pub(super) const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";
const NEEDS_A_TABLE: &str = "the flags for separators, headers, columns and quotes need CSV or TSV";

/// Receives the pairs of a file in its order: where each is in the file, its key and its value.
pub(super) type Take<'a> = dyn FnMut(Range<u64>, &[u8], &[u8]) -> anyhow::Result<()> + 'a;

/// The format of a file, as its name and the flags tell it.
#[derive(Clone, Copy)]
pub(super) enum Format {
    Jsonl,
    /// CSV or TSV. Without a separator, an import detects one and an export writes commas.
    Table {
        separator: Option<u8>,
    },
}

pub(super) fn format_of(args: &PairsArgs) -> anyhow::Result<Format> {
    let extension = args.file.extension().unwrap_or_default();
    let by_name = match extension.to_string_lossy().to_lowercase().as_str() {
        "jsonl" | "ndjson" | "json" => Some(PairFormat::Jsonl),
        "csv" => Some(PairFormat::Csv),
        "tsv" => Some(PairFormat::Tsv),
        _ => None,
    };
    let format = args.format.or(by_name);
    let format = format
        .context("the file name does not tell the format: pass --format jsonl, csv or tsv")?;

    let separator = match format {
        PairFormat::Jsonl => {
            ensure!(args.separator.is_none(), NEEDS_A_TABLE);
            return Ok(Format::Jsonl);
        }
        PairFormat::Csv => args.separator,
        PairFormat::Tsv => args.separator.or(Some(b'\t')),
    };
    Ok(Format::Table { separator })
}

/// Reads a file, and returns its layout if it is a table. An error has the number of its line.
pub(super) fn read(
    format: Format,
    table: &TableArgs,
    limit: SizeLimit,
    mut input: impl BufRead,
    take: &mut Take<'_>,
) -> anyhow::Result<Option<Layout>> {
    let start = input.fill_buf()?;
    let has_utf16_bom = start.starts_with(b"\xff\xfe") || start.starts_with(b"\xfe\xff");
    let mut position = 0;
    if start.starts_with(UTF8_BOM) {
        input.consume(UTF8_BOM.len());
        position = UTF8_BOM.len() as u64;
    } else if has_utf16_bom || start.iter().take(2).any(|byte| *byte == 0) {
        bail!("line 1: the file is UTF-16; save it as UTF-8");
    }

    let mut take = |bytes, key: &[u8], value: &[u8]| {
        limit.check_pair(key, value)?;
        take(bytes, key, value)
    };

    match format {
        Format::Jsonl => {
            ensure!(*table == TableArgs::default(), NEEDS_A_TABLE);
            jsonl::read(input, position, limit, &mut take).map(|()| None)
        }
        Format::Table { separator } => {
            csv::read(input, position, separator, table, limit, &mut take)
        }
    }
}

/// Reads some of the pairs that [`read`] has found, until `visit` breaks. `input` has only their
/// bytes, and `layout` is what that call has returned.
pub(super) fn read_again(
    layout: Option<&Layout>,
    input: impl BufRead,
    visit: &mut Visit<'_>,
) -> anyhow::Result<()> {
    match layout {
        Some(layout) => layout.read_again(input, visit),
        None => jsonl::read_again(input, visit),
    }
}

fn written_separator(separator: Option<u8>) -> char {
    separator.map_or(',', char::from)
}

pub(super) fn write_header(format: Format, output: &mut dyn Write) -> std::io::Result<()> {
    let Format::Table { separator } = format else {
        return Ok(());
    };

    // Without the BOM, spreadsheets guess the encoding.
    output.write_all(UTF8_BOM)?;
    writeln!(output, "{}", csv::header(written_separator(separator)))
}

pub(super) fn write(
    format: Format,
    output: &mut dyn Write,
    key: &[u8],
    value: &[u8],
) -> std::io::Result<()> {
    let line = match format {
        Format::Jsonl => jsonl::line(key, value),
        Format::Table { separator } => csv::line(key, value, written_separator(separator)),
    };
    writeln!(output, "{line}")
}

#[cfg(test)]
pub(super) mod tests {
    use std::io::{self, BufReader, Read as _};
    use std::ops::ControlFlow;

    use clap::Parser;
    use proptest::prelude::*;
    use test_case::test_case;

    use super::*;
    use crate::flags::bulk::ImportArgs;

    type Pair = (Vec<u8>, Vec<u8>);

    #[derive(Parser)]
    struct Import {
        #[command(flatten)]
        args: ImportArgs,
    }

    fn args_of(arguments: &str) -> ImportArgs {
        Import::parse_from(["import"].into_iter().chain(arguments.split(' '))).args
    }

    /// Reads `text` as `import` does with these arguments. Asserts that the second pass finds the
    /// same pairs, wherever it starts.
    pub(in crate::commands::bulk) fn import(
        arguments: &str,
        text: &[u8],
    ) -> anyhow::Result<(Vec<Pair>, Option<Layout>)> {
        let args = args_of(arguments);
        let mut pairs = Vec::new();
        let mut places = Vec::new();
        let mut take = |bytes, key: &[u8], value: &[u8]| {
            places.push(bytes);
            pairs.push((key.to_vec(), value.to_vec()));
            Ok(())
        };

        let format = format_of(&args.pairs)?;
        let limit = SizeLimit(args.max_value_size);
        let layout = read(format, &args.table, limit, text, &mut take)?;

        for (index, first) in places.iter().enumerate() {
            let last = &places[places.len() - 1];
            let rest = &text[first.start as usize..last.end as usize];

            let mut found = Vec::new();
            let mut visit = |key: &[u8], value: &[u8]| {
                found.push((key.to_vec(), value.to_vec()));
                ControlFlow::Continue(())
            };
            read_again(layout.as_ref(), rest, &mut visit).unwrap();
            assert_eq!(found, pairs[index..]);
        }
        Ok((pairs, layout))
    }

    /// Returns the pairs as `key=value|...`, or the error.
    pub(in crate::commands::bulk) fn parse(arguments: &str, text: &[u8]) -> String {
        let show = |(key, value): &Pair| {
            let key = String::from_utf8_lossy(key);
            format!("{key}={}", String::from_utf8_lossy(value))
        };

        match import(arguments, text) {
            Ok((pairs, _)) => Vec::from_iter(pairs.iter().map(show)).join("|"),
            Err(error) => format!("{error:#}"),
        }
    }

    fn export(arguments: &str, pairs: &[Pair]) -> Vec<u8> {
        let format = format_of(&args_of(arguments).pairs).unwrap();
        let mut file = Vec::new();

        write_header(format, &mut file).unwrap();
        for (key, value) in pairs {
            write(format, &mut file, key, value).unwrap();
        }
        file
    }

    #[test]
    fn exported_tsv_has_tabs() {
        let file = export("a.tsv", &[(b"a".to_vec(), b"b".to_vec())]);

        assert_eq!(file, "\u{feff}key\tvalue\tencoding\na\tb\t\n".as_bytes());
    }

    #[test]
    fn rows_after_the_sample_may_be_split_anywhere_by_the_buffer() {
        let padding = format!("first,{}\r\n", "x".repeat(1 << 20));
        let text = format!("{padding}a,\"1\r\n\"\"2\"\r\nb,3\r\nc\r\n");
        let format = Format::Table { separator: None };

        for capacity in 3..8 {
            let input = BufReader::with_capacity(capacity, text.as_bytes());
            let mut values = Vec::new();
            let table = TableArgs::default();
            let error = read(
                format,
                &table,
                SizeLimit::NONE,
                input,
                &mut |_, _, value| {
                    values.push(value.to_vec());
                    Ok(())
                },
            );

            assert_eq!(values[1..], [&b"1\r\n\"2"[..], b"3"]);
            assert_eq!(error.unwrap_err().to_string(), "line 5");
        }
    }

    #[test_case("a.jsonl", "\n{\"key\":\"a\",\"value\":\"", b'x', "line 2: the line is too long"; "json")]
    #[test_case("a.csv", "a,1\nb,", b'x', "line 2: the row is too long"; "csv")]
    #[test_case("a.tsv", "a\t1\nb\t", b'x', "line 2: the row is too long"; "tsv")]
    #[test_case("a.csv", "a,1\nb,\"", b'\n', "line 2: the row is too long"; "open quote")]
    #[test_case("a.csv", "a,1\n", b',', "line 2: the row is too long"; "commas")]
    fn long_line_is_rejected_before_its_end(name: &str, start: &str, filler: u8, expected: &str) {
        const FILLER_BYTES: u64 = 64 << 20;

        let args = args_of(&format!("{name} --max-value-size 1KiB"));
        let format = format_of(&args.pairs).unwrap();
        let limit = SizeLimit(args.max_value_size);
        let mut rest = io::repeat(filler).take(FILLER_BYTES);

        let input = BufReader::new(start.as_bytes().chain(&mut rest));
        let result = read(format, &args.table, limit, input, &mut |_, _, _| Ok(()));

        let error = format!("{:#}", result.unwrap_err());
        assert!(error.starts_with(expected), "{error}");
        assert!(error.contains("the limit of a value is 1KiB"), "{error}");

        // The layout of a table is detected from its first MiB.
        let read_bytes = FILLER_BYTES - rest.limit();
        assert!(read_bytes < 2 << 20, "{read_bytes} bytes were read");
    }

    #[test]
    fn row_with_too_many_columns_is_rejected() {
        let text = format!("a,1\n{}\n", ",".repeat(100_000));

        let error = parse("a.csv", text.as_bytes());

        assert_eq!(error, "line 2: the row has more than 65536 columns");
    }

    /// JSON escapes the byte 1 as six bytes, and CSV doubles a quote and writes 0xff in hex.
    #[test]
    fn largest_pair_is_imported_however_an_export_escapes_it() {
        const VALUE_BYTES: usize = 16 << 10;

        for name in ["a.jsonl", "a.csv", "a.tsv"] {
            let arguments = format!("{name} --max-value-size {VALUE_BYTES}");

            for byte in [1, b'"', 0xff] {
                let largest = [(vec![byte; 8 << 10], vec![byte; VALUE_BYTES])];
                let (found, _) = import(&arguments, &export(name, &largest)).unwrap();
                assert_eq!(found, largest);

                let too_large = [(b"k".to_vec(), vec![byte; VALUE_BYTES + 1])];
                let error = parse(&arguments, &export(name, &too_large));
                assert!(error.contains("the value is too large"), "{error}");
            }
        }
    }

    proptest! {
        #[test]
        fn any_exported_pairs_are_imported_unchanged(pairs in prop::collection::vec(
            (prop::string::bytes_regex("(?s-u:.{1,4})|[a=':;,\"\t\r\n ä0x]{1,6}|key").unwrap(),
             prop::string::bytes_regex("(?s-u:.{0,4})|[a=':;,\"\t\r\n ä0x]{0,6}|value").unwrap()), 0..5))
        {
            for arguments in ["a.jsonl", "a.csv", "a.tsv", "a.csv --separator :"] {
                let (found, _) = import(arguments, &export(arguments, &pairs)).unwrap();
                prop_assert_eq!(&found, &pairs);
            }
        }

        #[test]
        fn no_text_makes_an_import_panic(text in "[a1\",;\t\r\n ]{0,24}") {
            for arguments in ["a.csv", "a.tsv --header", "a.csv --key-column 3 --no-quotes"] {
                parse(arguments, text.as_bytes());
            }
        }
    }
}
