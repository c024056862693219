//! API V1TTL and V2 through `tikv-client`: values with a TTL, raw data beside transactions in a
//! keyspace, both across restarts, and data directories of another API version.
//!
//! In a keyspace every range of the client has an end, and its scan of such a range continues until
//! it has as many pairs as requested. Scans here therefore request only as many as exist.

use std::time::Duration;

use kvproto::kvrpcpb::{RawScanRequest, UnsafeDestroyRangeRequest};
use test_cluster::{TikvServer, Wait, allocated_bytes};
use test_tools::requests;
use tikv_client::{Key, KvPair, RawClient};

use crate::clients::{self, begin, incompressible, owned, read, texts, write};
use crate::servers::get_json;
use crate::wire::{Outcome, Wire, destroy_range};

const V1TTL: &str = "[storage]\nenable-ttl = true";
const V2: &str = "[storage]\napi-version = 2\nenable-ttl = true";

/// How long a value that lives for seconds may take to be gone, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

async fn start(format: &str) -> TikvServer {
    TikvServer::builder().config(format).start().await.unwrap()
}

fn bytes(text: &str) -> Vec<u8> {
    text.as_bytes().to_vec()
}

async fn until_gone(client: &RawClient, key: &str) {
    let mut wait = Wait::up_to(TIMEOUT);
    while client.get(bytes(key)).await.unwrap().is_some() {
        wait.pause(format!("{key} does not expire")).await;
    }
}

/// Every raw operation with values that live for ever, for long, and for a moment.
async fn values_expire(server: &mut TikvServer, client: &RawClient) {
    client.put(bytes("ever"), bytes("1")).await.unwrap();
    client
        .put_with_ttl(bytes("long"), bytes("2"), 1000)
        .await
        .unwrap();
    client
        .put_with_ttl(bytes("moment"), bytes("3"), 1)
        .await
        .unwrap();
    let ttl = async |key: &str| client.get_key_ttl_secs(bytes(key)).await.unwrap();
    assert_eq!(ttl("ever").await, Some(0));
    assert!((900..=1000).contains(&ttl("long").await.unwrap()));
    assert_eq!(ttl("none").await, None);
    until_gone(client, "moment").await;
    assert_eq!(ttl("moment").await, None);
    let found = client
        .scan("a".to_owned().."z".to_owned(), 2)
        .await
        .unwrap();
    assert_eq!(texts(found), owned(&[("ever", "1"), ("long", "2")]));
    let found = client
        .batch_get(["moment", "long", "ever"].map(str::to_owned))
        .await
        .unwrap();
    assert_eq!(found.len(), 2);

    let batch = owned(&[("p", "1"), ("q", "2")]);
    client
        .batch_put_with_ttl(batch, vec![0, 500])
        .await
        .unwrap();
    assert_eq!(ttl("p").await, Some(0));
    assert!((400..=500).contains(&ttl("q").await.unwrap()));

    // A swap sees an expired value as absent.
    let atomic = client.with_atomic_for_cas();
    client
        .put_with_ttl(bytes("swapped"), bytes("old"), 1)
        .await
        .unwrap();
    until_gone(client, "swapped").await;
    let swap = atomic.compare_and_swap(bytes("swapped"), None, bytes("new"));
    assert_eq!(swap.await.unwrap(), (None, true));
    assert_eq!(
        client.get(bytes("swapped")).await.unwrap(),
        Some(bytes("new"))
    );

    // An expired value stays away, and the others stay, when the server comes back.
    server.kill().unwrap();
    server.restart().await.unwrap();
    assert_eq!(client.get(bytes("moment")).await.unwrap(), None);
    assert_eq!(client.get(bytes("ever")).await.unwrap(), Some(bytes("1")));
    assert!((1..=1000).contains(&ttl("long").await.unwrap()));
    // What is written after a restart covers what was written before.
    client.put(bytes("ever"), bytes("after")).await.unwrap();
    assert_eq!(
        client.get(bytes("ever")).await.unwrap(),
        Some(bytes("after"))
    );
    client.delete(bytes("ever")).await.unwrap();
    assert_eq!(client.get(bytes("ever")).await.unwrap(), None);
    client
        .delete_range("a".to_owned().."z".to_owned())
        .await
        .unwrap();
    assert_eq!(client.get(bytes("long")).await.unwrap(), None);
}

async fn config_says(server: &TikvServer, api_version: u64, enable_ttl: bool) {
    let config = get_json(server.status_address(), "/config").await;
    assert_eq!(config["storage"]["api-version"], api_version);
    assert_eq!(config["storage"]["enable-ttl"], enable_ttl);
}

#[tokio::test]
async fn v1ttl() {
    let mut server = start(V1TTL).await;
    config_says(&server, 1, true).await;
    let client = clients::raw(&server).await;
    values_expire(&mut server, &client).await;

    // It is for raw data only.
    let transactions = clients::transactional(&server).await;
    let mut transaction = begin(&transactions).await;
    let error = transaction.get(bytes("k")).await.unwrap_err();
    assert!(
        format!("{error:?}").contains("Api version in request does not match"),
        "{error:?}"
    );
    server.stop().await.unwrap();
}

#[tokio::test]
async fn v2_raw() {
    let mut server = start(V2).await;
    config_says(&server, 2, true).await;
    let client = clients::raw_in_keyspace(&server).await;
    values_expire(&mut server, &client).await;
    // A client without a keyspace uses V1, and its keys are in no keyspace.
    let v1_client = clients::raw(&server).await;
    let error = v1_client.get(bytes("k")).await.unwrap_err();
    assert!(
        format!("{error:?}").contains("Api version in request does not match"),
        "{error:?}"
    );
    server.stop().await.unwrap();
}

#[tokio::test]
async fn v2_transactions_beside_raw_data() {
    let mut server = start(V2).await;
    for round in 0..2 {
        // The client cannot take timestamps when its stream of them broke within a second.
        let raw = clients::raw_in_keyspace(&server).await;
        let client = clients::transactional_in_keyspace(&server).await;
        if round > 0 {
            assert_eq!(raw.get(bytes("k")).await.unwrap(), Some(bytes("raw 0")));
            assert_eq!(read(&client, "k").await.as_deref(), Some("first 0"));
        }
        raw.put(bytes("k"), bytes(&format!("raw {round}")))
            .await
            .unwrap();
        let first = format!("first {round}");
        let long = "long ".repeat(100);
        write(&client, &[("k", &first), ("l", "2"), ("m", &long)]).await;
        assert_eq!(read(&client, "k").await.as_deref(), Some(&first[..]));
        assert_eq!(read(&client, "m").await.as_deref(), Some(&long[..]));

        let mut transaction = begin(&client).await;
        let found: Vec<KvPair> = transaction
            .scan("k".to_owned().."m".to_owned(), 2)
            .await
            .unwrap()
            .collect();
        assert_eq!(texts(found), owned(&[("k", &first), ("l", "2")]));
        transaction.delete(bytes("l")).await.unwrap();
        transaction.commit().await.unwrap();
        assert_eq!(read(&client, "l").await, None);

        // Of two transactions on one key, the second to commit gets a write conflict.
        let (mut one, mut two) = (begin(&client).await, begin(&client).await);
        one.put(bytes("c"), bytes("one")).await.unwrap();
        two.put(bytes("c"), bytes("two")).await.unwrap();
        one.commit().await.unwrap();
        two.commit().await.unwrap_err();
        assert_eq!(read(&client, "c").await.as_deref(), Some("one"));

        let value = raw.get(bytes("k")).await.unwrap();
        assert_eq!(value, Some(bytes(&format!("raw {round}"))));
        let keys: Vec<Key> = raw
            .scan_keys("a".to_owned().."z".to_owned(), 1)
            .await
            .unwrap();
        assert_eq!(keys, [Key::from(bytes("k"))], "raw scans see raw data only");
        server.kill().unwrap();
        server.restart().await.unwrap();
    }
    server.stop().await.unwrap();
}

#[tokio::test]
async fn data_of_one_format_is_not_served_in_another() {
    let mut server = start(V2).await;
    let client = clients::raw_in_keyspace(&server).await;
    client.put(bytes("k"), bytes("v")).await.unwrap();
    server.stop().await.unwrap();
    for other in ["", V1TTL] {
        let home = server.copy_home().unwrap();
        let error = TikvServer::builder()
            .config(other)
            .start_in(home)
            .await
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("the data directory is in format V2"),
            "{error}"
        );
    }
    server.restart().await.unwrap();
    assert_eq!(client.get(bytes("k")).await.unwrap(), Some(bytes("v")));
    server.stop().await.unwrap();

    // An empty server may switch its API version.
    let mut empty = start("").await;
    empty.stop().await.unwrap();
    let mut moved = TikvServer::builder()
        .config(V2)
        .start_in(empty.copy_home().unwrap())
        .await
        .unwrap();
    let client = clients::raw_in_keyspace(&moved).await;
    client.put(bytes("k"), bytes("v")).await.unwrap();
    moved.stop().await.unwrap();
}

#[tokio::test]
async fn a_destroyed_range_takes_no_space() {
    const VALUE: usize = 64 << 10;
    const VALUES: u64 = 400;
    let mut server = TikvServer::builder().one_region().start().await.unwrap();
    let wire = Wire::connect(&server).await;
    for n in 0..VALUES {
        let request = requests::raw_put(format!("doomed {n:04}"), incompressible(VALUE));
        wire.serve(request).await;
    }
    for key in ["a", "z"] {
        wire.serve(requests::raw_put(key, "")).await;
    }
    let data = server.data_dir();
    let used = allocated_bytes(&data).unwrap();
    assert!(used > VALUES * VALUE as u64, "{used} bytes");
    wire.serve(destroy_range(b"d", b"e")).await;
    let left = allocated_bytes(&data).unwrap();
    assert!(left < VALUES * VALUE as u64 / 10, "{left} of {used} bytes");

    let mut request = RawScanRequest::default();
    request.set_limit(10);
    let response = wire.call(request).await;
    let keys: Vec<&[u8]> = response
        .get_kvs()
        .iter()
        .map(|pair| pair.get_key())
        .collect();
    assert_eq!(keys, [b"a", b"z"]);
    let rejected = wire
        .try_with::<UnsafeDestroyRangeRequest>(|request| request.set_end_key(Vec::new()))
        .await;
    assert!(
        matches!(&rejected, Outcome::Rejected(errors) if errors[0].contains("both bounds")),
        "{rejected:?}"
    );
    server.stop().await.unwrap();
}
