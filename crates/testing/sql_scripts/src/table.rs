//! The columns that a scan reads, and rows for them.

use codec::number::{encode_i64, encode_var_i64};
use sql_types::datum::{self, Integers};
use sql_types::field_type::flag;
use sql_types::time::Zone;
use sql_types::{FieldType, Value, datum_flag};
use tipb::ColumnInfo;

use crate::exprs::Schema;
use crate::tokens::{Literal, Tokens};
use crate::types::read_type;
use crate::values::value_of;

/// The columns of a scan.
#[derive(Clone, Default)]
pub struct Table {
    pub(crate) schema: Schema,
    pub(crate) columns: Vec<ColumnInfo>,
    /// The columns of a common handle.
    pub(crate) primary_ids: Vec<i64>,
}

fn encode_datum(literal: &Literal, column: &ColumnInfo, out: &mut Vec<u8>) {
    let field_type = FieldType::of_column(column).unwrap();
    let value = value_of(literal, &field_type);

    datum::encode(&value, &field_type, (&Zone::UTC, Integers::Compact), out);
}

impl Table {
    /// Reads definitions such as `id bigint handle, name varchar(20)`. Ids count from 1.
    pub fn parse(definitions: &str) -> Table {
        let mut table = Table::default();

        Tokens::read_all(definitions, |tokens| {
            tokens.list(|tokens| table.read_column(tokens))
        });
        table
    }

    fn read_column(&mut self, tokens: &mut Tokens<'_>) {
        let name = tokens.word().to_owned();
        let field_type = read_type(tokens);

        let mut column = ColumnInfo::default();
        column.set_column_id(self.columns.len() as i64 + 1);
        column.set_tp(field_type.get_tp());
        column.set_flag(field_type.get_flag() as i32);
        column.set_columnLen(field_type.get_flen());
        column.set_decimal(field_type.get_decimal());
        column.set_collation(field_type.get_collate());
        column.elems.clone_from(&field_type.elems);

        let mut is_primary = false;
        while !tokens.peek_word().is_empty() {
            match tokens.word() {
                "handle" => column.set_pk_handle(true),
                "primary" => is_primary = true,
                "not_null" => column.set_flag(column.get_flag() | flag::NOT_NULL as i32),
                "id" => column.set_column_id(tokens.number()),
                "default" => {
                    let mut default = Vec::new();
                    encode_datum(&tokens.literal(), &column, &mut default);
                    column.set_default_val(default);
                }
                other => panic!("a column cannot be {other}"),
            }
        }

        if is_primary {
            self.primary_ids.push(column.get_column_id());
        }
        self.columns.push(column);
        self.schema.push((name, field_type));
    }

    /// Returns the name of each column.
    pub fn names(&self) -> Vec<String> {
        Vec::from_iter(self.schema.iter().map(|(name, _)| name.clone()))
    }

    /// Returns the key of a row with an integer handle.
    pub fn row_key(table_id: i64, handle: i64) -> Vec<u8> {
        let mut key = b"t".to_vec();
        encode_i64(&mut key, table_id);
        key.extend(b"_r");
        encode_i64(&mut key, handle);
        key
    }

    /// Reads a literal for each column.
    pub fn literals(&self, row: &str) -> Vec<Literal> {
        let literals = Tokens::read_all(row, |tokens| tokens.list(Tokens::literal));

        assert_eq!(literals.len(), self.columns.len(), "{row:.200}");
        literals
    }

    /// Encodes a literal for each column in row format 1. Returns the handle, or 0 if no column is
    /// one, and the value of the row.
    pub fn encode_row(&self, row: &str) -> (i64, Vec<u8>) {
        let mut handle = 0;
        let mut value = Vec::new();

        for (literal, column) in self.literals(row).iter().zip(&self.columns) {
            if column.get_pk_handle() {
                let field_type = FieldType::of_column(column).unwrap();
                let Value::Int(integer) = value_of(literal, &field_type) else {
                    panic!("a handle is an integer");
                };
                handle = integer as i64;
            } else {
                value.push(datum_flag::VAR_INT);
                encode_var_i64(&mut value, column.get_column_id());
                encode_datum(literal, column, &mut value);
            }
        }
        (handle, value)
    }
}
