//! The expressions by which an operator sorts or groups, and their values as one key of bytes.

use sql_expr::{EvalContext, Expr, Values, all_rows};
use sql_types::{Collation, Context, FieldType, Result, sort_word, write_sort_key};
use tipb::ByItem;

use super::build_all;
use crate::batch::Batch;

/// The work of building a key, beside that for its strings.
const KEY_WORK: usize = 32;
/// A sort key usually takes up to this many times the bytes of its string, with its copy.
const KEY_EXPANSION: usize = 5;

#[derive(Clone, Copy)]
struct Order {
    collation: Collation,
    descends: bool,
}

pub(super) struct Keys {
    pub(super) exprs: Vec<Expr>,
    /// One for each expression.
    orders: Vec<Order>,
}

/// The values of [`Keys`] for one batch.
pub(super) struct KeyValues<'a> {
    pub(super) values: Vec<Values<'a>>,
    orders: &'a [Order],
    /// The last key.
    key: Vec<u8>,
}

impl Keys {
    pub(super) fn new<'a>(
        cx: &mut Context,
        messages: impl IntoIterator<Item = &'a tipb::Expr>,
        schema: &[FieldType],
    ) -> Result<Keys> {
        let exprs = build_all(cx, messages, schema)?;
        let ascending = |expr: &Expr| Order {
            collation: expr.field_type.collation,
            descends: false,
        };

        Ok(Keys {
            orders: exprs.iter().map(ascending).collect(),
            exprs,
        })
    }

    pub(super) fn of_items(
        cx: &mut Context,
        items: &[ByItem],
        schema: &[FieldType],
    ) -> Result<Keys> {
        let mut keys = Keys::new(cx, items.iter().map(ByItem::get_expr), schema)?;

        for (order, item) in keys.orders.iter_mut().zip(items) {
            order.descends = item.get_desc();
        }
        Ok(keys)
    }

    /// Also charges the meter for the keys, which it cannot interrupt later.
    pub(super) fn eval<'a>(
        &'a mut self,
        cx: &mut EvalContext,
        batch: &'a Batch,
    ) -> Result<KeyValues<'a>> {
        let mut all_values = Vec::with_capacity(self.exprs.len());

        for expr in &mut self.exprs {
            let values = expr.eval(cx, &batch.columns, all_rows(batch.rows))?;
            cx.meter.work(batch.rows * KEY_WORK)?;

            // Any row may become a group or an entry, which keeps its key.
            let bytes = selected_bytes(&values);
            cx.meter.work(bytes)?;
            cx.meter.reserve(bytes.saturating_mul(KEY_EXPANSION))?;
            all_values.push(values);
        }

        Ok(KeyValues {
            values: all_values,
            orders: &self.orders,
            key: Vec::new(),
        })
    }
}

/// Returns the size of the strings, documents or vectors of all rows. A constant counts for each
/// row.
pub(super) fn selected_bytes(values: &Values<'_>) -> usize {
    if values.column.byte_count() == 0 {
        return 0;
    }

    values
        .indexes()
        .map(|row| values.column.bytes(row).len())
        .sum()
}

impl KeyValues<'_> {
    #[inline]
    pub(super) fn key(&mut self, row: usize) -> Result<&[u8]> {
        self.key.clear();

        for (values, order) in self.values.iter().zip(self.orders) {
            let start = self.key.len();
            let value_row = values.rows[row].into();
            write_sort_key(&values.column, value_row, order.collation, &mut self.key)?;

            if order.descends {
                self.key[start..].iter_mut().for_each(|byte| *byte = !*byte);
            }
        }
        Ok(&self.key)
    }

    /// Returns a number with the order of the first expression, if that is an integer, a time or a
    /// duration. It costs much less than a key.
    #[inline]
    pub(super) fn first_word(&self, row: usize) -> Option<i128> {
        let values = self.values.first()?;
        let word = sort_word(&values.column, values.rows[row].into())?;

        Some(if self.orders[0].descends { !word } else { word })
    }

    /// Stores the key of a row in `last`, and returns whether that has changed it.
    #[inline]
    pub(super) fn starts_run(&mut self, row: usize, last: &mut Vec<u8>) -> Result<bool> {
        if self.values.is_empty() {
            return Ok(false);
        }

        let is_new = self.key(row)? != *last;
        std::mem::swap(&mut self.key, last);
        Ok(is_new)
    }
}
