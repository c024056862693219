//! The seed inputs of the coprocessor's targets.

use protobuf::Message as _;
use sql_types::Json;
use sql_types::field_type::tp;
use tipb::{DAGRequest, ExecType, ExprType};

const ROW_KEY: &[u8] = b"t\x80\0\0\0\0\0\0\x01_r\x80\0\0\0\0\0\0\x01";
/// The values 5 and "ab", in an index and in both row formats.
const INDEX_KEY: &[u8] =
    b"t\x80\0\0\0\0\0\0\x01_i\x80\0\0\0\0\0\0\x01\x03\x80\0\0\0\0\0\0\x05\x01ab\0\0\0\0\0\0\xf9";
const FORMAT_1: &[u8] = b"\x08\x02\x08\x0a\x08\x04\x02\x04ab";
const FORMAT_2: &[u8] = b"\x80\0\x02\0\0\0\x01\x02\x01\0\x03\0\x05ab";

type Seeds<const N: usize> = [(&'static str, Vec<u8>); N];

/// Puts the length before each of `parts`.
fn input(flags: &[u8], parts: &[&[u8]], rest: &[u8]) -> Vec<u8> {
    let parts = parts
        .iter()
        .flat_map(|it| [&[it.len() as u8], *it].concat());
    [flags, &Vec::from_iter(parts), rest].concat()
}

pub(crate) fn json() -> Seeds<2> {
    let text = br#"{"a": [1, -2.5, null, {"b": "c"}], "d": 18446744073709551615}"#;
    let binary = Json::parse(text).unwrap().encode().unwrap();
    [
        ("text", input(&[], &[b"$**.b"], text)),
        ("binary", input(&[], &[b"$.a[1 to last]"], &binary)),
    ]
}

pub(crate) fn plan() -> Seeds<2> {
    let mut plan = DAGRequest::default();
    let column = plan
        .executors
        .push_default()
        .mut_tbl_scan()
        .columns
        .push_default();
    column.set_column_id(1);
    column.set_tp(tp::LONG.into());
    plan.executors
        .push_default()
        .set_tp(ExecType::TypeAggregation);
    let group = plan.executors[1].mut_aggregation().group_by.push_default();
    group.set_tp(ExprType::ColumnRef);
    group.set_val(i64::MIN.to_be_bytes().to_vec().into());
    group.mut_field_type().set_tp(tp::LONG.into());
    plan.output_offsets.push(0);
    [
        (
            "distinct",
            input(&[0], &[ROW_KEY, FORMAT_2], &plan.write_to_bytes().unwrap()),
        ),
        ("checksum", input(&[2], &[ROW_KEY, FORMAT_1], &[])),
    ]
}

pub(crate) fn row() -> Seeds<3> {
    let types = &[tp::LONG, tp::VARCHAR];
    [
        ("format-1", input(&[0, 0], &[types, ROW_KEY], FORMAT_1)),
        ("format-2", input(&[0, 0], &[types, ROW_KEY], FORMAT_2)),
        ("index", input(&[1, 1], &[types, INDEX_KEY], b"0")),
    ]
}
