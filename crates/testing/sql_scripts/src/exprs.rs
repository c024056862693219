//! Expressions, such as `PlusInt(a, 1): bigint`.

use std::collections::BTreeSet;

use codec::number::{decode_i64, decode_u64, encode_i64};
use protobuf::{Message as _, ProtobufEnum};
use tipb::{Expr, ExprType, ScalarFuncSig};

use crate::tokens::{Literal, Tokens, quote};
use crate::types::{print_type, read_type, type_named};

/// The name and the type of each column that an expression can read.
pub(crate) type Schema = Vec<(String, tipb::FieldType)>;

fn variant_named<T: ProtobufEnum + std::fmt::Debug>(name: &str) -> Option<T> {
    let mut variants = T::values().iter().copied();

    variants.find(|variant| format!("{variant:?}") == name)
}

fn node(kind: ExprType, field_type: tipb::FieldType, value: Vec<u8>) -> Expr {
    let mut expr = Expr::default();
    expr.set_tp(kind);
    expr.set_field_type(field_type);
    expr.set_val(value.into());
    expr
}

fn comparable(integer: i64) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_i64(&mut bytes, integer);
    bytes
}

fn read_constant(tokens: &mut Tokens<'_>) -> Expr {
    let (kind, type_name, value) = match tokens.literal() {
        Literal::Null => (ExprType::Null, "bigint", Vec::new()),
        Literal::Number(digits) => (
            ExprType::Int64,
            "bigint",
            comparable(digits.parse().unwrap()),
        ),
        Literal::Text(text) => (ExprType::String, "varchar", text.into()),
        Literal::Bytes(bytes) => (ExprType::String, "varbinary", bytes),
    };

    node(kind, type_named(type_name), value)
}

pub(crate) fn read_expr(tokens: &mut Tokens<'_>, schema: &Schema) -> Expr {
    if !tokens.is_at_name() {
        return read_constant(tokens);
    }

    let name = tokens.word();
    if !tokens.take("(") {
        let offset = schema.iter().position(|(column, _)| column == name);
        let offset = offset.unwrap_or_else(|| panic!("there is no column {name}"));
        let field_type = schema[offset].1.clone();
        return node(ExprType::ColumnRef, field_type, comparable(offset as i64));
    }

    let mut children = Vec::new();
    if !tokens.take(")") {
        children = tokens.list(|tokens| read_expr(tokens, schema).write_to_bytes().unwrap().into());
        tokens.expect(")");
    }
    tokens.expect(":");

    let mut call = node(ExprType::ScalarFunc, read_type(tokens), Vec::new());
    call.children = children;
    match (variant_named(name), variant_named(name)) {
        (Some(signature), _) => call.set_sig(signature),
        (None, Some(aggregate)) => call.set_tp(aggregate),
        (None, None) => panic!("{name} is neither a signature nor an aggregate"),
    }
    call
}

fn children_of(expr: &Expr) -> impl Iterator<Item = Expr> {
    expr.children
        .iter()
        .map(|child| tipb::parse(child).unwrap())
}

/// Writes an expression that TiDB has sent. `columns` has the name of each offset.
pub fn print_expr(expr: &Expr, columns: &[String]) -> String {
    let integer = || decode_i64(&mut expr.get_val()).unwrap();

    match expr.get_tp() {
        ExprType::ColumnRef => columns[integer() as usize].clone(),
        ExprType::Null => "null".to_owned(),
        ExprType::Int64 => integer().to_string(),
        ExprType::Uint64 => decode_u64(&mut expr.get_val()).unwrap().to_string(),
        ExprType::String => quote(expr.get_val()),
        ExprType::ScalarFunc => {
            let arguments = children_of(expr).map(|child| print_expr(&child, columns));
            let arguments = Vec::from_iter(arguments).join(", ");
            let result = print_type(expr.get_field_type());
            format!("{:?}({arguments}): {result}", expr.get_sig())
        }
        other => panic!("the notation has no constant {other:?}; use a column"),
    }
}

/// Returns the names of the signatures in an expression.
pub fn signatures_of(expr: &Expr) -> BTreeSet<String> {
    let mut names = BTreeSet::from_iter(children_of(expr).flat_map(|child| signatures_of(&child)));

    if expr.get_sig() != ScalarFuncSig::Unspecified {
        names.insert(format!("{:?}", expr.get_sig()));
    }
    names
}
