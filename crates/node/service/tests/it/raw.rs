//! The success paths of the raw RPCs.

use kvproto::kvrpcpb::*;
use test_tools::requests;

use crate::fixture::Fixture;

fn put(fixture: &Fixture, key: &[u8], value: &[u8]) {
    let response = fixture.call(requests::raw_put(key, value));
    assert_eq!(response, RawPutResponse::default());
}

fn get(fixture: &Fixture, key: &[u8]) -> Option<Vec<u8>> {
    let mut response = fixture.call(requests::raw_get(key));
    assert!(
        response.get_error().is_empty() && !response.has_region_error(),
        "{response:?}"
    );
    (!response.get_not_found()).then(|| response.take_value())
}

fn pairs(kvs: &[KvPair]) -> Vec<(&[u8], &[u8])> {
    kvs.iter()
        .map(|pair| {
            assert!(!pair.has_error(), "{pair:?}");
            (pair.get_key(), pair.get_value())
        })
        .collect()
}

#[test]
fn put_get_delete() {
    let fixture = Fixture::new();
    assert_eq!(get(&fixture, b"k"), None);
    put(&fixture, b"k", b"v");
    assert_eq!(get(&fixture, b"k"), Some(b"v".to_vec()));
    put(&fixture, b"k", b"");
    assert_eq!(
        get(&fixture, b"k"),
        Some(Vec::new()),
        "an empty value is a value"
    );
    let mut request = RawDeleteRequest::default();
    request.set_context(fixture.context());
    request.set_key(b"k".to_vec());
    assert_eq!(
        fixture.client.raw_delete(&request).unwrap(),
        RawDeleteResponse::default()
    );
    assert_eq!(get(&fixture, b"k"), None);
}

#[test]
fn batches() {
    let fixture = Fixture::new();
    let mut request = RawBatchPutRequest::default();
    request.set_context(fixture.context());
    for (key, value) in [("a", "1"), ("b", "2"), ("c", "3")] {
        request.mut_pairs().push(requests::pair(key, value));
    }
    let response = fixture.client.raw_batch_put(&request).unwrap();
    assert_eq!(response, RawBatchPutResponse::default());

    let mut request = RawBatchGetRequest::default();
    request.set_context(fixture.context());
    request.set_keys(vec![b"a".to_vec(), b"x".to_vec(), b"c".to_vec()].into());
    let response = fixture.client.raw_batch_get(&request).unwrap();
    assert_eq!(
        pairs(response.get_pairs()),
        [(&b"a"[..], &b"1"[..]), (b"c", b"3")]
    );

    let mut request = RawBatchDeleteRequest::default();
    request.set_context(fixture.context());
    request.set_keys(vec![b"a".to_vec(), b"b".to_vec()].into());
    let response = fixture.client.raw_batch_delete(&request).unwrap();
    assert_eq!(response, RawBatchDeleteResponse::default());
    assert_eq!(
        (get(&fixture, b"a"), get(&fixture, b"c")),
        (None, Some(b"3".to_vec()))
    );
}

#[test]
fn scans() {
    let fixture = Fixture::new();
    for key in ["a", "b", "c", "d"] {
        put(&fixture, key.as_bytes(), key.as_bytes());
    }
    let mut request = RawScanRequest::default();
    request.set_context(fixture.context());
    request.set_start_key(b"b".to_vec());
    request.set_limit(2);
    let response = fixture.client.raw_scan(&request).unwrap();
    assert_eq!(
        pairs(response.get_kvs()),
        [(&b"b"[..], &b"b"[..]), (b"c", b"c")]
    );

    request.set_reverse(true);
    request.set_key_only(true);
    request.set_start_key(b"d".to_vec());
    request.set_end_key(b"b".to_vec());
    request.set_limit(10);
    let response = fixture.client.raw_scan(&request).unwrap();
    assert_eq!(
        pairs(response.get_kvs()),
        [(&b"c"[..], &b""[..]), (b"b", b"")]
    );
}

#[test]
fn scans_of_several_ranges() {
    let fixture = Fixture::new();
    for key in ["a", "b", "c", "d", "e", "f"] {
        put(&fixture, key.as_bytes(), key.as_bytes());
    }
    let scan = |ranges: &[(&str, &str)], reverse| {
        let mut request = RawBatchScanRequest::default();
        request.set_context(fixture.context());
        for (start, end) in ranges {
            request.mut_ranges().push(requests::range(start, end));
        }
        request.set_each_limit(10);
        request.set_reverse(reverse);
        fixture.client.raw_batch_scan(&request).unwrap()
    };
    let keys = |ranges, reverse| {
        let response = scan(ranges, reverse);
        assert!(!response.has_region_error(), "{response:?}");
        let keys = response.get_kvs().iter().flat_map(|pair| pair.get_key());
        String::from_utf8(keys.copied().collect()).unwrap()
    };
    // Without an end a range reaches to the next one.
    assert_eq!(keys(&[("a", ""), ("d", "")], false), "abcdef");
    assert_eq!(keys(&[("f", ""), ("c", "")], true), "edcba");
    assert_eq!(keys(&[("a", "b"), ("c", ""), ("e", "")], false), "acdef");
    assert_eq!(keys(&[("d", "e"), ("a", "b")], false), "da");
    for (ranges, reverse) in [
        (&[("c", ""), ("a", "c")][..], false),
        (&[("b", "b")], false),
        (&[("a", "c")], true),
    ] {
        let response = scan(ranges, reverse);
        let error = response.get_region_error().get_message();
        assert!(error.contains("runs the other way"), "{response:?}");
        assert!(response.get_kvs().is_empty(), "{response:?}");
    }
}

#[test]
fn delete_range_and_checksum() {
    let fixture = Fixture::new();
    for key in ["a", "b", "c"] {
        put(&fixture, key.as_bytes(), b"v");
    }
    let mut request = RawChecksumRequest::default();
    request.set_context(fixture.context());
    request.mut_ranges().push(requests::range("a", "c"));
    let response = fixture.client.raw_checksum(&request).unwrap();
    assert_eq!(
        (response.get_total_kvs(), response.get_total_bytes()),
        (2, 4)
    );
    assert_ne!(response.get_checksum(), 0);

    let mut request = RawDeleteRangeRequest::default();
    request.set_context(fixture.context());
    request.set_start_key(b"a".to_vec());
    request.set_end_key(b"c".to_vec());
    let response = fixture.client.raw_delete_range(&request).unwrap();
    assert_eq!(response, RawDeleteRangeResponse::default());
    assert_eq!(
        (get(&fixture, b"b"), get(&fixture, b"c")),
        (None, Some(b"v".to_vec()))
    );
}

#[test]
fn compare_and_swap() {
    let fixture = Fixture::new();
    let mut request = RawCASRequest::default();
    request.set_context(fixture.context());
    request.set_key(b"k".to_vec());
    request.set_value(b"1".to_vec());
    request.set_previous_not_exist(true);
    let response = fixture.client.raw_compare_and_swap(&request).unwrap();
    assert!(
        response.get_succeed() && response.get_previous_not_exist(),
        "{response:?}"
    );

    let response = fixture.client.raw_compare_and_swap(&request).unwrap();
    assert!(
        !response.get_succeed() && !response.get_previous_not_exist(),
        "{response:?}"
    );
    assert_eq!(response.get_previous_value(), b"1");

    request.set_previous_not_exist(false);
    request.set_previous_value(b"1".to_vec());
    request.set_delete(true);
    let response = fixture.client.raw_compare_and_swap(&request).unwrap();
    assert!(response.get_succeed(), "{response:?}");
    assert_eq!(get(&fixture, b"k"), None);
}

#[test]
fn column_families_are_separate() {
    let fixture = Fixture::new();
    let mut request = requests::raw_put("k", "v");
    request.set_cf("write".to_owned());
    assert_eq!(fixture.call(request), RawPutResponse::default());
    assert_eq!(get(&fixture, b"k"), None);
}
