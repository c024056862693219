//! Raw RPCs on stores whose values expire and whose raw keys have versions, and the destruction of
//! ranges.

use api_version::{ApiV1, ApiV1Ttl, ApiV2, DESTROY_RAW_KEYS_SOURCE, KvFormat};
use kvproto::kvrpcpb::*;
use test_tools::requests;

use crate::fixture::Fixture;

/// A store, with the request context and the key prefix for its API version.
struct Store {
    fixture: Fixture,
    prefix: &'static [u8],
}

impl Store {
    fn new<F: KvFormat>() -> Store {
        Store {
            fixture: Fixture::in_format::<F>(),
            prefix: if F::HAS_VERSIONS { b"r\0\0\0" } else { b"" },
        }
    }

    fn context(&self) -> Context {
        let mut context = self.fixture.context();
        if !self.prefix.is_empty() {
            context.set_api_version(APIVersion::V2);
        }
        context
    }

    fn key(&self, name: &str) -> Vec<u8> {
        [self.prefix, name.as_bytes()].concat()
    }

    fn put(&self, name: &str, ttl: u64) -> RawPutResponse {
        let mut request = requests::raw_put(self.key(name), name);
        request.set_context(self.context());
        request.set_ttl(ttl);
        self.fixture.client.raw_put(&request).unwrap()
    }

    fn ttl(&self, name: &str) -> RawGetKeyTTLResponse {
        let mut request = RawGetKeyTTLRequest::default();
        request.set_context(self.context());
        request.set_key(self.key(name));
        self.fixture.client.raw_get_key_ttl(&request).unwrap()
    }

    fn names(&self) -> Vec<String> {
        let range = requests::range(self.key("a"), self.key("z"));
        let mut request = RawBatchScanRequest::default();
        request.set_context(self.context());
        request.mut_ranges().push(range);
        request.set_each_limit(100);
        let response = self.fixture.client.raw_batch_scan(&request).unwrap();
        let name = |pair: &KvPair| {
            assert!(!pair.has_error(), "{pair:?}");
            String::from_utf8(pair.get_key()[self.prefix.len()..].to_vec()).unwrap()
        };
        response.get_kvs().iter().map(name).collect()
    }

    fn destroy(&self, start: &[u8], end: &[u8]) -> UnsafeDestroyRangeResponse {
        let mut request = UnsafeDestroyRangeRequest::default();
        // Not a region request: only the cluster id in the context is checked.
        request.set_start_key(start.to_vec());
        request.set_end_key(end.to_vec());
        request
            .mut_context()
            .set_request_source(DESTROY_RAW_KEYS_SOURCE.to_owned());
        self.fixture.client.unsafe_destroy_range(&request).unwrap()
    }
}

fn time_to_live<F: KvFormat>() {
    let store = Store::new::<F>();
    assert_eq!(store.put("k", 1000), RawPutResponse::default());
    let response = store.ttl("k");
    assert!(
        (990..=1000).contains(&response.get_ttl()) && !response.get_not_found(),
        "{response:?}"
    );
    assert_eq!(store.put("k", 0), RawPutResponse::default());
    assert_eq!(store.ttl("k"), RawGetKeyTTLResponse::default());
    let absent = store.ttl("none");
    assert!(absent.get_not_found() && absent.get_error().is_empty());

    let mut request = RawCASRequest::default();
    request.set_context(store.context());
    request.set_key(store.key("k"));
    request.set_previous_value(b"k".to_vec());
    request.set_value(b"new".to_vec());
    request.set_ttl(500);
    let response = store.fixture.client.raw_compare_and_swap(&request).unwrap();
    assert!(response.get_succeed(), "{response:?}");
    assert!((490..=500).contains(&store.ttl("k").get_ttl()));
    request.set_previous_value(b"new".to_vec());
    request.set_delete(true);
    let response = store.fixture.client.raw_compare_and_swap(&request).unwrap();
    assert!(response.get_succeed(), "{response:?}");
    assert!(store.ttl("k").get_not_found());

    // The deprecated `ttl` field for all pairs is ignored.
    let mut request = RawBatchPutRequest::default();
    request.set_context(store.context());
    for name in ["a", "b"] {
        request.pairs.push(requests::pair(store.key(name), ""));
    }
    request.set_ttl(70);
    let client = &store.fixture.client;
    assert_eq!(
        client.raw_batch_put(&request).unwrap(),
        RawBatchPutResponse::default()
    );
    for name in ["a", "b"] {
        assert_eq!(store.ttl(name).get_ttl(), 0, "{name}");
    }
    request.set_ttls(vec![0, 30]);
    client.raw_batch_put(&request).unwrap();
    assert_eq!(store.ttl("a").get_ttl(), 0);
    assert!((20..=30).contains(&store.ttl("b").get_ttl()));
    request.set_ttls(vec![1, 2, 3]);
    assert_eq!(
        client.raw_batch_put(&request).unwrap().get_error(),
        "The length of ttls does not equal to the length of pairs"
    );
    assert_eq!(store.names(), ["a", "b"]);
}

#[test]
fn values_expire_in_v1ttl_and_v2() {
    time_to_live::<ApiV1Ttl>();
    time_to_live::<ApiV2>();
}

#[test]
fn a_store_without_time_to_live_says_so() {
    let store = Store::new::<ApiV1>();
    let text = "ttl is not enabled, but get put request with ttl";
    assert_eq!(store.put("k", 1).get_error(), text);
    assert_eq!(store.ttl("k").get_error(), text);
}

fn destroys<F: KvFormat>() {
    let store = Store::new::<F>();
    for name in ["aa", "bb", "cc"] {
        store.put(name, 0);
    }
    let response = store.destroy(&store.key("b"), &store.key("c"));
    assert_eq!(response, UnsafeDestroyRangeResponse::default());
    assert_eq!(store.names(), ["aa", "cc"]);
    store.put("bb", 0);
    assert_eq!(store.names(), ["aa", "bb", "cc"]);

    for (start, end, reason) in [
        (&b""[..], &b"z"[..], "both bounds must be given"),
        (b"a", b"", "both bounds must be given"),
        (b"", b"", "both bounds must be given"),
        (b"b", b"a", "the start lies after the end"),
        (b"a", &[b'z'; 9 << 10], "max key size exceeded"),
    ] {
        let response = store.destroy(start, end);
        assert!(response.get_error().contains(reason), "{response:?}");
        assert!(!response.has_region_error());
    }
    assert_eq!(
        store.destroy(b"a", b"a"),
        UnsafeDestroyRangeResponse::default()
    );
    assert_eq!(store.names(), ["aa", "bb", "cc"]);
}

#[test]
fn ranges_are_destroyed_in_every_format() {
    destroys::<ApiV1Ttl>();
    destroys::<ApiV2>();
    // Bounds are encoded in V1, raw keys are not: between these they fall alike.
    destroys::<ApiV1>();
}

#[test]
fn request_of_a_client_spares_the_raw_keys_of_api_v1() {
    let store = Store::new::<ApiV1>();
    store.put("bb", 0);
    store.fixture.put(b"b", &[7; 1000], 3, 4);

    let mut request = UnsafeDestroyRangeRequest::default();
    request.set_start_key(b"a".to_vec());
    request.set_end_key(b"z".to_vec());
    let response = store.fixture.client.unsafe_destroy_range(&request).unwrap();

    assert_eq!(response, UnsafeDestroyRangeResponse::default());
    assert_eq!(store.names(), ["bb"]);

    let scan = store.fixture.call(requests::scan("", 10, u64::MAX));
    assert!(scan.get_pairs().is_empty(), "{scan:?}");
}

/// Locks, records and values go, and with them the transactions that they belong to.
#[test]
fn destroying_takes_transactional_data_of_every_kind() {
    let store = Store::new::<ApiV1>();
    let fixture = &store.fixture;
    fixture.put(b"a", b"short", 1, 2);
    fixture.put(b"b", &[7; 1000], 3, 4);
    fixture.prewrite(b"c", &[8; 1000], 5);
    fixture.put(b"d", b"stays", 6, 7);
    assert_eq!(
        store.destroy(b"a", b"d"),
        UnsafeDestroyRangeResponse::default()
    );
    let response = fixture.call(requests::scan("", 10, u64::MAX));
    let keys: Vec<&[u8]> = response.get_pairs().iter().map(KvPair::get_key).collect();
    assert_eq!(keys, [b"d"]);
    let mut request = MvccGetByKeyRequest::default();
    request.set_context(fixture.context());
    for key in [b"a", b"b", b"c"] {
        request.set_key(key.to_vec());
        let response = fixture.client.mvcc_get_by_key(&request).unwrap();
        assert_eq!(response.get_info(), &MvccInfo::default(), "{key:?}");
    }
}

#[test]
fn invalid_api_v2_requests_are_rejected() {
    let store = Store::new::<ApiV2>();
    let mut request = RawGetKeyTTLRequest::default();
    request.set_context(store.context());
    for (key, text) in [
        (&b""[..], "Key mode mismatched"),
        (b"x\0\0\0k", "Key mode mismatched"),
        (b"k", "Key mode mismatched"),
    ] {
        request.set_key(key.to_vec());
        let response = store.fixture.client.raw_get_key_ttl(&request).unwrap();
        assert!(response.get_error().contains(text), "{response:?}");
    }
    // Longer than the key size limit.
    request.set_key(vec![b'r'; 9 << 10]);
    let response = store.fixture.client.raw_get_key_ttl(&request).unwrap();
    assert!(response.get_not_found(), "{response:?}");
    request.set_key(store.key("k"));
    request.set_cf("default".to_owned());
    let response = store.fixture.client.raw_get_key_ttl(&request).unwrap();
    assert_eq!(
        response.get_error(),
        "cf is deprecated in API V2, cf name: default"
    );
    request.set_context(store.fixture.context());
    let response = store.fixture.client.raw_get_key_ttl(&request).unwrap();
    assert_eq!(
        response.get_error(),
        "Api version in request does not match with TiKV storage, cmd: raw_get_key_ttl, storage: \
         V2, request: V1"
    );
}
