//! Comparisons, IN and FIELD. The collation is that of the function, not of its arguments.

use std::cmp::Ordering;

use hashbrown::HashSet;
use sql_types::json::JsonRef;
use sql_types::{Collation, Decimal, Duration, Result, Time, Value, vector_elements};

use crate::call::Call;
use crate::context::EvalContext;
use crate::params::{NodeState, Rest, Vector};

// An operator is the set of the orders for which it holds.
pub(crate) const LT: u8 = 0b001;
pub(crate) const EQ: u8 = 0b010;
pub(crate) const GT: u8 = 0b100;
pub(crate) const LE: u8 = LT | EQ;
pub(crate) const GE: u8 = GT | EQ;
pub(crate) const NE: u8 = LT | GT;

#[inline(always)]
fn holds(operator: u8, order: Ordering) -> bool {
    let found = match order {
        Ordering::Less => LT,
        Ordering::Equal => EQ,
        Ordering::Greater => GT,
    };

    operator & found != 0
}

/// Integers compare by their true values: -1 is less than every unsigned one.
pub(crate) fn ints<const OPERATOR: u8>(a: i128, b: i128) -> bool {
    holds(OPERATOR, a.cmp(&b))
}

pub(crate) fn reals<const OPERATOR: u8>(a: f64, b: f64) -> bool {
    holds(OPERATOR, a.partial_cmp(&b).unwrap_or(Ordering::Equal))
}

pub(crate) fn decimals<const OPERATOR: u8>(a: &Decimal, b: &Decimal) -> bool {
    holds(OPERATOR, a.cmp(b))
}

pub(crate) fn strings<const OPERATOR: u8>(collation: Collation, a: &[u8], b: &[u8]) -> bool {
    holds(OPERATOR, collation.compare(a, b))
}

pub(crate) fn times<const OPERATOR: u8>(a: Time, b: Time) -> bool {
    holds(OPERATOR, a.order().cmp(&b.order()))
}

pub(crate) fn durations<const OPERATOR: u8>(a: Duration, b: Duration) -> bool {
    holds(OPERATOR, a.cmp(&b))
}

pub(crate) fn documents<const OPERATOR: u8>(a: JsonRef<'_>, b: JsonRef<'_>) -> Result<bool> {
    Ok(holds(OPERATOR, a.compare(b)?))
}

pub(crate) fn vectors<const OPERATOR: u8>(a: Vector<'_>, b: Vector<'_>) -> bool {
    let order = vector_elements(a.0).partial_cmp(vector_elements(b.0));

    holds(OPERATOR, order.unwrap_or(Ordering::Equal))
}

/// `<=>`
pub(crate) fn null_safe_equal(
    collation: Collation,
    a: Option<Value<'_>>,
    b: Option<Value<'_>>,
) -> Result<bool> {
    match (a, b) {
        (Some(a), Some(b)) => Ok(a.compare(&b, collation)?.is_eq()),
        (a, b) => Ok(a.is_none() && b.is_none()),
    }
}

/// Returns the index of the first item that equals `value`.
fn position(
    cx: &mut EvalContext,
    collation: Collation,
    value: &Value<'_>,
    items: &Rest<'_, Value<'static>>,
) -> Result<Option<usize>> {
    for (index, item) in items.iter().enumerate() {
        // A comparison may read the whole value, however short the item is.
        cx.meter.work(value.memory())?;

        if let Some(item) = item
            && value.compare(&item, collation)?.is_eq()
        {
            return Ok(Some(index));
        }
    }
    Ok(None)
}

/// Returns the number of the first item that equals `value`, or else 0, even for NULL.
pub(crate) fn field(
    cx: &mut EvalContext,
    collation: Collation,
    value: Option<Value<'_>>,
    items: Rest<'_, Value<'static>>,
) -> Result<usize> {
    let Some(value) = value else {
        return Ok(0);
    };

    let index = position(cx, collation, &value, &items)?;
    Ok(index.map_or(0, |index| index + 1))
}

/// The constant items of an IN.
pub(crate) struct InList {
    collation: Collation,
    integers: HashSet<i128>,
    /// The keys of all other values.
    keys: HashSet<Vec<u8>>,
}

impl NodeState for InList {
    fn new(call: &mut Call) -> Result<InList> {
        call.arg_type(0)?;
        let mut list = InList {
            collation: call.field_type.collation,
            integers: HashSet::new(),
            keys: HashSet::new(),
        };

        for item in call.args.split_off(1) {
            match item.as_constant() {
                // Numbers in JSON are equal within a tolerance, which no key can express.
                None | Some(Value::Null | Value::Json(_)) => call.args.push(item),
                Some(Value::Int(integer)) => {
                    list.integers.insert(integer);
                }
                Some(value) => {
                    let mut key = Vec::new();
                    value.write_key(list.collation, &mut key)?;
                    list.keys.insert(key);
                }
            }
        }
        Ok(list)
    }
}

impl InList {
    /// IN is NULL if no item equals the value and one is NULL.
    pub(crate) fn contains(
        &mut self,
        cx: &mut EvalContext,
        value: Value<'_>,
        other_items: Rest<'_, Value<'static>>,
    ) -> Result<Option<bool>> {
        if self.has_constant(&value, &mut cx.scratch)?
            || position(cx, self.collation, &value, &other_items)?.is_some()
        {
            return Ok(Some(true));
        }

        let has_null = other_items.iter().any(|item| item.is_none());
        Ok((!has_null).then_some(false))
    }

    fn has_constant(&self, value: &Value<'_>, key: &mut Vec<u8>) -> Result<bool> {
        match value {
            Value::Int(integer) => Ok(self.integers.contains(integer)),
            _ if self.keys.is_empty() => Ok(false),
            _ => {
                key.clear();
                value.write_key(self.collation, key)?;
                Ok(self.keys.contains(key))
            }
        }
    }
}
