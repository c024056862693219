//! Tests of whole requests.

#![allow(clippy::unwrap_used, reason = "these are tests")]

mod bad_plans;
mod functions;
mod index_lookup;
mod limits;
mod operators;
mod replay;

use coprocessor::{DAG, Job, JobOptions, Progress};
use protobuf::Message as _;
use runtime::{Rng, Stepper};
use sql_scripts::Table;
use sql_types::Result;
use tipb::{DAGRequest, SelectResponse};

/// The key and the value of a scanned row.
type Pair = (Vec<u8>, Vec<u8>);

const TABLE_ID: i64 = 45;
const COMMIT_TS: u64 = 7;

fn options() -> JobOptions {
    JobOptions {
        paging_size: 0,
        is_streamed: false,
        key_prefix_bytes: 0,
        memory_max: 64 << 20,
        clock: Stepper::new(0).runtime().clock,
        rng: Rng::from_seed(0),
    }
}

fn job(kind: i64, plan: &[u8], paging_size: u64) -> Result<Job> {
    let options = JobOptions {
        paging_size,
        ..options()
    };

    Job::new(kind, &plan.to_vec().into(), options)
}

fn dag_job(request: &DAGRequest, options: JobOptions) -> Result<Job> {
    Job::new(DAG, &request.write_to_bytes().unwrap().into(), options)
}

/// Encodes a row that is written as literals.
fn pair_of(table: &Table, row: &str) -> Pair {
    let (handle, value) = table.encode_row(row);

    (Table::row_key(TABLE_ID, handle), value)
}

/// Runs a job, and removes the rows that it has taken.
fn run(mut job: Job, rows: &mut &[Pair]) -> Result<Vec<u8>> {
    while let Some((key, value)) = rows.split_off_first() {
        if job.push(key, value, COMMIT_TS) && job.process()? != Progress::More {
            assert_eq!(job.last_key(), key);
            break;
        }
    }

    Ok(job.finish()?.data)
}

/// Runs a DAG request on rows that are in the order of its scan.
fn select(request: &DAGRequest, mut rows: &[Pair]) -> Result<SelectResponse> {
    let data = run(dag_job(request, options())?, &mut rows)?;

    Ok(SelectResponse::parse_from_bytes(&data).unwrap())
}
