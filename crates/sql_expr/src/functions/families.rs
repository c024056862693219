//! The signatures that differ only in their types.

use sql_types::EvalType;
#[allow(clippy::enum_glob_use, reason = "the file only lists signatures")]
use tipb::ScalarFuncSig::{self as Sig, *};

/// The order of the types within a family.
#[rustfmt::skip]
const TYPES: [EvalType; 8] = [
    EvalType::Int, EvalType::Real, EvalType::Decimal, EvalType::String, EvalType::Time,
    EvalType::Duration, EvalType::Json, EvalType::Vector,
];

/// A function with one signature for each type.
#[derive(Clone, Copy)]
pub(super) enum Family {
    /// The results for less, equal and greater.
    Compare([bool; 3]),
    NullSafeEqual,
    In,
    Case,
    Coalesce,
}

#[rustfmt::skip]
const FAMILIES: [(Family, &[Sig]); 12] = [
    (Family::Compare([false, true, false]), &[
        EQInt, EQReal, EQDecimal, EQString, EQTime, EQDuration, EQJson, EQVectorFloat32,
    ]),
    (Family::Compare([true, false, true]), &[
        NEInt, NEReal, NEDecimal, NEString, NETime, NEDuration, NEJson, NEVectorFloat32,
    ]),
    (Family::Compare([true, false, false]), &[
        LTInt, LTReal, LTDecimal, LTString, LTTime, LTDuration, LTJson, LTVectorFloat32,
    ]),
    (Family::Compare([true, true, false]), &[
        LEInt, LEReal, LEDecimal, LEString, LETime, LEDuration, LEJson, LEVectorFloat32,
    ]),
    (Family::Compare([false, false, true]), &[
        GTInt, GTReal, GTDecimal, GTString, GTTime, GTDuration, GTJson, GTVectorFloat32,
    ]),
    (Family::Compare([false, true, true]), &[
        GEInt, GEReal, GEDecimal, GEString, GETime, GEDuration, GEJson, GEVectorFloat32,
    ]),
    (Family::NullSafeEqual, &[
        NullEQInt, NullEQReal, NullEQDecimal, NullEQString, NullEQTime, NullEQDuration, NullEQJson,
        NullEQVectorFloat32,
    ]),
    (Family::In, &[
        InInt, InReal, InDecimal, InString, InTime, InDuration, InJson,
    ]),
    (Family::Case, &[
        IfInt, IfReal, IfDecimal, IfString, IfTime, IfDuration, IfJson,
    ]),
    (Family::Case, &[
        CaseWhenInt, CaseWhenReal, CaseWhenDecimal, CaseWhenString, CaseWhenTime, CaseWhenDuration,
        CaseWhenJson,
    ]),
    (Family::Coalesce, &[
        IfNullInt, IfNullReal, IfNullDecimal, IfNullString, IfNullTime, IfNullDuration, IfNullJson,
    ]),
    (Family::Coalesce, &[
        CoalesceInt, CoalesceReal, CoalesceDecimal, CoalesceString, CoalesceTime, CoalesceDuration,
        CoalesceJson,
    ]),
];

pub(super) fn family_of(sig: Sig) -> Option<(Family, EvalType)> {
    FAMILIES
        .iter()
        .find_map(|(family, sigs)| Some((*family, TYPES[sigs.iter().position(|it| *it == sig)?])))
}

/// The field types select the conversion, not the signature.
#[rustfmt::skip]
pub(super) const CASTS: &[Sig] = &[
    CastIntAsInt, CastIntAsReal, CastIntAsString, CastIntAsDecimal, CastIntAsTime,
    CastIntAsDuration, CastIntAsJson, CastRealAsInt, CastRealAsReal, CastRealAsString,
    CastRealAsDecimal, CastRealAsTime, CastRealAsDuration, CastRealAsJson, CastDecimalAsInt,
    CastDecimalAsReal, CastDecimalAsString, CastDecimalAsDecimal, CastDecimalAsTime,
    CastDecimalAsDuration, CastDecimalAsJson, CastStringAsInt, CastStringAsReal, CastStringAsString,
    CastStringAsDecimal, CastStringAsTime, CastStringAsDuration, CastStringAsJson, CastTimeAsInt,
    CastTimeAsReal, CastTimeAsString, CastTimeAsDecimal, CastTimeAsTime, CastTimeAsDuration,
    CastTimeAsJson, CastDurationAsInt, CastDurationAsReal, CastDurationAsString,
    CastDurationAsDecimal, CastDurationAsTime, CastDurationAsDuration, CastDurationAsJson,
    CastJsonAsInt, CastJsonAsReal, CastJsonAsString, CastJsonAsDecimal, CastJsonAsTime,
    CastJsonAsDuration, CastJsonAsJson, CastVectorFloat32AsString, CastVectorFloat32AsVectorFloat32,
];

#[rustfmt::skip]
pub(super) const DATE_ADDITIONS: &[Sig] = &[
    AddDateStringString, AddDateStringInt, AddDateStringDecimal, AddDateIntString, AddDateIntInt,
    AddDateDatetimeString, AddDateDatetimeInt, AddDateStringReal, AddDateIntReal, AddDateIntDecimal,
    AddDateDatetimeReal, AddDateDatetimeDecimal, AddDateDurationString, AddDateDurationInt,
    AddDateDurationReal, AddDateDurationDecimal, AddDateRealString, AddDateRealInt, AddDateRealReal,
    AddDateRealDecimal, AddDateDecimalString, AddDateDecimalInt, AddDateDecimalReal,
    AddDateDecimalDecimal, AddDateDurationStringDatetime, AddDateDurationIntDatetime,
    AddDateDurationRealDatetime, AddDateDurationDecimalDatetime,
];

#[rustfmt::skip]
pub(super) const DATE_SUBTRACTIONS: &[Sig] = &[
    SubDateStringString, SubDateStringInt, SubDateStringDecimal, SubDateIntString, SubDateIntInt,
    SubDateDatetimeString, SubDateDatetimeInt, SubDateStringReal, SubDateIntReal, SubDateIntDecimal,
    SubDateDatetimeReal, SubDateDatetimeDecimal, SubDateDurationString, SubDateDurationInt,
    SubDateDurationReal, SubDateDurationDecimal, SubDateRealString, SubDateRealInt, SubDateRealReal,
    SubDateRealDecimal, SubDateDecimalString, SubDateDecimalInt, SubDateDecimalReal,
    SubDateDecimalDecimal, SubDateDurationStringDatetime, SubDateDurationIntDatetime,
    SubDateDurationRealDatetime, SubDateDurationDecimalDatetime,
];
