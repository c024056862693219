//! `tikv-client` on many small regions, the setup that its own tests need: regions of 10 keys on
//! three stores.

use std::collections::BTreeMap;

use test_cluster::PdServer;
use tikv_client::Value;

use crate::clients;
use crate::replicas::{until, until_replicated, voters};
use crate::servers::start_stores;

const SMALL_REGIONS: &str = "[coprocessor]\nregion-max-keys = 10\nregion-split-keys = 7\n\
    batch-split-limit = 100\n[raftstore]\nregion-split-check-diff = \"1B\"\n\
    split-region-check-tick-interval = \"100ms\"\nraft-base-tick-interval = \"100ms\"\n";
const STORES: usize = 3;
const KEYS: u32 = 400;
/// The regions that there must be at least.
const REGIONS: usize = 40;

fn key(number: u32) -> String {
    format!("key{number:05}")
}

#[tokio::test]
async fn the_client_works_on_forty_regions_of_three_stores() {
    let pd = PdServer::start().await.unwrap();
    let endpoint = pd.address().to_string();
    let mut servers = start_stores(&pd, STORES, SMALL_REGIONS).await;
    until_replicated(&endpoint).await;

    // Raw keys do not count towards the limit, so transactional keys make the regions.
    let client = clients::transactional(&servers[1]).await;
    clients::write_all(&client, (0..KEYS).map(|number| (key(number), "mark"))).await;
    let raw = clients::raw(&servers[0]).await;
    let mut wanted: BTreeMap<String, String> = BTreeMap::new();
    for number in 0..KEYS {
        let value = format!("first {number}");
        raw.put(key(number), value.clone()).await.unwrap();
        wanted.insert(key(number), value);
    }

    let whole = ("three replicas", REGIONS);
    until(&endpoint, whole, |region, _| voters(region) == STORES).await;

    // Every kind of request that spans region boundaries.
    let pairs: Vec<(String, String)> = (0..KEYS)
        .step_by(3)
        .map(|number| (key(number), format!("second {number}")))
        .collect();
    wanted.extend(pairs.iter().cloned());
    raw.batch_put(pairs).await.unwrap();
    let (from, to) = (key(100), key(130));
    raw.delete_range(from.clone()..to.clone()).await.unwrap();
    wanted.retain(|key, _| *key < from || *key >= to);
    let found = raw
        .scan("key".to_owned().."kez".to_owned(), KEYS)
        .await
        .unwrap();
    assert_eq!(BTreeMap::from_iter(clients::texts(found)), wanted);
    let got = raw.batch_get((0..KEYS).map(key)).await.unwrap();
    assert_eq!(got.len(), wanted.len());
    // It ends where it should, not at the end of all regions.
    let some = raw.scan(key(95)..=key(131), 50).await.unwrap();
    assert_eq!(some.len(), 7);

    let pairs = (0..KEYS).map(|number| (format!("txn{number:05}"), number.to_string()));
    clients::write_all(&client, pairs).await;
    let mut transaction = client.begin_pessimistic().await.unwrap();
    let all = transaction
        .scan("txn".to_owned().."txo".to_owned(), KEYS + 1)
        .await
        .unwrap();
    assert_eq!(all.count(), KEYS as usize);
    let read: Option<Value> = transaction
        .get_for_update("txn00200".to_owned())
        .await
        .unwrap();
    assert_eq!(read.as_deref(), Some(b"200".as_slice()));
    // What it changes is in several regions.
    for number in (0..KEYS).step_by(100) {
        let key = format!("txn{number:05}");
        let value = transaction.get_for_update(key.clone()).await.unwrap();
        assert_eq!(value, Some(number.to_string().into_bytes()));
        transaction.put(key, "changed".to_owned()).await.unwrap();
    }
    transaction.commit().await.unwrap();
    let mut later = client.begin_optimistic().await.unwrap();
    for number in (0..KEYS).step_by(100) {
        let value = later.get(format!("txn{number:05}")).await.unwrap();
        assert_eq!(value.as_deref(), Some(b"changed".as_slice()));
    }
    later.rollback().await.unwrap();
    for server in &mut servers {
        server.check_healthy().unwrap();
    }
}
