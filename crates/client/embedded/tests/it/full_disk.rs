//! A database on a small file system, which it fills itself.

use std::time::Duration;

use embedded::{Db, Error};
use runtime::Rng;
use test_case::test_case;
use test_cluster::{SmallDisk, Wait};

use crate::put;

const VALUE_BYTES: usize = 500_000;

fn incompressible_value() -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    Rng::from_seed(1).fill(&mut value);
    value
}

#[test_case(24; "smaller than a memtable")]
#[test_case(100; "larger than the WAL")]
#[tokio::test]
async fn database_that_has_filled_its_disk_opens_and_deletes(disk_mib: u64) {
    let Some((_disk, home)) = SmallDisk::mount(disk_mib).unwrap() else {
        return;
    };
    let path = home.path().join("data");
    let value = incompressible_value();

    let db = Db::open(&path).unwrap();
    let mut key_count = 0_u64;
    let error = loop {
        match put(&db, &key_count.to_be_bytes(), &value) {
            Ok(()) => key_count += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(error, Error::Unavailable(_)), "{error}");

    let stored_mib = (key_count * VALUE_BYTES as u64) >> 20;
    assert!(stored_mib >= disk_mib / 2, "only {stored_mib} MiB fit");

    drop(db);
    let db = Db::open(&path).unwrap();

    // The other keys do not fit into the free space, so no single compaction may copy them.
    let (some_keys, other_keys): (Vec<_>, Vec<_>) = (0..key_count).partition(|key| key % 4 == 0);

    for keys in [some_keys, other_keys] {
        for key in keys.iter().map(|key| key.to_be_bytes()) {
            assert!(db.get(key).await.unwrap().unwrap() == value);

            let deletion = db.transact(async |txn| txn.delete(key).await);
            deletion.await.unwrap();
        }

        // GC frees the space, so that half as many values fit again.
        let mut wait = Wait::up_to(Duration::from_mins(1));

        for key in &keys[..keys.len() / 2] {
            while let Err(error) = put(&db, &key.to_be_bytes(), &value) {
                wait.pause(error).await;
            }
        }
    }
}
