//! Log writes and apply on other threads: what may overlap, and what must wait.

use std::sync::Arc;

use kvproto_messages::eraftpb::MessageType;
use parking_lot::Mutex;
use raftstore::{AppliedCommand, ApplyObserver, Config, StoreHooks};
use test_case::test_case;

use crate::cluster::requests::split;
use crate::cluster::{Cluster, Outcome, Start};

fn cluster() -> Cluster {
    let mut cluster = Cluster::pipelined(3, 3, Config::default(), 1);
    cluster.elect(1);
    cluster
}

#[test_case(&[1], true; "followers form a quorum without the leader")]
#[test_case(&[2], true; "leader and one follower form a quorum")]
#[test_case(&[1, 2], false; "one follower is no quorum")]
#[test_case(&[2, 3], false; "leader alone is no quorum")]
fn only_synced_entries_count_towards_a_quorum(hung: &[u64], commits: bool) {
    let mut cluster = cluster();
    let committed = |cluster: &Cluster| cluster.peer(1, 1).status().hard_state.commit;
    let before = committed(&cluster);
    for store_id in hung {
        cluster.workers(*store_id).is_disk_hung = true;
    }
    let outcome = cluster.put(1, 1, "k", "1");
    cluster.live(3);
    assert_eq!(committed(&cluster) > before, commits);
    for store_id in hung {
        cluster.workers(*store_id).is_disk_hung = false;
    }
    cluster.live(3);
    assert!(matches!(*outcome.lock(), Outcome::Done(_)));
}

#[test]
fn leader_replicates_and_serves_reads_while_its_log_write_is_in_flight() {
    let mut cluster = cluster();
    cluster.put(1, 1, "k", "1");
    cluster.live(2);
    cluster.workers(1).is_disk_hung = true;
    for value in ["2", "3"] {
        cluster.put(1, 1, "other", value);
    }
    let sent = cluster.wire.iter().map(|it| it.message().get_message());
    let appends = sent.filter(|it| it.get_msg_type() == MessageType::MsgAppend);
    assert_eq!(appends.count(), 4);
    assert_eq!(cluster.workers(1).log_writes.len(), 2);
    let found = cluster.get(1, 1, "k");
    cluster.settle();
    assert_eq!(found.lock().take(), Some(Ok(Some(b"1".to_vec()))));
}

#[derive(Default)]
struct Recorder(Mutex<Vec<(u64, String)>>);

impl ApplyObserver for Recorder {
    fn applied(&self, applied: &AppliedCommand<'_>) {
        let what = match applied.command.get_requests() {
            [] => format!("{:?}", applied.command.get_admin_request().get_cmd_type()),
            [first, ..] => String::from_utf8_lossy(first.get_put().get_key()).into(),
        };
        assert_eq!(applied.region.get_id(), 1);
        self.0.lock().push((applied.index, what));
    }
}

#[test_case(Cluster::new; "inline")]
#[test_case(Cluster::pipelined; "pipelined")]
fn observers_get_each_applied_command_in_log_order(begin: Start) {
    let mut cluster = begin(3, 3, Config::default(), 1);
    let recorders = [1, 2].map(|store_id| {
        let recorder = Arc::new(Recorder::default());
        let hooks = StoreHooks {
            observer: Some(recorder.clone()),
            ..StoreHooks::default()
        };

        cluster.recreate_with_hooks(store_id, hooks);
        recorder
    });
    cluster.elect(1);

    let (_, last) = cluster.peer(1, 1).log_span();
    cluster.put(1, 1, "a", "1");
    cluster.administer(1, 1, split("m", 2, vec![21, 22, 23]));
    cluster.live(3);
    cluster.put(1, 1, "z", "1");
    cluster.live(3);
    let expected = (last + 1..).zip(["a", "BatchSplit", "z"].map(str::to_owned));
    let expected: Vec<_> = expected.collect();
    for recorder in recorders {
        assert_eq!(*recorder.0.lock(), expected);
    }
}
