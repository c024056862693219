//! Builds expressions from their messages.

use codec::number::{decode_f64, decode_i64, decode_u64};
use sql_types::field_type::{flag, tp};
use sql_types::{
    Collation, Context, Decimal, Duration, Error, EvalType, FieldType, Result, Value, datum,
};
use tipb::{Bytes, ExprType, ScalarFuncSig};

use crate::call::Call;
use crate::expr::{Expr, Node};
use crate::functions::cast;
use crate::table;

/// The deepest nesting of functions. A chain of ANDs or of ORs is one level.
///
/// TiKV accepts a little less than 1,000.
pub const DEPTH_MAX: usize = 1024;

/// About the memory of a node, beside the bytes of a constant.
const NODE_BYTES: usize = 256;

/// The encoded `InUnionMetadata` of a cast in a UNION.
const IN_UNION: &[u8] = &[8, 1];

/// Returns `field_type` if it has this representation, or else a plain type that has.
pub(crate) fn represented_as(mut field_type: FieldType, eval_type: EvalType) -> FieldType {
    if field_type.eval_type == eval_type {
        return field_type;
    }

    field_type.eval_type = eval_type;
    field_type.length = None;
    field_type.scale = None;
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
    field_type
}

fn big_endian(bytes: &[u8]) -> Value<'static> {
    let number = bytes
        .iter()
        .fold(0, |number, byte| number << 8 | u64::from(*byte));

    Value::Int(number.into())
}

fn constant(cx: &Context, message: &tipb::Expr) -> Result<Expr> {
    let mut field_type = FieldType::of(message.get_field_type())?;
    let mut bytes = message.get_val();

    let (eval_type, value) = match message.get_tp() {
        ExprType::Null if message.has_tp() => (field_type.eval_type, Value::Null),
        ExprType::Int64 => (EvalType::Int, Value::Int(decode_i64(&mut bytes)?.into())),
        ExprType::Uint64 | ExprType::MysqlEnum | ExprType::MysqlBit => {
            // A literal such as `b'101'` has the type of a string, and so no flag for its sign.
            if field_type.eval_type != EvalType::Int {
                field_type.flags |= flag::UNSIGNED;
            }
            (EvalType::Int, big_endian(bytes))
        }
        ExprType::String | ExprType::Bytes if field_type.tp == tp::BIT => {
            (EvalType::Int, big_endian(bytes))
        }
        ExprType::String | ExprType::Bytes => (EvalType::String, Value::String(bytes.into())),
        ExprType::Float32 | ExprType::Float64 => {
            (EvalType::Real, Value::Real(decode_f64(&mut bytes)?))
        }
        ExprType::MysqlDecimal => {
            let decimal = Decimal::decode(&mut bytes)?;
            (EvalType::Decimal, Value::Decimal(decimal))
        }
        ExprType::MysqlTime => {
            let time = datum::time(decode_u64(&mut bytes)?, &field_type, &cx.zone);
            (EvalType::Time, Value::Time(time))
        }
        ExprType::MysqlDuration => {
            let duration = Duration::from_nanos(decode_i64(&mut bytes)?);
            (EvalType::Duration, Value::Duration(duration))
        }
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
    let Some(column_type) = schema.get(offset as usize) else {
        return Err(Error::plan(format!(
            "the column offset {offset} is out of range"
        )));
    };

    // `ORDER BY name COLLATE utf8mb4_bin` arrives as a reference with another collation.
    let mut field_type = column_type.clone();
    if let Some(declared) = message.field_type.as_ref() {
        field_type.collation = Collation::of(declared.get_collate())?;
    }

    let node = Node::Input(offset as usize);
    Ok(Expr::new(field_type, node, Vec::new()))
}

fn too_deep() -> Error {
    Error::plan(format!(
        "an expression is nested deeper than the limit of {DEPTH_MAX} functions"
    ))
}

/// A call whose arguments are being built.
struct OpenCall {
    call: Call,
    /// The messages of its remaining arguments, from the last to the next.
    unbuilt: Vec<Bytes>,
}

/// Builds an expression without recursion, because it may be deep.
struct Builder<'a> {
    cx: &'a mut Context,
    schema: &'a [FieldType],
    /// The calls around the next message, from the outermost.
    open_calls: Vec<OpenCall>,
}

impl Builder<'_> {
    fn build(mut self, root: &tipb::Expr) -> Result<Expr> {
        let mut built = self.begin(root)?;

        while let Some(innermost) = self.open_calls.last_mut() {
            innermost.call.args.extend(built);

            built = match innermost.unbuilt.pop() {
                Some(bytes) => {
                    let message = tipb::parse_within(&bytes, self.cx.plan_bytes_left);
                    self.begin(&message.map_err(Error::Plan)?)?
                }
                None => self.end_call()?,
            };
        }
        Ok(built.expect("the outermost call has ended"))
    }

    /// Returns a leaf, or opens a call.
    fn begin(&mut self, message: &tipb::Expr) -> Result<Option<Expr>> {
        self.cx.charge_plan(NODE_BYTES + message.get_val().len())?;

        match message.get_tp() {
            ExprType::ScalarFunc => {}
            ExprType::ColumnRef => return input(message, self.schema).map(Some),
            _ => return constant(self.cx, message).map(Some),
        }
        let signature = message.get_sig();
        let children = message.get_children().iter().rev().cloned();

        // `a OR b OR c` arrives as nested calls, and may have thousands of operands.
        let is_chained = matches!(
            signature,
            ScalarFuncSig::LogicalAnd | ScalarFuncSig::LogicalOr
        );
        if let Some(parent) = self.open_calls.last_mut()
            && is_chained
            && parent.call.signature == signature
        {
            parent.unbuilt.extend(children);
            return Ok(None);
        }

        if self.open_calls.len() >= DEPTH_MAX {
            return Err(too_deep());
        }
        let call = Call {
            signature,
            field_type: FieldType::of(message.get_field_type())?,
            args: Vec::new(),
            is_in_union: message.get_val() == IN_UNION,
        };
        self.open_calls.push(OpenCall {
            call,
            unbuilt: children.collect(),
        });
        Ok(None)
    }

    fn end_call(&mut self) -> Result<Option<Expr>> {
        let Some(OpenCall { call, .. }) = self.open_calls.pop() else {
            return Ok(None);
        };

        // The casts that binding inserts count too.
        let expr = table::bind(call)?;
        match expr.depth > DEPTH_MAX {
            true => Err(too_deep()),
            false => Ok(Some(expr)),
        }
    }
}

impl Expr {
    /// Builds an expression over columns of the types `schema`, and charges it to
    /// `cx.plan_bytes_left`.
    ///
    /// # Errors
    ///
    /// Fails if it is malformed, too deep or too large, or has an unknown signature or collation.
    pub fn build(cx: &mut Context, message: &tipb::Expr, schema: &[FieldType]) -> Result<Expr> {
        let builder = Builder {
            cx,
            schema,
            open_calls: Vec::new(),
        };
        let expr = builder.build(message)?;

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

        cast::bind(Call {
            signature: ScalarFuncSig::Unspecified,
            field_type,
            args: vec![self],
            is_in_union: false,
        })
    }

    /// Checks the representation of its results. TiDB sends no cast for constants, BIT and ENUM.
    pub fn require(self, eval_type: EvalType) -> Result<Expr> {
        let found = self.field_type.eval_type;
        let is_convertible = self.field_type.is_hybrid() || self.as_constant().is_some();

        if found != eval_type && !is_convertible {
            return Err(Error::plan(format!(
                "an expression has the type {found:?}, not {eval_type:?}"
            )));
        }
        self.cast_to(eval_type)
    }
}
