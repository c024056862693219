//! Committed entries that this version cannot apply, as a newer version or TiKV may propose them.
//!
//! Skipping one would make the replica diverge, so the replica stops before it.

use engine_traits::{Cf, Peekable as _};
use kvproto_messages::raft_cmdpb::{CmdType, RaftCmdRequest, Request};
use protobuf::Message as _;
use raftstore::Config;

use crate::cluster::requests::put;
use crate::cluster::{Cluster, Outcome, Packet};

/// Changes a command that has one put.
type Change = fn(&mut RaftCmdRequest);

const UNSUPPORTED: [(&str, Change); 5] = [
    ("request type 99", |command| {
        let mut request = Request::default();
        request.mut_unknown_fields().add_varint(1, 99);
        command.mut_requests().push(request);
    }),
    ("IngestSST", |command| {
        let mut request = Request::default();
        request.set_cmd_type(CmdType::IngestSST);
        command.mut_requests().push(request);
    }),
    ("column family \"blob\"", |command| {
        command.mut_requests()[0].mut_put().set_cf("blob".into());
    }),
    ("custom request", |command| {
        command.mut_custom_request().set_data(vec![1]);
    }),
    ("command field 77", |command| {
        command.mut_unknown_fields().add_varint(77, 1);
    }),
];

/// Store 1 leads and writes `k`, but store 2 receives that entry with `change`.
fn commit_changed_entry(mut cluster: Cluster, change: Change) -> (Cluster, u64) {
    cluster.campaign(1);
    cluster.live(5);
    let (applied, _) = cluster.peer(2, 1).applied();
    cluster.put(1, 1, "k", "1");
    for packet in &mut cluster.wire {
        if let Packet::Message(message) = packet
            && message.get_to_peer().get_store_id() == 2
        {
            for entry in message.mut_message().entries.iter_mut() {
                let mut command = RaftCmdRequest::parse_from_bytes(&entry.data).unwrap();
                change(&mut command);
                entry.data = command.write_to_bytes().unwrap().into();
            }
        }
    }
    cluster.live(5);
    (cluster, applied)
}

#[test]
fn replica_stops_before_an_unsupported_entry() {
    let config = Config {
        apply_apart_bytes: 0,
        ..Config::default()
    };
    for (what, change) in UNSUPPORTED {
        for start in [Cluster::new, Cluster::with_async_apply] {
            let cluster = start(3, 3, config.clone(), 1);
            let (mut cluster, applied) = commit_changed_entry(cluster, change);
            let written = cluster.put(1, 1, "later", "1");
            cluster.live(5);
            assert!(matches!(*written.lock(), Outcome::Done(_)), "{what}");

            let transcript = cluster.transcript.lock().join("\n");
            let mut lines = transcript.lines();
            let report = lines.find(|line| line.starts_with("store 2: region 1 is corrupt"));
            assert!(report.is_some_and(|it| it.contains(what)), "{transcript}");
            let engine = &cluster.nodes[&2].engine;
            let state = raftstore::states::apply_state(engine, 1).unwrap().unwrap();
            assert!(state.get_applied_index() <= applied, "{what}");
            for key in [&b"zk"[..], b"zlater"] {
                assert_eq!(engine.get(Cf::Default, key).unwrap(), None, "{what}");
            }
        }
    }
}

/// Otherwise one caller could stop every replica of a region.
#[test]
fn leader_does_not_propose_what_replicas_cannot_apply() {
    let mut cluster = Cluster::new(1, 1, Config::default(), 1);
    cluster.live(1);
    let mut ingest = Request::default();
    ingest.set_cmd_type(CmdType::IngestSST);
    let in_cf = |name: &str| {
        let mut request = put("k", "1");
        request.mut_put().set_cf(name.into());
        request
    };
    for request in [ingest, in_cf("blob"), in_cf("raft")] {
        let span = cluster.peer(1, 1).log_span();
        let outcome = cluster.submit(1, 1, request);
        cluster.live(1);
        assert!(matches!(*outcome.lock(), Outcome::Rejected(_)));
        assert_eq!(cluster.peer(1, 1).log_span(), span);
    }
}
