//! Builds expressions from their messages.

use codec::number::{decode_f64, decode_i64, decode_u64};
use sql_types::field_type::{flag, tp};
use sql_types::{Context, Decimal, Duration, Error, EvalType, FieldType, Result, Value, datum};
use tipb::{ExprType, ScalarFuncSig as Sig};

use crate::call::Call;
use crate::expr::{Expr, Node};
use crate::functions;

/// The deepest nesting of functions. A chain of ANDs or of ORs is one level.
pub const DEPTH_MAX: usize = 256;
/// About the memory of a node.
const NODE_BYTES: usize = 256;

/// Returns `field_type` if it has this representation, or else a plain type that has.
pub(crate) fn represented_as(mut field_type: FieldType, eval_type: EvalType) -> FieldType {
    if field_type.eval_type != eval_type {
        (field_type.eval_type, field_type.length, field_type.scale) = (eval_type, None, None);
        field_type.tp = match eval_type {
            EvalType::Int => tp::LONGLONG,
            EvalType::Real => tp::DOUBLE,
            EvalType::Decimal => tp::DECIMAL,
            EvalType::String => tp::VAR_STRING,
            EvalType::Time => tp::DATETIME,
            EvalType::Duration => tp::DURATION,
            EvalType::Json => tp::JSON,
            EvalType::Vector => tp::VECTOR,
        };
    }
    field_type
}

fn constant(cx: &Context, message: &tipb::Expr) -> Result<Expr> {
    let (mut field_type, mut bytes) = (FieldType::of(message.get_field_type())?, message.get_val());
    let big_endian = |it: &[u8]| {
        Value::Int(
            it.iter()
                .fold(0, |sum, it| sum << 8 | u64::from(*it))
                .into(),
        )
    };
    let (eval_type, value) = match message.get_tp() {
        ExprType::Null if message.has_tp() => (field_type.eval_type, Value::Null),
        ExprType::Int64 => (EvalType::Int, Value::Int(decode_i64(&mut bytes)?.into())),
        ExprType::Uint64 | ExprType::MysqlEnum | ExprType::MysqlBit => {
            field_type.flags |= flag::UNSIGNED * u32::from(field_type.eval_type != EvalType::Int);
            (EvalType::Int, big_endian(bytes))
        }
        ExprType::String | ExprType::Bytes if field_type.tp == tp::BIT => {
            (EvalType::Int, big_endian(bytes))
        }
        ExprType::String | ExprType::Bytes => (EvalType::String, Value::String(bytes.into())),
        ExprType::Float32 | ExprType::Float64 => {
            (EvalType::Real, Value::Real(decode_f64(&mut bytes)?))
        }
        ExprType::MysqlDecimal => (
            EvalType::Decimal,
            Value::Decimal(Decimal::decode(&mut bytes)?),
        ),
        ExprType::MysqlTime => (
            EvalType::Time,
            Value::Time(datum::time(decode_u64(&mut bytes)?, &field_type, &cx.zone)),
        ),
        ExprType::MysqlDuration => (
            EvalType::Duration,
            Value::Duration(Duration::from_nanos(decode_i64(&mut bytes)?)),
        ),
        ExprType::MysqlJson => (EvalType::Json, Value::Json(bytes.into())),
        ExprType::TiDBVectorFloat32 => (EvalType::Vector, Value::Vector(bytes.into())),
        _ => return Err(Error::plan("an expression has an unknown type")),
    };
    Ok(Expr::constant(
        represented_as(field_type, eval_type),
        &value,
    ))
}

fn input(message: &tipb::Expr, schema: &[FieldType]) -> Result<Expr> {
    let offset = decode_i64(&mut message.get_val()).unwrap_or(-1);
    let column = schema.get(offset as usize);
    let column =
        column.ok_or_else(|| Error::plan(format!("the column offset {offset} is out of range")))?;
    let mut field_type = column.clone();
    if let Some(declared) = message.field_type.as_ref() {
        field_type.collation = sql_types::Collation::of(declared.get_collate())?;
    }
    Ok(Expr {
        field_type,
        node: Node::Input(offset as usize),
        args: Vec::new(),
    })
}

fn node(
    cx: &mut Context,
    message: &tipb::Expr,
    schema: &[FieldType],
    depth: usize,
) -> Result<Expr> {
    cx.take_bytes(NODE_BYTES)?;
    match message.get_tp() {
        ExprType::ColumnRef => return input(message, schema),
        ExprType::ScalarFunc if depth < DEPTH_MAX => {}
        ExprType::ScalarFunc => {
            return Err(Error::plan(format!(
                "an expression is nested deeper than {DEPTH_MAX} levels"
            )));
        }
        _ => return constant(cx, message),
    }
    let (sig, mut args) = (message.get_sig(), Vec::new());
    let mut pending = Vec::from_iter(message.get_children().iter().rev().cloned());
    while let Some(bytes) = pending.pop() {
        let child: tipb::Expr = tipb::parse(&bytes).map_err(Error::Plan)?;
        match sig {
            Sig::LogicalAnd | Sig::LogicalOr if child.get_sig() == sig => {
                pending.extend(child.children.into_iter().rev())
            }
            _ => args.push(node(cx, &child, schema, depth + 1)?),
        }
    }
    functions::build(
        Call {
            sig,
            field_type: FieldType::of(message.get_field_type())?,
            args,
        },
        message.get_val(),
    )
}

impl Expr {
    /// Builds an expression over columns of the types `schema`, and charges it to `cx.bytes_left`.
    ///
    /// # Errors
    ///
    /// Fails if it is malformed, too deep or too large, or has an unknown signature or collation.
    pub fn build(cx: &mut Context, message: &tipb::Expr, schema: &[FieldType]) -> Result<Expr> {
        let expr = node(cx, message, schema, 0)?;
        match message.get_tp() {
            ExprType::ColumnRef => Ok(expr),
            _ => expr.require(FieldType::new(message.get_field_type().get_tp())?.eval_type),
        }
    }

    /// Converts its results to another representation, as a cast does.
    pub fn cast_to(self, eval_type: EvalType) -> Result<Expr> {
        if self.field_type.eval_type == eval_type {
            return Ok(self);
        }
        let mut field_type = represented_as(self.field_type.clone(), eval_type);
        field_type.flags &= !flag::UNSIGNED;
        if self.as_constant() == Some(Value::Null) {
            return Ok(Expr::constant(field_type, &Value::Null));
        }
        functions::cast(
            Call {
                sig: Sig::Unspecified,
                field_type,
                args: vec![self],
            },
            false,
        )
    }

    /// Checks the representation of its results. TiDB sends no cast for constants, BIT and ENUM.
    pub fn require(self, eval_type: EvalType) -> Result<Expr> {
        let found = self.field_type.eval_type;
        match found == eval_type || self.field_type.is_hybrid() || self.as_constant().is_some() {
            true => self.cast_to(eval_type),
            false => Err(Error::plan(format!(
                "an expression has the type {found:?}, not {eval_type:?}"
            ))),
        }
    }
}
