//! Keys, transactions and scans at and above their limits.

use embedded::{Db, Error, TryStreamExt as _, block_on};

use crate::put;

const MIB: usize = 1 << 20;

#[test]
fn oversized_commit_is_rejected_and_writes_nothing() {
    let db = Db::in_memory().unwrap();

    for (key_bytes, value_bytes) in [(8192, 1), (1, 64 * MIB)] {
        let result = block_on(db.transact(async |txn| {
            txn.put("small", "1").await?;
            txn.put(vec![0; key_bytes], vec![0; value_bytes]).await
        }));

        assert!(matches!(result, Err(Error::Rejected(_))), "{result:?}");
        assert_eq!(block_on(db.get("small")), Ok(None));
    }
}

#[test]
fn scan_returns_values_that_together_exceed_the_memory_quota() {
    let db = Db::in_memory().unwrap();
    let value = vec![7; 63 * MIB];
    for key in 0..5 {
        put(&db, &[key], &value).unwrap();
    }

    let snapshot = block_on(db.snapshot()).unwrap();
    let lengths = snapshot.scan(..).map_ok(|(_, value)| value.len());

    assert_eq!(block_on(lengths.try_collect()), Ok(vec![value.len(); 5]));
}
