//! A program that must compile and pass with both `embedded` and `client`. The parent module
//! chooses the crate.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use futures::{FutureExt as _, TryStreamExt as _};
use runtime::Rng;

use super::{Db, Error, Scan, TransactionOptions};

type Pair = (Vec<u8>, Vec<u8>);
type Model = BTreeMap<Vec<u8>, Vec<u8>>;

/// Runs on an empty database. The result's type shows that every future is `Send`.
pub(super) fn run(db: &Db) -> BoxFuture<'_, ()> {
    let steps = async move {
        reads_equal_a_model(db).await;
        snapshot_has_no_later_commit(db).await;
        only_written_and_locked_keys_conflict(db).await;
        insert_rejects_a_key_with_a_value(db).await;
        error_of_the_body_discards_the_writes(db).await;

        db.clone().close().await;
    };
    steps.boxed()
}

/// Returns one of about 1,400 keys, many of which are prefixes or direct neighbours of others.
fn random_key(rng: &Rng) -> Vec<u8> {
    const BYTES: [u8; 4] = [0, 1, b'k', 0xff];

    let length = rng.below(12).min(5);
    (0..length).map(|_| BYTES[rng.below(4) as usize]).collect()
}

/// Returns a scan and its result.
fn random_scan(rng: &Rng, model: &Model) -> (Scan, Vec<Pair>) {
    let start = random_key(rng);
    let end = random_key(rng);

    let select = |is_selected: &dyn Fn(&Vec<u8>) -> bool| -> Vec<Pair> {
        let pairs = model.clone().into_iter();
        pairs.filter(|(key, _)| is_selected(key)).collect()
    };
    let (mut scan, mut pairs) = match rng.below(5) {
        0 => (Scan::from(..), select(&|_| true)),
        1 => (Scan::from(&start..), select(&|key| *key >= start)),
        2 => (Scan::from(..&end), select(&|key| *key < end)),
        3 => (Scan::prefix(&start), select(&|key| key.starts_with(&start))),
        _ => {
            let range = start..=end;
            (range.clone().into(), select(&|key| range.contains(key)))
        }
    };

    if rng.chance(1, 2) {
        scan = scan.reverse();
        pairs.reverse();
    }
    if rng.chance(1, 4) {
        scan = scan.keys_only();
        pairs.iter_mut().for_each(|(_, value)| value.clear());
    }
    if rng.chance(1, 2) {
        let limit = [0, 1, 2, 200][rng.below(4) as usize];
        scan = scan.limit(limit);
        pairs.truncate(limit);
    }
    (scan, pairs)
}

async fn reads_equal_a_model(db: &Db) {
    let rng = Rng::from_seed(1);
    let mut model = Model::new();

    for round in 0..8 {
        let old_model = model.clone();
        let old_snapshot = db.snapshot().await.unwrap();
        let mut txn = db.begin().await.unwrap();

        for _ in 0..300 {
            let key = random_key(&rng);

            if rng.chance(1, 3) {
                txn.delete(&key).await.unwrap();
                model.remove(&key);
            } else {
                // Empty, inside the write record, or in the default column family.
                let value = vec![round; [0, 8, 300][rng.below(3) as usize]];
                txn.put(&key, value.clone()).await.unwrap();
                model.insert(key, value);
            }
        }

        for _ in 0..30 {
            let (scan, expected) = random_scan(&rng, &model);
            let found: Vec<Pair> = txn.scan(scan.clone()).try_collect().await.unwrap();
            assert_eq!(found, expected, "{scan:?}");

            let key = random_key(&rng);
            assert_eq!(txn.get(&key).await.unwrap().as_ref(), model.get(&key));
        }

        let keys = Vec::from_iter(old_model.keys().chain(model.keys()).cloned());
        assert_eq!(txn.batch_get(&keys).await.unwrap(), model);
        txn.commit().await.unwrap();

        let found: Model = old_snapshot.scan(..).try_collect().await.unwrap();
        assert_eq!(found, old_model);
        assert_eq!(old_snapshot.batch_get(&keys).await.unwrap(), old_model);
    }
}

async fn snapshot_has_no_later_commit(db: &Db) {
    let mut txn = db.begin().await.unwrap();
    let snapshot = db.snapshot().await.unwrap();
    assert!(txn.start_timestamp() < snapshot.timestamp());

    txn.put("late", "1").await.unwrap();
    let commit_ts = txn.commit().await.unwrap().unwrap();

    assert!(snapshot.timestamp() < commit_ts);
    assert_eq!(snapshot.get("late").await, Ok(None));
    assert_eq!(db.get("late").await, Ok(Some(b"1".to_vec())));
}

async fn only_written_and_locked_keys_conflict(db: &Db) {
    let reader = db.begin().await.unwrap();
    reader.get("shared").await.unwrap();

    let mut writer = db.begin().await.unwrap();
    writer.delete("shared").await.unwrap();

    let mut updater = db.begin().await.unwrap();
    updater.get_for_update("shared").await.unwrap();

    let mut locker = db.begin().await.unwrap();
    locker.lock(["shared"]).await.unwrap();

    let winner = db.transact(async |txn| txn.put("shared", "1").await);
    winner.await.unwrap();
    assert_eq!(reader.commit().await, Ok(None));

    for mut loser in [writer, updater, locker] {
        loser.put("loser", "1").await.unwrap();
        let error = loser.commit().await.unwrap_err();

        assert!(error.is_retryable());
        assert!(matches!(error, Error::Conflict { key, .. } if key == b"shared"));
    }
    assert_eq!(db.get("loser").await, Ok(None));
}

async fn insert_rejects_a_key_with_a_value(db: &Db) {
    let first = db.transact(async |txn| txn.insert("unique", "1").await);
    first.await.unwrap();

    let mut txn = db.begin().await.unwrap();
    let error = txn.insert("unique", "2").await.unwrap_err();
    assert!(matches!(error, Error::AlreadyExists { key, .. } if key == b"unique"));

    txn.commit().await.unwrap();
    assert_eq!(db.get("unique").await, Ok(Some(b"1".to_vec())));
}

async fn error_of_the_body_discards_the_writes(db: &Db) {
    #[derive(Debug, PartialEq)]
    enum OrderError {
        SoldOut,
        Database(Error),
    }

    impl From<Error> for OrderError {
        fn from(error: Error) -> OrderError {
            OrderError::Database(error)
        }
    }

    let order = db.transact_with(TransactionOptions::optimistic(), async |txn| {
        txn.put("order", "1").await?;
        Err::<(), _>(OrderError::SoldOut)
    });
    assert_eq!(order.await, Err(OrderError::SoldOut));

    let mut txn = db.begin().await.unwrap();
    txn.put("order", "2").await.unwrap();
    txn.rollback().await.unwrap();

    assert_eq!(db.get("order").await, Ok(None));
}
