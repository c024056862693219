//! Every field in which a request names a key, with keys inside and outside of a grant: sent
//! directly, in a batch, and through another store.
//!
//! The samples name no region, so those that are admitted fail later and change nothing.

use std::collections::BTreeSet;

use client::{KeyForm, ToolClient};
use kvproto::{coprocessor, kvrpcpb as pb};
use protobuf::descriptor::FileDescriptorSet;
use protobuf::{Message as _, RepeatedField};
use test_support::sample::request_of;
use test_support::varint::varint;
use test_tools::requests::{pair, put, range};
use test_tools::tier::time_limit;
use tokio::time::Instant;
use txn_types::KeyRange;

use super::site::{Outcome, ROOT, Route, Site, TIMEOUT, reference_table};
use crate::wire::Rpc;

/// The granted prefix is `a/`.
const OWN: &[u8] = b"a/3";

/// Each with whether it is granted. As the end of a range, the empty key is unbounded.
const PROBES: [(&[u8], bool); 4] = [(b"a/5", true), (b"b/5", false), (b"0", false), (b"", false)];

/// They may name any primary key: see the tests in `locks`.
const STATUS_CHECKS: [&str; 2] = ["KvCheckTxnStatus", "KvCleanup"];

/// The name of an RPC, and a request that has the probe in one field.
type Sample = (&'static str, Vec<u8>);

/// `sample!(Request { field: value, … })`
macro_rules! sample {
    ($request:path { $($field:ident: $value:expr),* }) => {{
        let mut request = <$request>::default();
        $(request.$field = $value.into();)*
        sample_of(&request)
    }};
}

fn sample_of<R: Rpc>(request: &R) -> Sample {
    let name = R::PATH.strip_prefix("/tikvpb.Tikv/").unwrap();
    (name, request.write_to_bytes().unwrap())
}

fn list<T>(first: T, second: T) -> RepeatedField<T> {
    vec![first, second].into()
}

fn mutations(probe: &[u8]) -> RepeatedField<pb::Mutation> {
    list(put(OWN, ""), put(probe, ""))
}

fn coprocessor_samples(start: &[u8], end: &[u8]) -> Vec<Sample> {
    let mut range = coprocessor::KeyRange::default();
    range.set_start(start.to_vec());
    range.set_end(end.to_vec());

    let mut task = coprocessor::StoreBatchTask::default();
    task.mut_ranges().push(range.clone());

    let direct = sample!(coprocessor::Request {
        start_ts: 1_u64,
        ranges: vec![range]
    });
    let in_task = sample!(coprocessor::Request {
        start_ts: 1_u64,
        tasks: vec![task]
    });
    let streamed = ("CoprocessorStream", direct.1.clone());

    vec![direct, in_task, streamed]
}

fn transactional_samples(probe: &[u8]) -> Vec<Sample> {
    let keys = || list(OWN.to_vec(), probe.to_vec());

    let mut samples = vec![
        sample!(pb::GetRequest { key: probe }),
        sample!(pb::BatchGetRequest { keys: keys() }),
        sample!(pb::BufferBatchGetRequest { keys: keys() }),
        sample!(pb::MvccGetByKeyRequest { key: probe }),
        sample!(pb::PrewriteRequest {
            primary_lock: OWN,
            mutations: mutations(probe)
        }),
        sample!(pb::PrewriteRequest {
            primary_lock: probe,
            mutations: mutations(OWN)
        }),
        sample!(pb::PrewriteRequest {
            primary_lock: OWN,
            secondaries: keys()
        }),
        sample!(pb::PessimisticLockRequest {
            primary_lock: probe
        }),
        sample!(pb::PessimisticLockRequest {
            primary_lock: OWN,
            mutations: mutations(probe)
        }),
        sample!(pb::FlushRequest { primary_key: probe }),
        sample!(pb::FlushRequest {
            primary_key: OWN,
            mutations: mutations(probe)
        }),
        sample!(pb::CommitRequest { keys: keys() }),
        sample!(pb::BatchRollbackRequest { keys: keys() }),
        sample!(pb::PessimisticRollbackRequest { keys: keys() }),
        sample!(pb::ResolveLockRequest { keys: keys() }),
        sample!(pb::CheckSecondaryLocksRequest { keys: keys() }),
        sample!(pb::TxnHeartBeatRequest {
            primary_lock: probe
        }),
        sample!(pb::SplitRegionRequest { split_keys: keys() }),
    ];

    for (start, end) in [(OWN, probe), (probe, OWN)] {
        samples.extend(coprocessor_samples(start, end));
        samples.extend([
            sample!(pb::ScanRequest {
                start_key: start,
                end_key: end
            }),
            sample!(pb::ScanRequest {
                start_key: start,
                end_key: end,
                reverse: true
            }),
            sample!(pb::ScanLockRequest {
                start_key: start,
                end_key: end
            }),
            sample!(pb::DeleteRangeRequest {
                start_key: start,
                end_key: end
            }),
            sample!(pb::ReadIndexRequest {
                ranges: list(range(OWN, OWN), range(start, end))
            }),
        ]);
    }
    samples
}

fn raw_samples(probe: &[u8]) -> Vec<Sample> {
    let keys = || list(OWN.to_vec(), probe.to_vec());

    let mut samples = vec![
        sample!(pb::RawGetRequest { key: probe }),
        sample!(pb::RawGetKeyTTLRequest { key: probe }),
        sample!(pb::RawPutRequest { key: probe }),
        sample!(pb::RawDeleteRequest { key: probe }),
        sample!(pb::RawCASRequest { key: probe }),
        sample!(pb::RawBatchGetRequest { keys: keys() }),
        sample!(pb::RawBatchDeleteRequest { keys: keys() }),
        sample!(pb::RawBatchPutRequest {
            pairs: list(pair(OWN, ""), pair(probe, ""))
        }),
        sample!(pb::SplitRegionRequest {
            split_keys: keys(),
            is_raw_kv: true
        }),
        // The first range ends where the second begins.
        sample!(pb::RawBatchScanRequest {
            ranges: list(range(OWN, b""), range(probe, OWN))
        }),
    ];

    for (start, end) in [(OWN, probe), (probe, OWN)] {
        let ranges = || list(range(OWN, OWN), range(start, end));
        samples.extend([
            sample!(pb::RawScanRequest {
                start_key: start,
                end_key: end
            }),
            sample!(pb::RawScanRequest {
                start_key: start,
                end_key: end,
                reverse: true
            }),
            sample!(pb::RawDeleteRangeRequest {
                start_key: start,
                end_key: end
            }),
            sample!(pb::RawBatchScanRequest { ranges: ranges() }),
            sample!(pb::RawBatchScanRequest {
                ranges: ranges(),
                reverse: true
            }),
            sample!(pb::RawChecksumRequest { ranges: ranges() }),
        ]);
    }
    samples
}

/// Requests for granted keys in the column family of locks.
fn lock_cf_samples() -> Vec<Sample> {
    vec![
        sample!(pb::RawGetRequest {
            key: OWN,
            cf: "lock"
        }),
        sample!(pb::RawPutRequest {
            key: OWN,
            cf: "lock"
        }),
        sample!(pb::RawBatchPutRequest { cf: "lock" }),
        sample!(pb::RawBatchScanRequest { cf: "lock" }),
        sample!(pb::RawScanRequest {
            start_key: OWN,
            end_key: OWN,
            cf: "lock"
        }),
        sample!(pb::RawDeleteRangeRequest {
            start_key: OWN,
            end_key: OWN,
            cf: "lock"
        }),
    ]
}

/// Encodes a protobuf field that holds a message.
fn field(number: u64, bytes: &[u8]) -> Vec<u8> {
    const LENGTH_DELIMITED: u64 = 2;

    let tag = varint(number << 3 | LENGTH_DELIMITED);
    let length = varint(bytes.len() as u64);
    [&tag, &length, bytes].concat()
}

/// Wraps a request for BatchCommands, if that has a case for it.
fn batched(schema: &FileDescriptorSet, rpc: &str, request: &[u8]) -> Option<Vec<u8>> {
    const REQUESTS_FIELD: u64 = 1;
    const REQUEST_IDS_FIELD: u64 = 2;

    let mut messages = schema
        .get_file()
        .iter()
        .flat_map(|file| file.get_message_type());
    let batch = messages.find(|message| message.get_name() == "BatchCommandsRequest")?;

    let type_name = format!(".{}", request_of("tikvpb.Tikv", rpc));
    let mut cases = batch.get_nested_type()[0].get_field().iter();
    let case = cases.find(|case| case.get_type_name() == type_name)?;

    let command = field(case.get_number().try_into().unwrap(), request);
    Some(
        [
            field(REQUESTS_FIELD, &command),
            field(REQUEST_IDS_FIELD, &[1]),
        ]
        .concat(),
    )
}

/// Sends each sample in every way, and asserts that all are admitted or that all are rejected.
async fn assert_verdicts(site: &Site, samples: Vec<Sample>, is_granted: bool) {
    let schema = FileDescriptorSet::parse_from_bytes(kvproto::FILE_DESCRIPTOR_SET).unwrap();
    let store = site.servers[0].client_address();

    for (address, forward_to) in [
        (store, None),
        (site.servers[1].client_address(), Some(store)),
    ] {
        let route = Route {
            channel: site.channel("app", address),
            forward_to,
        };

        for (rpc, request) in &samples {
            if *rpc == "CoprocessorStream" && forward_to.is_some() {
                continue;
            }

            let mut calls = vec![(*rpc, request.clone())];
            calls.extend(batched(&schema, rpc, request).map(|batch| ("BatchCommands", batch)));

            for (name, message) in calls {
                let outcome = route
                    .send(
                        &format!("/tikvpb.Tikv/{name}"),
                        message,
                        time_limit(TIMEOUT),
                    )
                    .await;
                let is_expected = match outcome {
                    Outcome::Admitted(_) => is_granted,
                    Outcome::Rejected(_) => !is_granted,
                    Outcome::Unimplemented => false,
                };

                let shown = request.escape_ascii();
                assert!(
                    is_expected,
                    "{rpc} {shown} as {name} to {forward_to:?}: {outcome:?}"
                );
            }
        }
    }
}

#[test]
fn every_rpc_with_keys_has_a_sample() {
    let samples = transactional_samples(OWN)
        .into_iter()
        .chain(raw_samples(OWN));
    let sampled = BTreeSet::from_iter(samples.map(|(rpc, _)| rpc).chain(STATUS_CHECKS));

    let rows = reference_table("RPCs");
    let with_keys = rows
        .iter()
        .filter(|row| ["read", "write"].contains(&row[1]));
    let of_stores = with_keys.filter_map(|row| row[0].strip_prefix("/tikvpb.Tikv/"));
    assert_eq!(sampled, BTreeSet::from_iter(of_stores));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_key_of_a_request_must_be_granted() {
    let site = Site::enforcing(2, &["app write --prefix a/"]).await;
    for (probe, is_granted) in PROBES {
        assert_verdicts(&site, transactional_samples(probe), is_granted).await;
    }
    assert_verdicts(&site, raw_samples(OWN), false).await;

    site.fails(
        ROOT,
        "access grant app write --prefix a/ --raw",
        "all raw or all transactional",
    );
    site.run(ROOT, "access revoke app");
    site.run(ROOT, "access grant app write --prefix a/ --raw");
    for (probe, is_granted) in PROBES {
        assert_verdicts(&site, raw_samples(probe), is_granted).await;
    }
    assert_verdicts(&site, transactional_samples(OWN), false).await;
    assert_verdicts(&site, lock_cf_samples(), false).await;
}

/// Addresses each sample to the region of [`OWN`], so that an admitted one takes effect.
async fn in_region(site: &Site, mut samples: Vec<Sample>) -> Vec<Sample> {
    const CONTEXT_FIELD: u64 = 1;

    let tool = ToolClient::connect(site.client_config(ROOT)).await.unwrap();
    let from_own = KeyRange::new(OWN, b"");
    let region = tool.locate(KeyForm::Encoded, &from_own).await.unwrap();
    let context = field(CONTEXT_FIELD, &region.context().write_to_bytes().unwrap());

    for (_, request) in &mut samples {
        request.extend(&context);
    }
    samples
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_request_changes_nothing() {
    let site = Site::enforcing(2, &["app write --prefix a/ --raw"]).await;
    for words in ["raw put a/3", "raw put b/5", "txn put a/4", "txn put b/4"] {
        site.run(ROOT, &format!("{words} kept"));
    }

    let read_all = || ["raw scan a c", "txn scan a c"].map(|words| site.run(ROOT, words));
    let before = read_all();

    let mut rejected = raw_samples(b"b/5");
    rejected.extend(transactional_samples(b"b/5"));
    assert_verdicts(&site, in_region(&site, rejected).await, false).await;
    assert_eq!(read_all(), before);

    // Such a request does change a granted key, unless the epoch of the region has just changed.
    let deadline = Instant::now() + time_limit(TIMEOUT);
    while read_all() == before {
        assert!(Instant::now() < deadline, "the samples have no effect");

        let mut granted = raw_samples(OWN);
        granted.retain(|(rpc, _)| *rpc == "RawDelete");
        assert_verdicts(&site, in_region(&site, granted).await, true).await;
    }
}
