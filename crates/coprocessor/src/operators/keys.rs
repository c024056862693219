//! The expressions by which an operator sorts or groups, and their values as one key of bytes.

use sql_expr::{Expr, Values, all_rows};
use sql_types::{Collation, Context, FieldType, Result};
use tipb::ByItem;

use super::build_all;
use crate::batch::Batch;

pub(super) struct Keys {
    pub(super) exprs: Vec<Expr>,
    /// The collation of each expression, and whether it descends.
    orders: Vec<(Collation, bool)>,
}

/// The values of [`Keys`] for one batch.
pub(super) struct KeyValues<'a> {
    pub(super) values: Vec<Values<'a>>,
    orders: &'a [(Collation, bool)],
    key: Vec<u8>,
}

impl Keys {
    pub(super) fn new<'a>(
        cx: &mut Context,
        messages: impl IntoIterator<Item = &'a tipb::Expr>,
        schema: &[FieldType],
    ) -> Result<Keys> {
        let exprs = build_all(cx, messages, schema)?;
        Ok(Keys {
            orders: exprs
                .iter()
                .map(|it| (it.field_type.collation, false))
                .collect(),
            exprs,
        })
    }

    pub(super) fn of_items(
        cx: &mut Context,
        items: &[ByItem],
        schema: &[FieldType],
    ) -> Result<Keys> {
        let mut keys = Keys::new(cx, items.iter().map(ByItem::get_expr), schema)?;
        keys.orders
            .iter_mut()
            .zip(items)
            .for_each(|(order, item)| order.1 = item.get_desc());
        Ok(keys)
    }

    pub(super) fn eval<'a>(
        &'a mut self,
        cx: &mut Context,
        batch: &'a Batch,
    ) -> Result<KeyValues<'a>> {
        let values = self
            .exprs
            .iter_mut()
            .map(|it| it.eval(cx, &batch.columns, all_rows(batch.rows)));
        Ok(KeyValues {
            values: values.collect::<Result<_>>()?,
            orders: &self.orders,
            key: Vec::new(),
        })
    }
}

impl KeyValues<'_> {
    #[inline]
    pub(super) fn key(&mut self, row: usize) -> Result<&[u8]> {
        self.key.clear();
        for (values, (collation, descends)) in self.values.iter().zip(self.orders) {
            let start = self.key.len();
            values.get(row).write_key(*collation, &mut self.key)?;
            if *descends {
                self.key[start..].iter_mut().for_each(|it| *it = !*it);
            }
        }
        Ok(&self.key)
    }

    /// Stores the key of a row in `last`, and returns whether that has changed it.
    pub(super) fn starts_run(&mut self, row: usize, last: &mut Vec<u8>) -> Result<bool> {
        let is_new = self.key(row)? != *last;
        std::mem::swap(&mut self.key, last);
        Ok(is_new)
    }
}
