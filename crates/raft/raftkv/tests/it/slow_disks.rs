//! A Raft group with the timeouts of PD, on disks whose fsyncs outlast its election timeout.

use std::sync::Arc;
use std::time::Duration;

use engine_mem::MemEngine;
use engine_traits::Cf;
use kv::{LocalRegion, Modify, WriteData};
use raftkv::RaftEngine;
use raftstore::Config;
use runtime::{JoinHandle, Stepper};
use txn_types::Key;

use crate::stores::{Disks, Network, parameters, start_from, with_peers};

const REGION: u64 = 2;
const STORES: u32 = 3;

/// Each store completes its log writes once in this time.
const FSYNC: Duration = Duration::from_millis(1_700);
const LOG_WRITER: &str = "log-writer";

/// The longest election timeout is 1.2 s. This allows for a second campaign.
const FAILOVER: Duration = Duration::from_millis(2_400);

struct Member {
    process: Stepper,
    engine: RaftEngine<MemEngine>,
}

struct Group {
    stepper: Stepper,
    /// Those that still run.
    members: Vec<Member>,
    /// The members' transports hold only weak references to it.
    _network: Arc<Network>,
}

impl Group {
    /// Starts the members, lets them elect a leader, and then makes their disks slow.
    fn on_slow_disks() -> Group {
        let stepper = Stepper::new(1);
        let network = Arc::new(Network::default());

        let first = LocalRegion::all_keys(REGION, 1, 11).region;
        let region = with_peers(first, &[(12, 2), (13, 3)]);
        let config = Config {
            tick_interval: Duration::from_millis(50),
            election_ticks: 12,
            adapts_election_timeout: true,
            ..Config::default()
        };

        let mut members = Vec::new();
        for store_id in 1..=u64::from(STORES) {
            let process = stepper.process(0);
            let disks = Disks::with(&region);

            let mut options = parameters(config.clone(), &process, &network, store_id, disks);
            options.pools.log_writers = 1;

            let engine = start_from(options, &process, &network);
            members.push(Member { process, engine });
        }
        stepper.advance(Duration::from_secs(10));

        for member in &members {
            member.process.hang(LOG_WRITER);
        }

        Group {
            stepper,
            members,
            _network: network,
        }
    }

    /// Returns the leader's position in `members`.
    fn leader(&self) -> Option<usize> {
        let leads = |member: &Member| member.engine.leading(REGION).is_some();

        self.members.iter().position(leads)
    }

    /// Starts a write on the leader. The task returns whether it has succeeded.
    fn write(&self) -> JoinHandle<bool> {
        let leader = self.leader().expect("the leader has stepped down");
        let engine = self.members[leader].engine.clone();
        let ctx = engine.leading(REGION).unwrap().ctx;

        let put = Modify::Put(Cf::Default, Key::from_raw(b"k"), b"v".to_vec());
        let data = WriteData::new(vec![put]);

        let writing = async move { kv::write(&engine, ctx, data).await.is_ok() };
        self.stepper.runtime().spawner.spawn(writing)
    }

    /// Completes the log writes of one member, after its share of [`FSYNC`]. If all members did so
    /// at once, a whole election would take the time of one fsync.
    fn complete_fsync(&self, turn: usize) {
        let process = &self.members[turn % self.members.len()].process;
        self.stepper.advance(FSYNC / STORES);

        process.end_hang();
        self.stepper.run_until_stalled();
        process.hang(LOG_WRITER);
    }

    /// Makes the disks fast again, and lets all replicas catch up.
    fn repair_disks(&self) {
        for member in &self.members {
            member.process.end_hang();
        }
        self.stepper.run_until_stalled();
    }

    /// Stops the leader for good.
    fn stop_leader(&mut self) -> Member {
        let position = self.leader().expect("the leader has stepped down");
        let leader = self.members.remove(position);

        leader.process.pause();
        leader
    }
}

#[test]
fn leader_stays_and_commits_while_all_disks_are_slow() {
    let group = Group::on_slow_disks();
    let leader = &group.members[group.leader().unwrap()].engine;
    let term = leader.leading(REGION).unwrap().term;

    let mut writes = Vec::new();
    for turn in 0..60 {
        writes.push(group.write());
        group.complete_fsync(turn);
    }
    assert_eq!(leader.leading(REGION).unwrap().term, term);

    group.repair_disks();
    for write in writes {
        assert!(group.stepper.block_on(write).unwrap());
    }
}

/// The followers commit an entry long before the leader can apply it.
#[test]
fn leader_stays_when_its_slow_fsync_ends_after_those_of_its_followers() {
    const LONG_FSYNC: Duration = Duration::from_secs(3);

    let group = Group::on_slow_disks();
    let position = group.leader().unwrap();
    let leader = &group.members[position].engine;
    let term = leader.leading(REGION).unwrap().term;

    let write = group.write();
    group.stepper.advance(LONG_FSYNC);

    for (other_position, member) in group.members.iter().enumerate() {
        if other_position != position {
            member.process.end_hang();
        }
    }
    group.stepper.advance(LONG_FSYNC);

    group.repair_disks();
    assert!(group.stepper.block_on(write).unwrap());
    assert_eq!(leader.leading(REGION).unwrap().term, term);
}

#[test]
fn leader_with_the_only_slow_disk_steps_down() {
    // A leader waits 2.4 s for its apply.
    const STEP_DOWN: Duration = Duration::from_secs(3);

    let group = Group::on_slow_disks();
    let position = group.leader().unwrap();

    group.repair_disks();
    group.members[position].process.hang(LOG_WRITER);

    let _write = group.write();
    group.stepper.advance(STEP_DOWN);
    assert_ne!(group.leader(), Some(position));
}

#[test]
fn election_completes_while_all_disks_are_slow() {
    let mut group = Group::on_slow_disks();
    let _stopped = group.stop_leader();

    for turn in 0..30 {
        group.complete_fsync(turn);
    }
    assert!(group.leader().is_some());
}

#[test]
fn members_that_have_just_stalled_replace_a_dead_leader_on_time() {
    let mut group = Group::on_slow_disks();

    let write = group.write();
    group.stepper.advance(FSYNC);
    group.repair_disks();
    assert!(group.stepper.block_on(write).unwrap());

    let _stopped = group.stop_leader();
    group.stepper.advance(FAILOVER);
    assert!(group.leader().is_some());
}
