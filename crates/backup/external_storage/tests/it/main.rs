//! Object stores through the public API, against a server on loopback and with explicit
//! credentials.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod azure;
mod gcs;
mod s3;

use std::sync::Arc;
use std::time::Duration;

use external_storage::{Environment, ExternalStorage, Opener, Result, Retry, parse_url};
use kvproto_messages::brpb::StorageBackend;
use runtime::Runtime;

fn open(backend: &StorageBackend) -> Result<Arc<dyn ExternalStorage>> {
    let runtime = Runtime::system("storage", 1).unwrap();

    Opener::new(
        Environment::of_process(),
        Retry::new(&runtime, Duration::from_mins(2)),
    )
    .open(backend)
}

fn storage(url: &str) -> Arc<dyn ExternalStorage> {
    open(&parse_url(url).unwrap()).unwrap()
}

/// Returns the bytes of an object that takes two requests.
fn large_object() -> Vec<u8> {
    b"prime length.".repeat(700_000)
}

/// Writes and reads an empty, a small and a large object, in this order.
fn assert_round_trips(storage: &dyn ExternalStorage) {
    assert_eq!(storage.read_all("1/a.sst"), Ok(None));

    for bytes in [Vec::new(), b"small".to_vec(), large_object()] {
        storage.write_all("1/a.sst", &bytes).unwrap();

        let mut reader = storage.open("1/a.sst").unwrap();
        let chunks = Vec::from_iter(std::iter::from_fn(|| reader.next_chunk().unwrap()));

        assert!(chunks.concat() == bytes);
        assert!(storage.read_all("1/a.sst").unwrap() == Some(bytes));
    }
}

fn assert_first_writer_wins(storage: &dyn ExternalStorage) {
    assert_eq!(storage.write_once("lock", b"first"), Ok(b"first".to_vec()));

    // This writer has looked for the object before the first one has created it.
    storage.write_if_absent("lock", b"second").unwrap();

    assert_eq!(storage.write_once("lock", b"third"), Ok(b"first".to_vec()));
}
