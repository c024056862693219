//! Plans that TiDB does not send: rare, malformed, too deep or too costly ones, and corrupt rows.

use coprocessor::{CHECKSUM, DAG};
use protobuf::Message as _;
use sql_expr::DEPTH_MAX;
use sql_types::field_type::tp;
use tipb::{
    ChecksumResponse, DAGRequest, ExecType, Expr, ExprType, ScalarFuncSig as Sig, SelectResponse,
};

use crate::job;

const KEY: &[u8] = b"t\x80\0\0\0\0\0\0\x2d_r\x80\0\0\0\0\0\0\x01";
/// Column 2 is -300.
const ROW: &[u8] = b"\x80\0\x02\0\x01\0\x02\x03\x04\x02\0\x04\0\xd4\xfeab";

fn leaf(kind: ExprType, field_type: u8, value: &[u8]) -> Expr {
    let mut expr = Expr::default();
    expr.set_tp(kind);
    expr.set_val(value.to_vec().into());
    expr.mut_field_type().set_tp(field_type.into());
    expr.mut_field_type().set_flen(-1);
    expr
}

fn number(kind: ExprType, value: i64) -> Expr {
    leaf(kind, tp::LONGLONG, &(value ^ i64::MIN).to_be_bytes())
}

fn text(value: &str) -> Expr {
    leaf(ExprType::String, tp::VARCHAR, value.as_bytes())
}

fn call(sig: Sig, result: u8, args: &[Expr]) -> Expr {
    let mut expr = leaf(ExprType::ScalarFunc, result, b"");
    expr.set_sig(sig);
    expr.children = args
        .iter()
        .map(|it| it.write_to_bytes().unwrap().into())
        .collect();
    expr
}

/// Returns the number of rows that pass a condition, or the error.
fn select(condition: Expr, row: &[u8]) -> Result<usize, String> {
    let mut plan = DAGRequest::default();
    let column = plan
        .executors
        .push_default()
        .mut_tbl_scan()
        .columns
        .push_default();
    column.set_column_id(2);
    column.set_tp(tp::LONG.into());
    let selection = plan.executors.push_default();
    selection.set_tp(ExecType::TypeSelection);
    selection.mut_selection().conditions.push(condition);
    let mut job = job(DAG, &plan.write_to_bytes().unwrap(), 0).map_err(|it| it.to_string())?;
    job.push(KEY, row, 1);
    let response = SelectResponse::parse_from_bytes(&job.finish().unwrap().data).unwrap();
    response
        .error
        .into_option()
        .map_or(Ok(response.chunks.len()), |mut it| Err(it.take_msg()))
}

#[test]
fn bad_condition_fails_with_its_cause() {
    let (column, long) = (
        || number(ExprType::ColumnRef, 0),
        || text(&"a".repeat(100_000)),
    );
    for (condition, cause) in [
        (number(ExprType::ColumnRef, 1), "offset 1 is out of range"),
        (
            call(Sig::Repeat, tp::VARCHAR, &[]),
            "Repeat is not supported",
        ),
        (call(Sig::LTInt, tp::LONG, &[column()]), "does not take"),
        (call(Sig::Length, tp::LONG, &[column()]), "Int, not String"),
        (call(Sig::AbsInt, tp::JSON, &[column()]), "Int, not Json"),
        (
            call(Sig::Replace, tp::VARCHAR, &[long(), text("a"), long()]),
            "memory limit",
        ),
        (
            call(Sig::Space, tp::VARCHAR, &[number(ExprType::Int64, 9 << 20)]),
            "memory limit",
        ),
        (
            call(
                Sig::RegexpLikeSig,
                tp::LONG,
                &[long(), text("((a{999}){999}){999}")],
            ),
            "size limit",
        ),
    ] {
        let error = select(condition, ROW).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

/// TiDB 8.5 may push these down, but no SQL makes it build them or keeps it from folding them.
#[test]
fn signatures_that_no_recording_has_are_evaluated() {
    let int = |value| number(ExprType::Int64, value);
    let equals = |expr: Expr, expected| {
        let found = call(Sig::CastIntAsString, tp::VARCHAR, &[expr]);
        let found = call(Sig::IfNullString, tp::VARCHAR, &[found, text("NULL")]);
        assert_eq!(
            select(call(Sig::EQString, tp::LONG, &[found, text(expected)]), ROW),
            Ok(1),
            "{expected}"
        );
    };
    equals(call(Sig::PI, tp::DOUBLE, &[]), "3.141592653589793");
    equals(call(Sig::CeilIntToDec, tp::DECIMAL, &[int(-7)]), "-7");
    equals(call(Sig::FloorIntToDec, tp::DECIMAL, &[int(7)]), "7");
    for (sig, cast, to) in [
        (Sig::IntIsFalseWithNull, Sig::CastIntAsInt, tp::LONG),
        (Sig::RealIsFalseWithNull, Sig::CastIntAsReal, tp::DOUBLE),
        (
            Sig::DecimalIsFalseWithNull,
            Sig::CastIntAsDecimal,
            tp::DECIMAL,
        ),
    ] {
        for (arg, expected) in [
            (int(0), "1"),
            (int(2), "0"),
            (leaf(ExprType::Null, tp::LONG, b""), "NULL"),
        ] {
            equals(call(sig, tp::LONG, &[call(cast, to, &[arg])]), expected);
        }
    }
}

#[test]
fn truncated_row_is_an_error() {
    assert_eq!(select(number(ExprType::ColumnRef, 0), ROW), Ok(1));
    for end in 1..ROW.len() - 2 {
        let error = select(number(ExprType::ColumnRef, 0), &ROW[..end]).unwrap_err();
        assert!(error.starts_with("corrupt data"), "{error}");
    }
}

#[test]
fn nesting_is_limited_except_for_chains_of_or() {
    let nested = |sig, depth| {
        let column = || number(ExprType::ColumnRef, 0);
        select(
            (0..depth).fold(column(), |inner, _| call(sig, tp::LONG, &[inner, column()])),
            ROW,
        )
    };
    for sig in [Sig::PlusInt, Sig::IfNullInt] {
        assert_eq!(nested(sig, DEPTH_MAX), Ok(1));
        assert!(
            nested(sig, DEPTH_MAX + 1)
                .unwrap_err()
                .contains("nested deeper")
        );
    }
    assert_eq!(nested(Sig::LogicalOr, 5000), Ok(1));
}

#[test]
fn plan_of_empty_executors_is_rejected_before_it_is_decoded() {
    let error = job(DAG, &[0x12, 0].repeat(600_000), 0).err().unwrap();
    assert!(error.to_string().contains("parts"), "{error}");
}

#[test]
fn checksum_covers_the_key_and_the_value() {
    let mut job = job(CHECKSUM, b"", 0).unwrap();
    job.push(KEY, ROW, 1);
    let sums = ChecksumResponse::parse_from_bytes(&job.finish().unwrap().data).unwrap();
    assert_eq!(
        (
            sums.get_checksum(),
            sums.get_total_kvs(),
            sums.get_total_bytes()
        ),
        (0xc75f_5dac_9973_bae5, 1, 36)
    );
}
