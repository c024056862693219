//! Where the key and the value are in a row, and whether the first row is a header.

use std::borrow::Cow;

use anyhow::{Context as _, bail, ensure};

use super::rows::Row;
use crate::commands::bulk::pairs::UTF8_BOM;
use crate::flags::bulk::{ColumnArg, TableArgs};

/// The last words of usual column names, as in `id` or `User Name`.
const COLUMN_WORDS: [&str; 24] = [
    "address",
    "amount",
    "code",
    "content",
    "count",
    "data",
    "date",
    "description",
    "email",
    "hex",
    "id",
    "json",
    "k",
    "key",
    "keys",
    "label",
    "name",
    "payload",
    "price",
    "text",
    "v",
    "val",
    "value",
    "values",
];
/// So many numbers below a word make that word look like the name of their column.
const NUMBERS_MIN: usize = 3;

/// A decoded key or value.
type Field<'a> = Cow<'a, [u8]>;

/// The column of the keys or of the values.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Column {
    pub(super) index: usize,
    /// Its name is `key_hex` or `value_hex`.
    is_hex: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Columns {
    pub(super) key: Column,
    pub(super) value: Column,
    encoding: Option<usize>,
    /// Other fields before this index are ignored. Those from it on must be empty.
    pub(super) ignored_before: usize,
    /// The first row, if it is a header.
    pub(super) header: Option<Row>,
}

fn is_named(field: &[u8], name: &[u8]) -> bool {
    let field = field.strip_prefix(UTF8_BOM).unwrap_or(field);

    field.trim_ascii().eq_ignore_ascii_case(name.trim_ascii())
}

fn position_of(row: &Row, name: &str) -> Option<usize> {
    row.fields()
        .position(|field| is_named(field, name.as_bytes()))
}

/// Returns whether a row names both columns, by the names in the flags or by the standard ones.
pub(super) fn names_both_columns(row: &Row, args: &TableArgs) -> bool {
    let has = |name: &str| position_of(row, name).is_some();
    let names = |arg: &Option<ColumnArg>, standard: [&str; 2]| match arg {
        Some(ColumnArg::Name(name)) => has(name),
        _ => standard.into_iter().any(has),
    };

    names(&args.key_column, ["key", "key_hex"]) && names(&args.value_column, ["value", "value_hex"])
}

/// Returns whether `first` may be a header with other names, or a title.
fn resembles_header(first: &Row, rest: &[Row]) -> bool {
    let is_column_name = |field: &[u8]| {
        let name = String::from_utf8_lossy(field).trim().to_lowercase();
        let last_word = name.rsplit(['_', '-', ' ']).next().unwrap_or_default();
        COLUMN_WORDS.contains(&last_word)
    };
    let has_only_names = first.fields().take(first.width()).all(is_column_name);
    let has_standard_name = ["key", "value"]
        .iter()
        .any(|name| position_of(first, name).is_some());

    let is_number = |field: &[u8]| {
        let is_numeric = |byte: &u8| byte.is_ascii_digit() || b"+-.,".contains(byte);
        !field.is_empty() && field.iter().all(is_numeric)
    };
    let heads_numbers = |(index, field): (usize, &[u8])| {
        field.first().is_some_and(u8::is_ascii_alphabetic)
            && rest.len() >= NUMBERS_MIN
            && rest.iter().all(|row| row.get(index).is_some_and(is_number))
    };

    // A spreadsheet saves a title as a row whose other fields are empty.
    let is_title = first.width() == 1
        && first.field_count() > 1
        && !rest.is_empty()
        && rest.iter().all(|row| row.width() > 1);

    (has_only_names && first.width() > 1)
        || is_title
        || has_standard_name
        || first.fields().enumerate().any(heads_numbers)
}

/// Returns the fields of a row for a message.
fn quoted(row: &Row) -> String {
    const CHARS_MAX: usize = 40;
    let quote = |field: &[u8]| {
        let text = String::from_iter(String::from_utf8_lossy(field).chars().take(CHARS_MAX));
        format!("{text:?}")
    };

    Vec::from_iter(row.fields().take(row.width()).map(quote)).join(", ")
}

fn has_header(first: &Row, rest: &[Row], args: &TableArgs) -> anyhow::Result<bool> {
    let is_name = |arg: &Option<ColumnArg>| matches!(arg, Some(ColumnArg::Name(_)));
    let has_name_flag = is_name(&args.key_column) || is_name(&args.value_column);

    if args.no_header {
        ensure!(
            !has_name_flag,
            "with --no-header, name the columns by their numbers"
        );
        return Ok(false);
    }
    if args.header || has_name_flag || names_both_columns(first, args) {
        return Ok(true);
    }

    // The rows above a header get their own error.
    let has_later_header = rest.iter().any(|row| names_both_columns(row, args));
    ensure!(
        has_later_header || !resembles_header(first, rest),
        "{} may be a header; pass --header to skip it, or --no-header to import it",
        quoted(first)
    );
    Ok(false)
}

/// Returns the index of the column that a flag selects, or else of that with the standard name.
fn find(
    header: Option<&Row>,
    arg: Option<&ColumnArg>,
    standard: &str,
) -> anyhow::Result<Option<usize>> {
    match (arg, header) {
        (Some(ColumnArg::Number(number)), _) => Ok(Some(number.get() - 1)),
        (_, None) => Ok(None),
        (None, Some(header)) => {
            let hex_name = format!("{standard}_hex");
            Ok(position_of(header, standard).or(position_of(header, &hex_name)))
        }
        (Some(ColumnArg::Name(name)), Some(header)) => {
            let matches = header
                .fields()
                .filter(|field| is_named(field, name.as_bytes()));
            ensure!(
                matches.count() == 1,
                "the header must have one column {name:?}, but has {}",
                quoted(header)
            );
            Ok(position_of(header, name))
        }
    }
}

impl Columns {
    /// Finds the columns from the flags, the first row and a sample of the rows after it.
    pub(super) fn of(first: &Row, rest: &[Row], args: &TableArgs) -> anyhow::Result<Columns> {
        let header = has_header(first, rest, args)?.then_some(first);
        let key = find(header, args.key_column.as_ref(), "key")?;
        let value = find(header, args.value_column.as_ref(), "value")?;

        let has_column_flag = args.selects_columns();
        let other_of_two = |index: usize| usize::from(index == 0);
        let (key, value) = match (key, value) {
            (Some(key), Some(value)) => (key, value),
            _ if first.width() > 2 && (header.is_some() || has_column_flag) => bail!(
                "pass --key-column and --value-column to choose among {}",
                quoted(first)
            ),
            (Some(key), None) => (key, other_of_two(key)),
            (None, Some(value)) => (other_of_two(value), value),
            (None, None) => (0, 1),
        };
        ensure!(key != value, "the key and the value are the same column");

        let column = |index: usize, hex_name: &[u8]| {
            let name = header.and_then(|header| header.get(index));
            Column {
                index,
                is_hex: name.is_some_and(|name| is_named(name, hex_name)),
            }
        };
        let encoding = header.and_then(|header| position_of(header, "encoding"));

        Ok(Columns {
            key: column(key, b"key_hex"),
            value: column(value, b"value_hex"),
            encoding: encoding.filter(|index| ![key, value].contains(index)),
            ignored_before: if has_column_flag {
                first.field_count()
            } else {
                0
            },
            header: header.cloned(),
        })
    }

    pub(super) fn is_used(&self, index: usize) -> bool {
        index == self.key.index || index == self.value.index || Some(index) == self.encoding
    }

    /// Returns whether a row repeats the header, as where two files were joined.
    pub(super) fn repeats_header(&self, row: &Row) -> bool {
        self.header.as_ref().is_some_and(|header| {
            let mut names = header.fields().zip(row.fields());
            names.all(|(name, field)| is_named(field, name)) && header.width() == row.width()
        })
    }

    pub(super) fn pair<'a>(&self, row: &'a Row) -> anyhow::Result<(Field<'a>, Field<'a>)> {
        for (index, field) in row.fields().enumerate().skip(self.ignored_before) {
            ensure!(
                field.is_empty() || self.is_used(index),
                "column {} is neither key nor value; put a field that contains the separator in \
                 quotes, or pass --key-column and --value-column",
                index + 1
            );
        }

        let encoding = self.encoding.and_then(|index| row.get(index));
        let encoding = encoding.unwrap_or_default().trim_ascii();

        Ok((
            self.key.decode(row, encoding)?,
            self.value.decode(row, encoding)?,
        ))
    }
}

impl Column {
    fn decode<'a>(self, row: &'a Row, encoding: &[u8]) -> anyhow::Result<Field<'a>> {
        let field = row.get(self.index).context("expected a key and a value")?;
        let text = std::str::from_utf8(field).ok();
        let text = text.context("the text is not UTF-8; save the file as UTF-8")?;

        let encoding = if self.is_hex { b"hex" } else { encoding };
        match encoding {
            b"" => Ok(field.into()),
            b"quoted" => Ok(text.strip_prefix('\'').unwrap_or(text).as_bytes().into()),
            b"hex" => {
                let digits = text.strip_prefix("0x").unwrap_or(text);
                let bytes = hex::decode(digits).context("a field is not hexadecimal")?;
                Ok(bytes.into())
            }
            _ => bail!("the encoding must be empty, quoted or hex"),
        }
    }
}
