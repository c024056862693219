//! Scans that cross the boundaries of their region return the part inside it.

use engine_traits::{Cf, KvEngine as _, WriteBatch as _, WriteOptions};
use storage::{RawScanRequest, ScanOptions};
use txn_types::{Write, WriteType};

use super::*;

/// A store whose region has the keys from `d` up to `k`; what lies beside it, the store has all the
/// same.
fn store(bound: fn(&[u8]) -> Key) -> Store {
    let mut region = local_region();
    let [start, end] = [b"d", b"k"].map(|key| bound(key).into_encoded());
    region.region.set_start_key(start);
    region.region.set_end_key(end);
    Store::of_region(1, &region)
}

fn fill(store: &Store, entry: impl Fn(u8) -> (Cf, Key, Vec<u8>)) {
    let mut batch = store.disk.write_batch();
    for name in b'a'..=b'z' {
        let (cf, key, value) = entry(name);
        batch.put(cf, &keys::data_key(key.as_encoded()), &value);
    }
    store.disk.write(batch, &WriteOptions::SYNCED).unwrap();
}

const RANGES: [(&str, &str, &str); 9] = [
    ("", "", "defghij"),
    ("", "f", "de"),
    ("a", "f", "de"),
    ("f", "", "fghij"),
    ("f", "z", "fghij"),
    ("d", "k", "defghij"),
    ("a", "c", ""),
    ("m", "z", ""),
    ("m", "", ""),
];

#[test]
fn scan_returns_the_part_inside_the_region() {
    let store = store(Key::from_raw);
    fill(&store, |name| {
        let write = Write::new(WriteType::Put, 10.into(), Some(b"v".to_vec()));
        let key = Key::from_raw(&[name]).append_ts(11.into());
        (Cf::Write, key, write.as_ref().to_bytes())
    });
    for (from, to, expected) in RANGES {
        for reverse in [false, true] {
            let ctx = Store::<ApiV1>::context(NEAR);
            let key = |name: &str| Key::from_raw(name.as_bytes());
            let given = |name: &str| (!name.is_empty()).then(|| key(name));
            let (start, end) = match reverse {
                false => (key(from), given(to)),
                true => (key(to), given(from)),
            };
            let options = ScanOptions {
                limit: 100,
                reverse,
                ..ScanOptions::default()
            };
            let scan = store
                .storage
                .scan(ctx, start, end, options, 20.into(), tracker());
            let found = store.run(scan).unwrap().into_iter();
            let mut found: Vec<u8> = found.flat_map(|pair| pair.unwrap().0).collect();
            if reverse {
                found.reverse();
            }
            assert_eq!(found, expected.as_bytes(), "[{from}, {to}) {reverse}");
        }
    }
}

#[test]
fn raw_scan_returns_the_part_inside_the_region() {
    let store = store(|key| Key::from_encoded(key.to_vec()));
    fill(&store, |name| {
        (Cf::Default, Key::from_encoded(vec![name]), b"v".to_vec())
    });
    for (from, to, expected) in RANGES {
        for reverse in [false, true] {
            let bytes = |name: &str| name.as_bytes().to_vec();
            let given = |name: &str| Some(bytes(name)).filter(|name| !name.is_empty());
            let (start, end) = match reverse {
                false => (bytes(from), given(to)),
                true => (bytes(to), given(from)),
            };
            let request = RawScanRequest {
                start,
                end,
                limit: 100,
                key_only: false,
                reverse,
            };
            let (ctx, cf) = (Store::<ApiV1>::context(NEAR), String::new());
            let scan = store.storage.raw_scan(ctx, cf, request, tracker());
            let found = store.run(scan).unwrap().into_iter();
            let mut found: Vec<u8> = found.flat_map(|(key, _)| key).collect();
            if reverse {
                found.reverse();
            }
            assert_eq!(found, expected.as_bytes(), "[{from}, {to}) {reverse}");
        }
    }
}
