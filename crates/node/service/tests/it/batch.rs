//! BatchCommands over a real connection: each request gets exactly one response, of the matching
//! type.

use std::collections::{BTreeMap, BTreeSet};

use futures::executor::block_on;
use futures::{SinkExt as _, StreamExt as _};
use grpcio::{RpcStatusCode, WriteFlags};
use kvproto::kvrpcpb::*;
use kvproto::tikvpb::{
    BatchCommandsEmptyRequest, BatchCommandsRequest, BatchCommandsRequest_Request,
    BatchCommandsRequest_Request_oneof_cmd as Cmd,
    BatchCommandsResponse_Response_oneof_cmd as Reply,
};
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use protobuf::Message as _;
use service::rpc_table::RPCS;
use test_tools::requests;

use crate::fixture::{CLUSTER, Fixture, STORE};
use crate::stream::{Stream, case_of_reply, case_of_request, served, unserved};

fn raw_get(fixture: &Fixture, key: &[u8]) -> Cmd {
    let mut request = requests::raw_get(key);
    request.set_context(fixture.context());
    Cmd::RawGet(request)
}

fn raw_put(fixture: &Fixture, key: &[u8], value: &[u8]) -> Cmd {
    let mut request = requests::raw_put(key, value);
    request.set_context(fixture.context());
    Cmd::RawPut(request)
}

#[test]
fn each_case_gets_a_response_of_the_same_case() {
    let fixture = Fixture::new();
    let mut stream = Stream::open(&fixture);
    let served = served(&fixture.context());
    let batched = RPCS.iter().filter(|rpc| rpc.batch_case().is_some());
    assert_eq!(
        served.len(),
        batched.count() + 1,
        "a case is missing; Empty is no RPC"
    );
    // Alone, and all in one message.
    for cmd in &served {
        let reply = stream.ask(Some(cmd.clone()));
        assert_eq!(case_of_reply(&reply), Some(case_of_request(cmd)));
    }
    stream.send((0..).zip(served.iter().cloned().map(Some)));
    let replies = stream.replies(served.len());
    for (id, cmd) in (0..).zip(&served) {
        assert_eq!(replies[&id].len(), 1);
        assert_eq!(case_of_reply(&replies[&id][0]), Some(case_of_request(cmd)));
    }
}

#[test]
fn unsupported_command_gets_an_empty_response() {
    let fixture = Fixture::new();
    let mut stream = Stream::open(&fixture);
    let unserved = unserved();
    stream.send((0..).zip(unserved.iter().cloned()));
    let replies = stream.replies(unserved.len());
    assert_eq!(replies.len(), unserved.len());
    assert!(replies.values().flatten().all(Option::is_none));
    // A command of a later version of the protocol.
    let mut request = BatchCommandsRequest_Request::default();
    request
        .mut_unknown_fields()
        .add_length_delimited(999, vec![8, 1]);
    let mut message = BatchCommandsRequest::default();
    message.mut_requests().push(request);
    message.mut_request_ids().push(7);
    stream.send_message(message);
    assert_eq!(stream.replies(1)[&7], [None]);
    // And the stream goes on.
    assert!(stream.ask(Some(raw_get(&fixture, b"k"))).is_some());
}

#[test]
fn batched_responses_match_unary_responses() {
    let fixture = Fixture::new();
    fixture.put(b"k", b"v", 10, 20);
    fixture.prewrite(b"locked", b"v", 30);
    let mut stream = Stream::open(&fixture);
    for (key, version) in [
        (&b"k"[..], 25),
        (b"k", 15),
        (b"locked", 40),
        (b"", 40),
        (b"k", 0),
    ] {
        let mut request = requests::get(key, version);
        request.set_context(fixture.context());
        let mut unary = fixture.client.kv_get(&request).unwrap();
        let Some(Reply::Get(mut batched)) = stream.ask(Some(Cmd::Get(request))) else {
            panic!("another type");
        };
        let took = |response: &GetResponse| {
            let details = response.get_exec_details_v2();
            details.get_time_detail_v2().get_total_rpc_wall_time_ns()
        };
        assert!(took(&batched) > 0 && took(&unary) > 0);
        let read = |response: &GetResponse| {
            let details = response.get_exec_details_v2();
            details.get_scan_detail_v2().get_processed_versions()
        };
        assert_eq!(read(&batched), read(&unary));
        unary.clear_exec_details_v2();
        batched.clear_exec_details_v2();
        assert_eq!(unary, batched);
    }
    // A region error, in a message with gets that succeed.
    let mut elsewhere = requests::raw_get("k");
    elsewhere.set_context(fixture.context());
    elsewhere.mut_context().set_region_id(99);
    let unary = fixture.client.raw_get(&elsewhere).unwrap();
    stream.send([
        (1, Some(raw_get(&fixture, b"a"))),
        (2, Some(Cmd::RawGet(elsewhere))),
        (3, Some(raw_get(&fixture, b"b"))),
    ]);
    let replies = stream.replies(3);
    assert_eq!(replies[&2], [Some(Reply::RawGet(unary))]);
    let mut absent = RawGetResponse::default();
    absent.set_not_found(true);
    assert_eq!(replies[&1], [Some(Reply::RawGet(absent.clone()))]);
    assert_eq!(replies[&3], [Some(Reply::RawGet(absent))]);
}

#[test]
fn batched_writes_are_visible_after_their_response() {
    let fixture = Fixture::new();
    let mut stream = Stream::open(&fixture);
    let keys: Vec<Vec<u8>> = (0..300u32).map(|n| n.to_be_bytes().to_vec()).collect();
    stream.send((0..).zip(keys.iter().map(|key| Some(raw_put(&fixture, key, key)))));
    for reply in stream.replies(keys.len()).into_values().flatten() {
        assert_eq!(reply, Some(Reply::RawPut(RawPutResponse::default())));
    }
    stream.send((0..).zip(keys.iter().map(|key| Some(raw_get(&fixture, key)))));
    for (id, replies) in stream.replies(keys.len()) {
        let Some(Reply::RawGet(found)) = &replies[0] else {
            panic!("another type");
        };
        assert_eq!(found.get_value(), keys[id as usize]);
    }
}

/// One request of a random mix.
#[derive(Clone, Debug)]
enum Pick {
    Served(usize),
    Unserved(usize),
}

#[test]
fn every_request_id_gets_one_response_in_any_mix() {
    let fixture = Fixture::new();
    let served = served(&fixture.context());
    let unserved = unserved();
    let pick = prop_oneof![
        8 => (0..served.len()).prop_map(Pick::Served),
        1 => (0..unserved.len()).prop_map(Pick::Unserved),
    ];
    let messages = proptest::collection::vec(proptest::collection::vec(pick, 0..70), 1..5);
    let mut runner = TestRunner::new(Config::with_cases(32));
    let outcome = runner.run(&messages, |messages| {
        let mut stream = Stream::open(&fixture);
        let mut expected: BTreeMap<u64, Option<u32>> = BTreeMap::new();
        for message in &messages {
            let first = expected.len() as u64;
            let cmds: Vec<(u64, Option<Cmd>)> = (first..)
                .zip(message)
                .map(|(id, pick)| match pick {
                    Pick::Served(at) => (id, Some(served[*at].clone())),
                    Pick::Unserved(at) => (id, unserved[*at].clone()),
                })
                .collect();
            for ((id, cmd), pick) in cmds.iter().zip(message) {
                let case = match pick {
                    Pick::Served(_) => cmd.as_ref().map(case_of_request),
                    Pick::Unserved(_) => None,
                };
                expected.insert(*id, case);
            }
            stream.send(cmds);
        }
        stream.half_close();
        let replies = stream.replies(expected.len());
        prop_assert_eq!(stream.next().unwrap(), None);
        let found: BTreeMap<u64, Option<u32>> = replies
            .iter()
            .map(|(id, replies)| (*id, case_of_reply(&replies[0])))
            .collect();
        prop_assert_eq!(found, expected);
        Ok(())
    });
    outcome.unwrap();
}

#[test]
fn ten_thousand_requests_in_one_message() {
    let fixture = Fixture::new();
    let mut stream = Stream::open(&fixture);
    stream.send((0..10_000).map(|id| {
        let key = [(id % 7) as u8 + 1];
        let cmd = match id % 3 {
            0 => raw_put(&fixture, &key, b"v"),
            _ => raw_get(&fixture, &key),
        };
        (id, Some(cmd))
    }));
    let replies = stream.replies(10_000);
    assert_eq!(replies.len(), 10_000);
    for (id, replies) in replies {
        match (id % 3, &replies[0]) {
            (0, Some(Reply::RawPut(response))) => assert_eq!(*response, RawPutResponse::default()),
            (_, Some(Reply::RawGet(response))) => {
                assert!(response.get_error().is_empty() && !response.has_region_error());
            }
            (_, reply) => panic!("{id}: {reply:?}"),
        }
    }
}

#[test]
fn duplicate_request_ids_each_get_a_response() {
    let fixture = Fixture::new();
    let mut stream = Stream::open(&fixture);
    stream.send((0..40).map(|n| (n % 2, Some(raw_get(&fixture, b"k")))));
    let replies = stream.replies(40);
    assert_eq!(replies.len(), 2);
    assert!(replies.values().all(|replies| replies.len() == 20));
}

#[test]
fn empty_message_gets_no_response_but_empty_request_does() {
    let fixture = Fixture::new();
    let mut stream = Stream::open(&fixture);
    stream.send([]);
    let mut empty = BatchCommandsEmptyRequest::default();
    empty.set_test_id(42);
    empty.set_delay_time(u64::MAX);
    match stream.ask(Some(Cmd::Empty(empty))) {
        Some(Reply::Empty(reply)) => assert_eq!(reply.get_test_id(), 42),
        reply => panic!("{reply:?}"),
    }
}

#[test]
fn another_cluster_ends_the_stream_and_only_that() {
    let fixture = Fixture::new();
    let (mut stream, mut other) = (Stream::open(&fixture), Stream::open(&fixture));
    let mut context = fixture.context();
    context.set_cluster_id(CLUSTER + 1);
    for cmd in served(&context) {
        if matches!(cmd, Cmd::Empty(_)) {
            continue;
        }
        stream.send([(1, Some(raw_get(&fixture, b"k"))), (2, Some(cmd))]);
        let status = stream.next().unwrap_err();
        assert_eq!(status.code(), RpcStatusCode::INVALID_ARGUMENT);
        assert_eq!(
            status.message(),
            "the request is for cluster 8, this store belongs to cluster 7"
        );
        stream = Stream::open(&fixture);
    }
    context.set_cluster_id(CLUSTER);
    for cmd in served(&context) {
        assert!(stream.ask(Some(cmd)).is_some());
    }
    assert!(other.ask(Some(raw_get(&fixture, b"k"))).is_some());
}

#[test]
fn mismatched_request_and_id_counts_end_the_stream() {
    let fixture = Fixture::new();
    for (requests, ids) in [(1, 0), (0, 1), (2, 3)] {
        let mut stream = Stream::open(&fixture);
        let mut message = BatchCommandsRequest::default();
        for _ in 0..requests {
            message.mut_requests().push(Default::default());
        }
        message.set_request_ids(vec![1; ids]);
        stream.send_message(message);
        let status = stream.next().unwrap_err();
        assert_eq!(status.code(), RpcStatusCode::INVALID_ARGUMENT);
        let expected = format!("{requests} requests with {ids} request ids");
        assert_eq!(status.message(), expected);
    }
}

#[test]
fn undecodable_bytes_end_the_stream() {
    let fixture = Fixture::new();
    // An unterminated tag, a varint in place of the requests, a request longer than the message,
    // and one that claims 4 GB.
    let cases = [
        &[0xff; 16][..],
        &[0x08, 0x01],
        &[0x0a, 0x7f, 0x6a],
        &[0x0a, 0xff, 0xff, 0xff, 0xff, 0x0f],
    ];
    for bytes in cases {
        let (mut sender, mut receiver) = fixture.open_bytes("BatchCommands");
        // The status may be there before the message counts as sent.
        let _ = block_on(sender.send((bytes.to_vec(), WriteFlags::default())));
        match block_on(receiver.next()) {
            Some(Err(grpcio::Error::RpcFailure(status))) => {
                assert_eq!(status.code(), RpcStatusCode::INVALID_ARGUMENT);
                let text = status.message();
                assert!(text.starts_with("malformed message: "), "{text}");
            }
            other => panic!("{bytes:02x?}: {other:?}"),
        }
    }
    let mut stream = Stream::open(&fixture);
    assert!(stream.ask(Some(raw_get(&fixture, b"k"))).is_some());
}

#[test]
fn half_close_delivers_all_responses_before_the_end() {
    let fixture = Fixture::new();
    let mut stream = Stream::open(&fixture);
    stream.send((0..100).map(|id| (id, Some(raw_put(&fixture, b"k", b"v")))));
    stream.half_close();
    assert_eq!(stream.replies(100).len(), 100);
    assert_eq!(stream.next().unwrap(), None);
    // One that sends nothing at all.
    let mut silent = Stream::open(&fixture);
    silent.half_close();
    assert_eq!(silent.next().unwrap(), None);
}

#[test]
fn client_that_never_reads_blocks_no_other_client() {
    let fixture = Fixture::new();
    let mut writer = Stream::open(&fixture);
    let value = vec![b'v'; 1 << 20];
    writer.ask(Some(raw_put(&fixture, b"large", &value)));
    // 3 GB of responses if the server produced them all.
    let mut mute = Stream::open(&fixture);
    for at in 0..30u64 {
        let ids = at * 100..at * 100 + 100;
        mute.send(ids.map(|id| (id, Some(raw_get(&fixture, b"large")))));
    }
    for _ in 0..10 {
        assert!(writer.ask(Some(raw_get(&fixture, b"large"))).is_some());
    }
    drop(mute);
    // No request of that stream remains in flight.
    fixture.wait_for_none();
    assert!(writer.ask(Some(raw_get(&fixture, b"large"))).is_some());
}

#[test]
fn shutdown_completes_accepted_requests_and_ends_the_stream() {
    let fixture = Fixture::new();
    let mut stream = Stream::open(&fixture);
    assert!(stream.ask(Some(raw_get(&fixture, b"k"))).is_some());
    stream.send((0..200).map(|id| (id, Some(raw_put(&fixture, b"k", b"v")))));
    let first = stream.next().unwrap().unwrap();
    fixture.in_flight.close();
    let mut completed: BTreeSet<u64> = first.get_request_ids().iter().copied().collect();
    while let Some(message) = stream.next().unwrap() {
        completed.extend(message.get_request_ids());
    }
    assert_eq!(completed.len(), 200);
    fixture.wait_for_none();
}

#[test]
fn requests_during_shutdown_are_rejected() {
    let fixture = Fixture::new();
    fixture.in_flight.close();
    let request = GetHealthFeedbackRequest::default();
    let Err(grpcio::Error::RpcFailure(unary)) = fixture.client.get_health_feedback(&request) else {
        panic!("the request was served");
    };
    let mut stream = Stream::open(&fixture);
    stream.send([(1, Some(raw_get(&fixture, b"k")))]);
    let streamed = stream.next().unwrap_err();
    for status in [unary, streamed] {
        assert_eq!(status.code(), grpcio::RpcStatusCode::UNAVAILABLE);
    }
}

#[test]
fn health_feedback_is_served_unary_and_batched() {
    let fixture = Fixture::new();
    let request = GetHealthFeedbackRequest::default();
    let unary = fixture.client.get_health_feedback(&request).unwrap();
    let mut stream = Stream::open(&fixture);
    let Some(Reply::GetHealthFeedback(batched)) = stream.ask(Some(Cmd::GetHealthFeedback(request)))
    else {
        panic!("another type");
    };
    let (unary, batched) = (unary.get_health_feedback(), batched.get_health_feedback());
    for feedback in [unary, batched] {
        assert_eq!(feedback.get_store_id(), STORE);
        assert_eq!(feedback.get_slow_score(), 1);
    }
    assert!(unary.get_feedback_seq_no() >= 1);
    assert!(batched.get_feedback_seq_no() > unary.get_feedback_seq_no());
}
