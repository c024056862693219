//! A range is compacted for the bytes that it has lost, however few records held them.

use engine_mem::MemEngine;
use engine_traits::{Cf, KvEngine as _, WriteBatch as _, WriteOptions};
use gc::{Data, Pass};
use test_case::test_case;
use txn_types::{TimeStamp, WriteType};

use crate::store::{Record, put, version, versioned};

const ROWS: u32 = 6000;
/// Every row at a multiple of this has a large value.
const LARGE_ROW_STEP: usize = 20;
const LARGE_BYTES: usize = 60_000;
const SMALL_BYTES: usize = 400;

fn put_value(engine: &MemEngine, row: u32, bytes: usize) {
    let record = version(&row.to_be_bytes(), 11);
    put(engine, &record);

    let value_key = versioned(&record.key, record.start);

    let mut batch = engine.write_batch();
    batch.put(Cf::Default, &value_key, &vec![0; bytes]);
    engine.write(batch, &WriteOptions::SYNCED).unwrap();
}

#[test_case(0, LARGE_ROW_STEP => true; "all large values")]
#[test_case(0, 10 * LARGE_ROW_STEP => false; "a tenth of the large values")]
#[test_case(1, LARGE_ROW_STEP => false; "as many small values")]
fn deleted_bytes_thin_out_a_range(first_deleted_row: u32, deleted_row_step: usize) -> bool {
    let engine = MemEngine::new();

    for row in 0..ROWS {
        let is_large = (row as usize).is_multiple_of(LARGE_ROW_STEP);
        put_value(
            &engine,
            row,
            if is_large { LARGE_BYTES } else { SMALL_BYTES },
        );
    }
    for row in (first_deleted_row..ROWS).step_by(deleted_row_step) {
        let deletion = Record {
            kind: WriteType::Delete,
            long: false,
            ..version(&row.to_be_bytes(), 21)
        };
        put(&engine, &deletion);
    }

    let mut pass = Pass::new(engine, Data::Transactions, TimeStamp::new(30), 0);
    loop {
        if let Some(range) = pass.step(100).unwrap().walked {
            return range.is_thinned_out;
        }
    }
}
