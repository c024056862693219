//! Plans that TiDB does not send: malformed or too deep ones. Also corrupt rows.

use coprocessor::{CHECKSUM, DAG};
use protobuf::Message as _;
use sql_expr::DEPTH_MAX;
use sql_scripts::{Plan, Table};
use tipb::{ChecksumResponse, DAGRequest};

use crate::{job, select};

const KEY: &[u8] = b"t\x80\0\0\0\0\0\0\x2d_r\x80\0\0\0\0\0\0\x01";
/// Column 2 is -300, and column 3 is `ab`.
const ROW: &[u8] = b"\x80\0\x02\0\x01\0\x02\x03\x04\x02\0\x04\0\xd4\xfeab";

fn selection(condition: &str) -> DAGRequest {
    let table = Table::parse("a int id 2");

    Plan::parse(&table, ["table_scan", &format!("selection {condition}")]).request
}

/// Returns whether a row passes, or the error.
fn passes(request: &DAGRequest, row: &[u8]) -> Result<bool, String> {
    let rows = [(KEY.to_vec(), row.to_vec())];
    let response = select(request, &rows).map_err(|error| error.to_string())?;

    match response.error.as_ref() {
        Some(error) => Err(error.get_msg().to_owned()),
        None => Ok(!response.chunks.is_empty()),
    }
}

#[test]
fn bad_condition_fails_with_its_cause() {
    for (condition, cause) in [
        ("Repeat(): varchar", "Repeat is not supported"),
        ("LTInt(a): bool", "does not take"),
        ("Length(a): bigint", "Int, not String"),
        ("AbsInt(a): json", "Int, not Json"),
        ("RegexpLikeSig('a', 'a{1001}'): bool", "repeat count"),
    ] {
        let error = passes(&selection(condition), ROW).unwrap_err();
        assert!(error.contains(cause), "{condition}: {error}");
    }
}

#[test]
fn column_outside_the_scan_is_rejected() {
    let table = Table::parse("a int, b int");
    let mut request = Plan::parse(&table, ["table_scan", "selection b"]).request;
    request.executors[0].mut_tbl_scan().columns.pop();

    let error = passes(&request, ROW).unwrap_err();
    assert!(error.contains("offset 1 is out of range"), "{error}");
}

#[test]
fn truncated_row_is_an_error() {
    let request = selection("a");
    assert_eq!(passes(&request, ROW), Ok(true));

    // The last two bytes belong to a column that is not read.
    for end in 1..ROW.len() - 2 {
        let error = passes(&request, &ROW[..end]).unwrap_err();
        assert!(error.starts_with("corrupt data"), "{error}");
    }
}

/// Returns `signature(signature(a, a), a)` and so on.
fn nested(signature: &str, depth: usize) -> DAGRequest {
    let mut request = selection(&format!("{signature}(a, a): bigint"));
    let call = &mut request.executors[1].mut_selection().conditions[0];

    for _ in 1..depth {
        call.children[0] = call.write_to_bytes().unwrap().into();
    }
    request
}

#[test]
fn nesting_is_limited_except_for_chains_of_or() {
    for signature in ["PlusInt", "IfNullInt"] {
        assert_eq!(passes(&nested(signature, DEPTH_MAX), ROW), Ok(true));

        let error = passes(&nested(signature, DEPTH_MAX + 1), ROW).unwrap_err();
        assert!(error.contains("nested deeper"), "{error}");
    }

    assert_eq!(passes(&nested("LogicalOr", 5000), ROW), Ok(true));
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

    assert_eq!(sums.get_checksum(), 0xc75f_5dac_9973_bae5);
    assert_eq!(sums.get_total_kvs(), 1);
    assert_eq!(sums.get_total_bytes(), 36);
}
