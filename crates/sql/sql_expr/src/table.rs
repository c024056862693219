//! The function of each signature. To add one, see `docs/internals/coprocessor.md`.

use std::sync::LazyLock;

use hashbrown::HashMap;
use sql_types::{Error, EvalType, Result, Time};
#[allow(clippy::enum_glob_use, reason = "the file lists signatures")]
use tipb::ScalarFuncSig::{self, *};

use crate::call::Call;
use crate::expr::Expr;
use crate::function::Function;
use crate::functions::compare::{EQ, GE, GT, InList, LE, LT, NE};
use crate::functions::date_arithmetic::{ADD, SUBTRACT};
use crate::functions::json::Paths;
use crate::functions::like::Like;
use crate::functions::regexp::Regexp;
use crate::functions::{
    arithmetic, cast, compare, date_arithmetic, digest, json, logic, math, string, time, vector,
};
use crate::lazy::Lazy;

#[rustfmt::skip]
static TABLE: LazyLock<Vec<Entry>> = LazyLock::new(|| vec![
    // Comparisons
    function(&[EQInt], compare::ints::<EQ>),
    function(&[NEInt], compare::ints::<NE>),
    function(&[LTInt], compare::ints::<LT>),
    function(&[LEInt], compare::ints::<LE>),
    function(&[GTInt], compare::ints::<GT>),
    function(&[GEInt], compare::ints::<GE>),
    function(&[EQReal], compare::reals::<EQ>),
    function(&[NEReal], compare::reals::<NE>),
    function(&[LTReal], compare::reals::<LT>),
    function(&[LEReal], compare::reals::<LE>),
    function(&[GTReal], compare::reals::<GT>),
    function(&[GEReal], compare::reals::<GE>),
    function(&[EQDecimal], compare::decimals::<EQ>),
    function(&[NEDecimal], compare::decimals::<NE>),
    function(&[LTDecimal], compare::decimals::<LT>),
    function(&[LEDecimal], compare::decimals::<LE>),
    function(&[GTDecimal], compare::decimals::<GT>),
    function(&[GEDecimal], compare::decimals::<GE>),
    function(&[EQString], compare::strings::<EQ>),
    function(&[NEString], compare::strings::<NE>),
    function(&[LTString], compare::strings::<LT>),
    function(&[LEString], compare::strings::<LE>),
    function(&[GTString], compare::strings::<GT>),
    function(&[GEString], compare::strings::<GE>),
    function(&[EQTime], compare::times::<EQ>),
    function(&[NETime], compare::times::<NE>),
    function(&[LTTime], compare::times::<LT>),
    function(&[LETime], compare::times::<LE>),
    function(&[GTTime], compare::times::<GT>),
    function(&[GETime], compare::times::<GE>),
    function(&[EQDuration], compare::durations::<EQ>),
    function(&[NEDuration], compare::durations::<NE>),
    function(&[LTDuration], compare::durations::<LT>),
    function(&[LEDuration], compare::durations::<LE>),
    function(&[GTDuration], compare::durations::<GT>),
    function(&[GEDuration], compare::durations::<GE>),
    function(&[EQJson], compare::documents::<EQ>),
    function(&[NEJson], compare::documents::<NE>),
    function(&[LTJson], compare::documents::<LT>),
    function(&[LEJson], compare::documents::<LE>),
    function(&[GTJson], compare::documents::<GT>),
    function(&[GEJson], compare::documents::<GE>),
    function(&[EQVectorFloat32], compare::vectors::<EQ>),
    function(&[NEVectorFloat32], compare::vectors::<NE>),
    function(&[LTVectorFloat32], compare::vectors::<LT>),
    function(&[LEVectorFloat32], compare::vectors::<LE>),
    function(&[GTVectorFloat32], compare::vectors::<GT>),
    function(&[GEVectorFloat32], compare::vectors::<GE>),
    over(&[NullEQInt], EvalType::Int, compare::null_safe_equal),
    over(&[NullEQReal], EvalType::Real, compare::null_safe_equal),
    over(&[NullEQDecimal], EvalType::Decimal, compare::null_safe_equal),
    over(&[NullEQString], EvalType::String, compare::null_safe_equal),
    over(&[NullEQTime], EvalType::Time, compare::null_safe_equal),
    over(&[NullEQDuration], EvalType::Duration, compare::null_safe_equal),
    over(&[NullEQJson], EvalType::Json, compare::null_safe_equal),
    over(&[NullEQVectorFloat32], EvalType::Vector, compare::null_safe_equal),
    over(&[InInt], EvalType::Int, InList::contains),
    over(&[InReal], EvalType::Real, InList::contains),
    over(&[InDecimal], EvalType::Decimal, InList::contains),
    over(&[InString], EvalType::String, InList::contains),
    over(&[InTime], EvalType::Time, InList::contains),
    over(&[InDuration], EvalType::Duration, InList::contains),
    over(&[InJson], EvalType::Json, InList::contains),
    over(&[FieldInt], EvalType::Int, compare::field),
    over(&[FieldReal], EvalType::Real, compare::field),
    over(&[FieldString], EvalType::String, compare::field),

    // Control flow
    lazy(&[LogicalAnd], EvalType::Int, Lazy::And),
    lazy(&[LogicalOr], EvalType::Int, Lazy::Or),
    lazy(&[IfInt, CaseWhenInt], EvalType::Int, Lazy::Case),
    lazy(&[IfReal, CaseWhenReal], EvalType::Real, Lazy::Case),
    lazy(&[IfDecimal, CaseWhenDecimal], EvalType::Decimal, Lazy::Case),
    lazy(&[IfString, CaseWhenString], EvalType::String, Lazy::Case),
    lazy(&[IfTime, CaseWhenTime], EvalType::Time, Lazy::Case),
    lazy(&[IfDuration, CaseWhenDuration], EvalType::Duration, Lazy::Case),
    lazy(&[IfJson, CaseWhenJson], EvalType::Json, Lazy::Case),
    lazy(&[IfNullInt], EvalType::Int, Lazy::IfNull),
    lazy(&[IfNullReal], EvalType::Real, Lazy::IfNull),
    lazy(&[IfNullDecimal], EvalType::Decimal, Lazy::IfNull),
    lazy(&[IfNullString], EvalType::String, Lazy::IfNull),
    lazy(&[IfNullTime], EvalType::Time, Lazy::IfNull),
    lazy(&[IfNullDuration], EvalType::Duration, Lazy::IfNull),
    lazy(&[IfNullJson], EvalType::Json, Lazy::IfNull),
    lazy(&[CoalesceInt], EvalType::Int, Lazy::Coalesce),
    lazy(&[CoalesceReal], EvalType::Real, Lazy::Coalesce),
    lazy(&[CoalesceDecimal], EvalType::Decimal, Lazy::Coalesce),
    lazy(&[CoalesceString], EvalType::String, Lazy::Coalesce),
    lazy(&[CoalesceTime], EvalType::Time, Lazy::Coalesce),
    lazy(&[CoalesceDuration], EvalType::Duration, Lazy::Coalesce),
    lazy(&[CoalesceJson], EvalType::Json, Lazy::Coalesce),

    // Logic and bits
    function(&[LogicalXor], logic::xor),
    function(&[UnaryNotInt, IntIsFalseWithNull], logic::not_int),
    function(&[UnaryNotReal, UnaryNotDecimal, UnaryNotJSON], logic::not),
    function(&[RealIsFalseWithNull, DecimalIsFalseWithNull], logic::not),
    function(&[IntIsTrueWithNull, RealIsTrueWithNull, DecimalIsTrueWithNull], logic::truth),
    function(&[IntIsTrue, RealIsTrue, DecimalIsTrue], logic::is_known_true),
    function(&[IntIsFalse, RealIsFalse, DecimalIsFalse], logic::is_known_false),
    function(&[IntIsNull, RealIsNull, DecimalIsNull, StringIsNull], logic::is_null),
    function(&[TimeIsNull, DurationIsNull, VectorFloat32IsNull], logic::is_null),
    function(&[BitAndSig], logic::bit_and),
    function(&[BitOrSig], logic::bit_or),
    function(&[BitXorSig], logic::bit_xor),
    function(&[BitNegSig], logic::bit_not),
    function(&[LeftShift], logic::shift_left),
    function(&[RightShift], logic::shift_right),

    // Arithmetic
    function(&[PlusInt], arithmetic::add_int),
    function(&[MinusInt], arithmetic::subtract_int),
    function(&[MultiplyInt], arithmetic::multiply_int),
    function(&[MultiplyIntUnsigned], arithmetic::multiply_unsigned),
    function(&[IntDivideInt], arithmetic::int_divide_int),
    function(&[ModIntSignedSigned, ModIntSignedUnsigned], arithmetic::remainder_int),
    function(&[ModIntUnsignedSigned, ModIntUnsignedUnsigned], arithmetic::remainder_int),
    function(&[UnaryMinusInt], arithmetic::negate_int),
    function(&[PlusReal], arithmetic::add_real),
    function(&[MinusReal], arithmetic::subtract_real),
    function(&[MultiplyReal], arithmetic::multiply_real),
    function(&[DivideReal], arithmetic::divide_real),
    function(&[ModReal], arithmetic::remainder_real),
    function(&[UnaryMinusReal], arithmetic::negate_real),
    function(&[PlusDecimal], arithmetic::add_decimal),
    function(&[MinusDecimal], arithmetic::subtract_decimal),
    function(&[MultiplyDecimal], arithmetic::multiply_decimal),
    function(&[DivideDecimal], arithmetic::divide_decimal),
    function(&[IntDivideDecimal], arithmetic::int_divide_decimal),
    function(&[ModDecimal], arithmetic::remainder_decimal),
    function(&[UnaryMinusDecimal], arithmetic::negate_decimal),

    // Mathematics
    function(&[AbsUInt, CeilIntToInt, FloorIntToInt, RoundInt], math::same_int),
    function(&[CeilIntToDec, FloorIntToDec], math::int_as_decimal),
    function(&[AbsInt], math::abs_int),
    function(&[AbsReal], f64::abs),
    function(&[AbsDecimal], math::abs_decimal),
    function(&[CeilReal], f64::ceil),
    function(&[CeilDecToInt], math::ceil_decimal_to_int),
    function(&[CeilDecToDec], math::ceil_decimal),
    function(&[FloorReal], f64::floor),
    function(&[FloorDecToInt], math::floor_decimal_to_int),
    function(&[FloorDecToDec], math::floor_decimal),
    function(&[RoundReal], f64::round_ties_even),
    function(&[RoundDec], math::round_decimal),
    function(&[Sign], math::sign),
    function(&[Log1Arg], math::ln),
    function(&[Log2], math::log2),
    function(&[Log10], math::log10),
    function(&[Log2Args], math::log),
    function(&[Pow], math::pow),
    function(&[Exp], math::exp),
    function(&[Sqrt], math::sqrt),
    function(&[Sin], f64::sin),
    function(&[Cos], f64::cos),
    function(&[Cot], math::cot),
    function(&[Asin], math::asin),
    function(&[Acos], math::acos),
    function(&[Atan1Arg], f64::atan),
    function(&[Atan2Args], f64::atan2),
    function(&[Degrees], math::degrees),
    function(&[Radians], f64::to_radians),
    function(&[PI], math::pi),
    function(&[RandWithSeedFirstGen], math::first_random),
    function(&[Conv], math::conv),

    // Strings
    function(&[Length, CharLength], string::length),
    function(&[CharLengthUTF8], string::length_utf8),
    function(&[BitLength], string::bit_length),
    function(&[ASCII], string::ascii),
    function(&[Strcmp], string::strcmp),
    function(&[Concat], string::concat),
    function(&[ConcatWS], string::concat_ws),
    function(&[Elt], string::elt),
    function(&[Replace], string::replace),
    function(&[Space], string::space),
    function(&[HexIntArg], string::hex_int),
    function(&[HexStrArg], string::hex),
    function(&[LTrim], string::ltrim),
    function(&[RTrim], string::rtrim),
    function(&[Reverse], string::reverse),
    function(&[ReverseUTF8], string::reverse_utf8),
    function(&[Substring2Args, Substring3Args], string::substring),
    function(&[Substring2ArgsUTF8, Substring3ArgsUTF8], string::substring_utf8),
    function(&[Right], string::right),
    function(&[RightUTF8], string::right_utf8),
    function(&[Lower, Upper], string::same),
    function(&[LowerUTF8], string::lower_utf8),
    function(&[UpperUTF8], string::upper_utf8),
    function(&[ToBinary], string::to_binary),
    function(&[FromBinary], string::from_binary),

    // Patterns
    function(&[LikeSig], Like::matches),
    function(&[RegexpLikeSig], Regexp::like),
    function(&[RegexpInStrSig], Regexp::instr),
    function(&[RegexpSubstrSig], Regexp::substr),
    function(&[RegexpReplaceSig], Regexp::replace),

    // Dates and times
    function(&[Year], Time::year),
    function(&[Month], Time::month),
    function(&[DayOfMonth], Time::day),
    function(&[Hour], time::hour),
    function(&[Minute], time::minute),
    function(&[Second], time::second),
    function(&[MicroSecond], time::microsecond),
    function(&[TimeToSec], time::time_to_sec),
    function(&[Date], time::date),
    function(&[MonthName], time::month_name),
    function(&[DayOfWeek], time::day_of_week),
    function(&[DayOfYear], time::day_of_year),
    function(&[WeekWithMode, WeekWithoutMode], time::week),
    function(&[WeekOfYear], time::week_of_year),
    function(&[DateFormatSig], time::format),
    function(&[DateDiff], time::date_diff),
    function(&[TimestampDiff], time::TimestampDiff::count),
    function(&[FromDays], time::from_days),
    function(&[MakeDate], time::make_date),
    function(&[MakeTime], time::make_time),
    function(&[SysDateWithFsp, SysDateWithoutFsp], time::sysdate),
    function(&[UnixTimestampInt], time::unix_seconds),
    function(&[UnixTimestampDec], time::unix_decimal),
    function(&[FromUnixTime1Arg], time::from_unix_time),
    function(&[FromUnixTime2Arg], time::format_unix_time),
    by_types(&[
        AddDateStringString, AddDateStringInt, AddDateStringDecimal, AddDateIntString,
        AddDateIntInt, AddDateDatetimeString, AddDateDatetimeInt, AddDateStringReal, AddDateIntReal,
        AddDateIntDecimal, AddDateDatetimeReal, AddDateDatetimeDecimal, AddDateDurationString,
        AddDateDurationInt, AddDateDurationReal, AddDateDurationDecimal, AddDateRealString,
        AddDateRealInt, AddDateRealReal, AddDateRealDecimal, AddDateDecimalString,
        AddDateDecimalInt, AddDateDecimalReal, AddDateDecimalDecimal, AddDateDurationStringDatetime,
        AddDateDurationIntDatetime, AddDateDurationRealDatetime, AddDateDurationDecimalDatetime,
    ], date_arithmetic::bind::<ADD>),
    by_types(&[
        SubDateStringString, SubDateStringInt, SubDateStringDecimal, SubDateIntString,
        SubDateIntInt, SubDateDatetimeString, SubDateDatetimeInt, SubDateStringReal, SubDateIntReal,
        SubDateIntDecimal, SubDateDatetimeReal, SubDateDatetimeDecimal, SubDateDurationString,
        SubDateDurationInt, SubDateDurationReal, SubDateDurationDecimal, SubDateRealString,
        SubDateRealInt, SubDateRealReal, SubDateRealDecimal, SubDateDecimalString,
        SubDateDecimalInt, SubDateDecimalReal, SubDateDecimalDecimal, SubDateDurationStringDatetime,
        SubDateDurationIntDatetime, SubDateDurationRealDatetime, SubDateDurationDecimalDatetime,
    ], date_arithmetic::bind::<SUBTRACT>),

    // JSON
    function(&[JsonExtractSig], Paths::extract),
    function(&[JsonLengthSig], Paths::length),
    function(&[JsonContainsSig], Paths::contains),
    function(&[JsonSetSig], Paths::set),
    function(&[JsonInsertSig], Paths::insert),
    function(&[JsonReplaceSig], Paths::replace),
    function(&[JsonArrayAppendSig], Paths::array_append),
    function(&[JsonRemoveSig], Paths::remove),
    function(&[JsonMergeSig], json::merge),
    function(&[JsonMergePatchSig], json::merge_patch),
    function(&[JsonObjectSig], json::object),
    function(&[JsonArraySig], json::array),
    function(&[JsonUnquoteSig], json::unquote),
    function(&[JsonTypeSig], json::type_name),
    function(&[JsonValidJsonSig], json::is_valid_document),
    function(&[JsonValidStringSig], json::is_valid_text),
    function(&[JsonValidOthersSig], json::is_valid_other),
    function(&[JsonMemberOfSig], json::member_of),

    // Vectors
    function(&[VecAsTextSig], vector::as_text),
    function(&[VecDimsSig], vector::dimensions),
    function(&[VecL2NormSig], vector::l2_norm),
    function(&[VecL1DistanceSig], vector::l1_distance),
    function(&[VecL2DistanceSig], vector::l2_distance),
    function(&[VecNegativeInnerProductSig], vector::negative_inner_product),
    function(&[VecCosineDistanceSig], vector::cosine_distance),

    // Digests and UUIDs
    function(&[MD5], digest::md5),
    function(&[SHA1], digest::sha1),
    function(&[SHA2], digest::sha2),
    function(&[CRC32], digest::crc32),
    function(&[UncompressedLength], digest::uncompressed_length),
    function(&[UUID], digest::new_uuid),
    function(&[UUIDVersion], digest::uuid_version),
    function(&[UUIDTimestamp], digest::uuid_timestamp),

    // Casts
    by_types(&[
        CastIntAsInt, CastIntAsReal, CastIntAsString, CastIntAsDecimal, CastIntAsTime,
        CastIntAsDuration, CastIntAsJson, CastRealAsInt, CastRealAsReal, CastRealAsString,
        CastRealAsDecimal, CastRealAsTime, CastRealAsDuration, CastRealAsJson, CastDecimalAsInt,
        CastDecimalAsReal, CastDecimalAsString, CastDecimalAsDecimal, CastDecimalAsTime,
        CastDecimalAsDuration, CastDecimalAsJson, CastStringAsInt, CastStringAsReal,
        CastStringAsString, CastStringAsDecimal, CastStringAsTime, CastStringAsDuration,
        CastStringAsJson, CastTimeAsInt, CastTimeAsReal, CastTimeAsString, CastTimeAsDecimal,
        CastTimeAsTime, CastTimeAsDuration, CastTimeAsJson, CastDurationAsInt, CastDurationAsReal,
        CastDurationAsString, CastDurationAsDecimal, CastDurationAsTime, CastDurationAsDuration,
        CastDurationAsJson, CastJsonAsInt, CastJsonAsReal, CastJsonAsString, CastJsonAsDecimal,
        CastJsonAsTime, CastJsonAsDuration, CastJsonAsJson, CastVectorFloat32AsString,
        CastVectorFloat32AsVectorFloat32,
    ], cast::bind),
]);

type Signatures = &'static [ScalarFuncSig];

struct Entry {
    signatures: Signatures,
    /// Checks the arguments of a call, and returns its node.
    bind: Box<dyn Fn(Call) -> Result<Expr> + Send + Sync>,
}

/// A function of one row, whose parameter types say which arguments it takes.
fn function<S>(signatures: Signatures, function: impl Function<S>) -> Entry {
    let bind = Box::new(move |call| function.bind(call));

    Entry { signatures, bind }
}

/// A function of values of any type, here for arguments that all have the type `operands`.
fn over<S>(signatures: Signatures, operands: EvalType, function: impl Function<S>) -> Entry {
    let bind = Box::new(move |mut call: Call| {
        call.require_all(operands)?;
        function.bind(call)
    });

    Entry { signatures, bind }
}

/// A form that does not evaluate every argument for every row.
fn lazy(signatures: Signatures, result: EvalType, form: Lazy) -> Entry {
    let bind = Box::new(move |call| form.bind(call, result));

    Entry { signatures, bind }
}

/// Signatures whose function `select` chooses by the field types of the call.
fn by_types(signatures: Signatures, select: fn(Call) -> Result<Expr>) -> Entry {
    let bind = Box::new(select);

    Entry { signatures, bind }
}

static INDEX: LazyLock<HashMap<ScalarFuncSig, &Entry>> = LazyLock::new(|| {
    let mut index = HashMap::new();

    for entry in TABLE.iter() {
        for signature in entry.signatures {
            let previous = index.insert(*signature, entry);
            assert!(previous.is_none(), "{signature:?} has two functions");
        }
    }
    index
});

/// Returns every signature that has a function.
pub fn signatures() -> impl Iterator<Item = ScalarFuncSig> {
    TABLE.iter().flat_map(|entry| entry.signatures).copied()
}

/// Checks the arguments of a call, and returns its node.
pub(crate) fn bind(call: Call) -> Result<Expr> {
    match INDEX.get(&call.signature) {
        Some(entry) => (entry.bind)(call),
        None => Err(Error::plan(format!(
            "the function {:?} is not supported; add its name to mysql.expr_pushdown_blacklist",
            call.signature
        ))),
    }
}
