//! The coprocessor's decoders: plans, stored rows and index entries, and JSON.

use coprocessor::{DAG, Job, JobOptions};
use protobuf::Message as _;
use runtime::{Rng, Stepper};
use sql_types::json::{JsonRef, Path, select};
use sql_types::{Json, Meter};
use tipb::{ColumnInfo, DAGRequest, EncodeType, ExecType, SelectResponse};

use crate::input::Input;

const MEMORY_MAX: usize = 1 << 20;

fn run(kind: i64, plan: Vec<u8>, (key, value): (&[u8], &[u8])) -> sql_types::Result<Vec<u8>> {
    let options = JobOptions {
        paging_size: 0,
        is_streamed: false,
        key_prefix_bytes: 0,
        memory_max: MEMORY_MAX,
        clock: Stepper::new(0).clock(),
        rng: Rng::from_seed(0),
    };
    let mut job = Job::new(kind, &plan.into(), options)?;
    job.push(key, value, 1);
    Ok(job.finish()?.data)
}

/// Returns the response to a DAG request, which has an error or rows, never both.
fn select_response(data: &[u8]) -> SelectResponse {
    let response = SelectResponse::parse_from_bytes(data).expect("a response is well-formed");
    assert!(!response.has_error() || response.chunks.is_empty());
    response
}

/// Fuzzes a job with its type, one key and value, and its plan.
pub fn sql_plan(data: &[u8]) {
    let mut input = Input(data);
    let (kind, pair) = (
        DAG + i64::from(input.byte() % 3),
        (input.bytes(), input.bytes()),
    );
    let result = run(kind, input.0.to_vec(), pair);
    assert_eq!(result, run(kind, input.0.to_vec(), pair));
    if let (DAG, Ok(data)) = (kind, result) {
        select_response(&data);
    }
}

/// Fuzzes a scan with its kind, the types of its columns, a key and a value. Both encodings of the
/// response have the row, or the same error.
pub fn sql_row(data: &[u8]) {
    let (mut input, mut plan) = (Input(data), DAGRequest::default());
    let (is_index, has_common_handle, types) = (input.flag(), input.flag(), input.bytes());
    let columns = types.iter().zip(1..).map(|(tp, id)| {
        let mut column = ColumnInfo::default();
        column.set_column_id(id);
        column.set_tp((*tp).into());
        column
    });
    let primary_ids = Vec::from_iter(has_common_handle.then_some(types.len() as i64));
    let scan = plan.executors.push_default();
    if is_index {
        scan.set_tp(ExecType::TypeIndexScan);
        scan.mut_idx_scan().columns = columns.collect();
        scan.mut_idx_scan().primary_column_ids = primary_ids;
    } else {
        scan.mut_tbl_scan().columns = columns.collect();
        scan.mut_tbl_scan().primary_column_ids = primary_ids;
    }
    plan.output_offsets = (0..types.len() as u32).collect();
    let pair = (input.bytes(), input.0);
    let [default, chunk] = [EncodeType::TypeDefault, EncodeType::TypeChunk].map(|encoding| {
        plan.set_encode_type(encoding);
        let response = select_response(&run(DAG, plan.write_to_bytes().ok()?, pair).ok()?);
        assert_eq!(response.chunks.len(), usize::from(!response.has_error()));
        Some(response.error)
    });
    assert_eq!(default, chunk);
}

/// Fuzzes a JSON path, and a document in its binary form and as text.
pub fn sql_json(data: &[u8]) {
    let mut input = Input(data);
    let path = Path::parse(input.bytes());
    for document in [Json::decode(input.0), Json::parse(input.0)]
        .into_iter()
        .flatten()
    {
        // Text may be nested deeper than a stored document.
        let Ok(stored) = document.encode() else {
            continue;
        };
        let decoded = Json::decode(&stored).expect("an encoded document decodes");
        assert!(decoded.compare(&document).is_eq());
        assert_eq!(decoded.to_string(), document.to_string());
        assert_eq!(decoded.encode().as_ref(), Ok(&stored));

        if let Ok(path) = &path {
            let selected = select(JsonRef::new(&stored), path, &mut Meter::new(usize::MAX));
            let selected = selected.expect("an encoded document can be searched");
            assert!(selected.len() <= 1 || path.is_multi_valued());
        }
    }
}
