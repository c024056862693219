//! Keys, transactions and scans at and above their limits.

use embedded::{Db, Error, TryStreamExt as _, block_on};

use crate::put;

const MIB: usize = 1 << 20;
/// The longest key whose encoding fits into 8 KiB.
const KEY_BYTES_MAX: usize = 7279;

#[test]
fn longest_key_is_accepted() {
    let db = Db::in_memory().unwrap();
    let key = [1; KEY_BYTES_MAX];

    put(&db, &key, b"value").unwrap();
    assert_eq!(block_on(db.get(key)), Ok(Some(b"value".to_vec())));
}

#[test]
fn oversized_commit_is_rejected_and_writes_nothing() {
    let db = Db::in_memory().unwrap();

    for (key_bytes, value_bytes) in [(KEY_BYTES_MAX + 1, 1), (1, 64 * MIB)] {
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
