//! Files of key-value pairs: their format, and what both formats have in common.

use std::io::{BufRead, Write};

use anyhow::{Context as _, bail, ensure};

use super::{csv, jsonl};
use crate::flags::bulk::{PairFormat, PairsArgs};

/// The default limit of the stores.
const KEY_BYTES_MAX: usize = 8 << 10;
const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

pub(super) type Pair = (Vec<u8>, Vec<u8>);

/// Receives the pairs of a file in its order.
pub(super) type Take<'a> = dyn FnMut(Pair) -> anyhow::Result<()> + 'a;

pub(super) fn format_of(args: &PairsArgs) -> anyhow::Result<PairFormat> {
    let extension = args
        .file
        .extension()
        .unwrap_or_default()
        .to_string_lossy()
        .to_lowercase();
    let by_name = match &extension[..] {
        "jsonl" | "ndjson" | "json" => Some(PairFormat::Jsonl),
        "csv" | "tsv" => Some(PairFormat::Csv),
        _ => None,
    };
    let format = args.format.or(by_name);
    format.context("the file name does not tell the format: pass --format jsonl or --format csv")
}

/// Reads a file. An error in it has the number of its line.
pub(super) fn read(
    format: PairFormat,
    mut input: impl BufRead,
    take: &mut Take<'_>,
) -> anyhow::Result<()> {
    let start = input.fill_buf()?;
    if start.starts_with(UTF8_BOM) {
        input.consume(UTF8_BOM.len());
    } else if start.starts_with(b"\xff\xfe")
        || start.starts_with(b"\xfe\xff")
        || start.iter().take(2).any(|it| *it == 0)
    {
        bail!("line 1: the file is UTF-16; save it as UTF-8");
    }
    let mut take = |(key, value): Pair| {
        ensure!(!key.is_empty(), "the key is empty");
        ensure!(
            key.len() <= KEY_BYTES_MAX,
            "the key has more than {KEY_BYTES_MAX} bytes"
        );
        take((key, value))
    };
    match format {
        PairFormat::Jsonl => jsonl::read(input, &mut take),
        PairFormat::Csv => csv::read(input, &mut take),
    }
}

pub(super) fn write_header(format: PairFormat, output: &mut dyn Write) -> std::io::Result<()> {
    match format {
        PairFormat::Jsonl => Ok(()),
        // Without the BOM, spreadsheets guess the encoding.
        PairFormat::Csv => output.write_all(&[UTF8_BOM, csv::HEADER.as_bytes()].concat()),
    }
}

pub(super) fn write(
    format: PairFormat,
    output: &mut dyn Write,
    key: &[u8],
    value: &[u8],
) -> std::io::Result<()> {
    let line = match format {
        PairFormat::Jsonl => jsonl::line(key, value),
        PairFormat::Csv => csv::line(key, value),
    };
    writeln!(output, "{line}")
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the pairs as `key=value|...`, or the error.
    pub(in crate::bulk) fn parse(format: PairFormat, text: &[u8]) -> String {
        let mut pairs = Vec::new();
        let mut take = |(key, value): Pair| {
            pairs.push(format!(
                "{}={}",
                String::from_utf8_lossy(&key),
                String::from_utf8_lossy(&value)
            ));
            Ok(())
        };
        match read(format, text, &mut take) {
            Ok(()) => pairs.join("|"),
            Err(error) => format!("{error:#}"),
        }
    }

    proptest! {
        #[test]
        fn any_exported_pairs_are_imported_unchanged(pairs in prop::collection::vec(
            (prop::string::bytes_regex("(?s-u:.{1,4})|[a=';,\"\r\n ä0x]{1,6}|key").unwrap(),
             prop::string::bytes_regex("(?s-u:.{0,4})|[a=';,\"\r\n ä0x]{0,6}|value").unwrap()), 0..5))
        {
            for format in [PairFormat::Jsonl, PairFormat::Csv] {
                let (mut file, mut found) = (Vec::new(), Vec::new());
                write_header(format, &mut file).unwrap();
                pairs.iter().for_each(|(key, value)| write(format, &mut file, key, value).unwrap());
                read(format, &file[..], &mut |pair| { found.push(pair); Ok(()) }).unwrap();
                prop_assert_eq!(&found, &pairs);
            }
        }
    }
}
