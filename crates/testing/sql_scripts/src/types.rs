//! Field types, written nearly as SQL declares them.

use std::fmt::Write as _;

use sql_types::field_type::{flag, tp};
use sql_types::{EvalType, FieldType};

use crate::tokens::Tokens;

const BLOB: u8 = 252;
const UNSPECIFIED_SIZE: i32 = -1;
const DEFAULT_COLLATION: &str = "utf8mb4_bin";
const BINARY_COLLATION: &str = "binary";

const TYPES: &[(&str, u8)] = &[
    ("tinyint", tp::TINY),
    ("smallint", tp::SHORT),
    ("int", tp::LONG),
    ("bigint", tp::LONGLONG),
    ("bool", tp::LONGLONG),
    ("year", tp::YEAR),
    ("bit", tp::BIT),
    ("enum", tp::ENUM),
    ("set", tp::SET),
    ("float", tp::FLOAT),
    ("double", tp::DOUBLE),
    ("decimal", tp::DECIMAL),
    ("date", tp::DATE),
    ("datetime", tp::DATETIME),
    ("timestamp", tp::TIMESTAMP),
    ("time", tp::DURATION),
    ("json", tp::JSON),
    ("vector", tp::VECTOR),
    ("char", tp::STRING),
    ("binary", tp::STRING),
    ("varchar", tp::VARCHAR),
    ("varbinary", tp::VARCHAR),
    ("text", BLOB),
    ("blob", BLOB),
];

/// Each type of text, and the type with the same code that has the binary collation.
const BINARY_TYPES: &[(&str, &str)] = &[
    ("char", "binary"),
    ("varchar", "varbinary"),
    ("text", "blob"),
];

const COLLATIONS: &[(&str, i32)] = &[
    ("gbk_chinese_ci", 28),
    ("utf8_general_ci", 33),
    ("utf8mb4_general_ci", 45),
    ("utf8mb4_bin", 46),
    ("latin1_bin", 47),
    ("binary", 63),
    ("ascii_bin", 65),
    ("utf8_bin", 83),
    ("gbk_bin", 87),
    ("utf8mb4_unicode_ci", 224),
    ("utf8mb4_0900_ai_ci", 255),
    ("utf8mb4_0900_bin", 309),
];

fn number_of<T: Copy>(table: &[(&str, T)], name: &str) -> T {
    let entry = table.iter().find(|(known, _)| *known == name);

    entry.unwrap_or_else(|| panic!("{name} is unknown")).1
}

fn name_of<T: PartialEq + std::fmt::Debug>(table: &[(&'static str, T)], number: T) -> &'static str {
    let entry = table.iter().find(|(_, known)| *known == number);

    entry.unwrap_or_else(|| panic!("{number:?} has no name")).0
}

fn has_collation(type_name: &str) -> bool {
    matches!(type_name, "char" | "varchar" | "text" | "enum" | "set")
}

fn has_fsp(type_name: &str) -> bool {
    matches!(type_name, "datetime" | "timestamp" | "time")
}

pub(crate) fn type_named(name: &str) -> tipb::FieldType {
    Tokens::read_all(name, read_type)
}

pub(crate) fn read_type(tokens: &mut Tokens<'_>) -> tipb::FieldType {
    let name = tokens.word();
    let mut field_type = tipb::FieldType::default();
    field_type.set_tp(number_of(TYPES, name).into());
    field_type.set_flen(UNSPECIFIED_SIZE);
    field_type.set_decimal(UNSPECIFIED_SIZE);

    if tokens.take("(") {
        match name {
            "enum" | "set" => field_type.elems = tokens.list(Tokens::quoted).into(),
            _ if has_fsp(name) => field_type.set_decimal(tokens.number() as i32),
            _ => field_type.set_flen(tokens.number() as i32),
        }
        if tokens.take(",") {
            field_type.set_decimal(tokens.number() as i32);
        }
        tokens.expect(")");
    } else if has_fsp(name) {
        field_type.set_decimal(0);
    }

    let flags = [
        (name == "bool", flag::BOOLEAN),
        (tokens.take("unsigned"), flag::UNSIGNED),
        (matches!(name, "year" | "bit"), flag::UNSIGNED),
        (tokens.take("parsed"), flag::PARSE_TO_JSON),
    ];
    for (_, flag) in flags.into_iter().filter(|(is_set, _)| *is_set) {
        field_type.set_flag(field_type.get_flag() | flag);
    }

    if tokens.take("charset") {
        field_type.set_charset(tokens.word().to_owned());
    }
    let collation = match tokens.take("collate") {
        true => tokens.word(),
        false if has_collation(name) => DEFAULT_COLLATION,
        false => BINARY_COLLATION,
    };
    // The sign tells the store that TiDB runs with its new collation framework.
    field_type.set_collate(-number_of(COLLATIONS, collation));
    field_type
}

/// Leaves out what no function reads, such as the display width of an integer.
pub(crate) fn print_type(message: &tipb::FieldType) -> String {
    let field_type = FieldType::of(message).unwrap();
    let collation = name_of(COLLATIONS, message.get_collate().abs());

    let mut name = match field_type.tp {
        _ if field_type.has(flag::BOOLEAN) => "bool",
        tp::VAR_STRING => "varchar",
        tp::TINY_BLOB..=BLOB => "text",
        code => name_of(TYPES, code),
    };
    if has_collation(name) && collation == BINARY_COLLATION {
        name = number_of(BINARY_TYPES, name);
    }

    let mut text = name.to_owned();
    match (field_type.eval_type, field_type.length, field_type.scale) {
        (EvalType::Decimal, Some(precision), Some(scale)) => write!(text, "({precision},{scale})"),
        (EvalType::String | EvalType::Vector, Some(length), _) => write!(text, "({length})"),
        (EvalType::Time | EvalType::Duration, _, Some(fsp @ 1..)) => write!(text, "({fsp})"),
        _ => Ok(()),
    }
    .unwrap();

    if field_type.has(flag::UNSIGNED) {
        text += " unsigned";
    }
    if field_type.has(flag::PARSE_TO_JSON) {
        text += " parsed";
    }

    // A function's collation is that of its arguments, and may belong to another character set.
    if field_type.eval_type == EvalType::String
        && field_type.charset != field_type.collation.charset
    {
        write!(text, " charset {}", message.get_charset()).unwrap();
    }

    let implied = match has_collation(name) {
        true => DEFAULT_COLLATION,
        false => BINARY_COLLATION,
    };
    if collation != implied && field_type.eval_type != EvalType::Json {
        write!(text, " collate {collation}").unwrap();
    }
    text
}
