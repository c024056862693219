//! The flashback workload: a key range is restored to an earlier version while other clients write
//! to it, and must then equal that version.

use kvproto::kvrpcpb::{FlashbackToVersionRequest, PrepareFlashbackToVersionRequest};
use txn_types::{Key, TimeStamp};

use crate::client::{Client, Reply};
use crate::request::Request;
use crate::transactions::Writes;

/// The range to restore. No other workload has keys in it, but they share its regions.
const RANGE: [&[u8]; 2] = [b"0", b"1"];
const KEYS: [&[u8]; 4] = [b"0/0", b"0/1", b"0/2", b"0/3"];

/// Returns whether this key is in the flashback range. A flashback aborts transactions key by key,
/// so their outcomes there cannot be checked.
pub(crate) fn has(key: &[u8]) -> bool {
    RANGE[0] <= key && key < RANGE[1]
}

/// Writes a random subset of the keys.
pub(crate) async fn write(client: &Client) {
    let (start, _guard) = client.cluster.pd.begin().await;
    let mut writes = Writes::new();
    for key in KEYS {
        if client.cluster.rng.chance(1, 2) {
            writes.insert(key.to_vec(), start.to_string().into_bytes());
        }
    }
    if !writes.is_empty() {
        client.write(start, &writes).await;
    }
}

async fn read(client: &Client, ts: TimeStamp) -> Vec<Option<Vec<u8>>> {
    let mut found = Vec::new();
    for key in KEYS {
        found.push(client.get(key, ts).await);
    }
    found
}

/// Restores the range to a recent version and checks the result.
pub(crate) async fn restore(client: &Client) {
    let pd = &client.cluster.pd;
    let (version, _guard) = pd.begin().await;
    let expected = read(client, version).await;
    client.pause(1_000).await;
    let start = pd.timestamp().await;
    let prepare = |start_key: Vec<u8>| PrepareFlashbackToVersionRequest {
        start_ts: start.into_inner(),
        version: version.into_inner(),
        start_key,
        end_key: RANGE[1].to_vec(),
        ..Default::default()
    };
    while !everywhere(client, prepare).await {
        client.pause(100).await;
    }

    // Every retry uses the same commit timestamp.
    let commit = pd.timestamp().await;
    let restore = |start_key: Vec<u8>| FlashbackToVersionRequest {
        start_ts: start.into_inner(),
        version: version.into_inner(),
        commit_ts: commit.into_inner(),
        start_key,
        end_key: RANGE[1].to_vec(),
        ..Default::default()
    };
    // After a lost response the client starts over, and finished work is skipped. A region that has
    // finished the flashback cannot be prepared again, so only the second phase shows when all
    // regions are done.
    while !everywhere(client, restore).await {
        client.pause(100).await;
        everywhere(client, prepare).await;
    }
    let found = read(client, commit).await;
    assert_eq!(
        found, expected,
        "at {commit}, after a flashback to {version}"
    );
    client.cluster.count("flashback completed");
}

/// Sends a request to every region of the range. Returns false if any of them fails.
async fn everywhere<R: Request<()>>(client: &Client, request_from: impl Fn(Vec<u8>) -> R) -> bool {
    let mut from = RANGE[0].to_vec();
    loop {
        let encoded = Key::from_raw(&from);
        let Some(route) = client.cluster.pd.current_route(encoded.as_encoded()) else {
            return false;
        };
        let end = route.region.get_end_key().to_vec();
        let reply = client.send_to(route.context(), request_from(from));
        match reply.await {
            Reply::Response(Ok(())) => {}
            Reply::Response(Err(error)) => {
                client
                    .cluster
                    .log_event(format!("flashback failed: {error}"));
                return false;
            }
            Reply::Unreachable | Reply::Lost => return false,
        }
        if end.is_empty() || end.as_slice() >= RANGE[1] {
            return true;
        }
        from = Key::from_encoded(end).to_raw().unwrap();
    }
}
