//! Golden transcripts of the messages between stores and the responses to callers, in
//! `testdata/*.txt`.
//!
//! A peer id combines region and store: 12 is the replica of region 1 on store 2.
//! `BLESS=1 cargo test -p raftstore` rewrites the transcripts.

use kvproto_messages::eraftpb::ConfChangeType;
use kvproto_messages::raft_cmdpb::{AdminCmdType, AdminRequest, ChangePeerRequest};
use raftstore::Config;
use test_tools::script::{self, Args};

use crate::cluster::requests::{change_request, conf_change, delete_range, put, split};
use crate::cluster::{Cluster, peer, show};

#[test]
fn golden_transcripts() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata");
    script::check(directory, || {
        let mut cluster = None;
        move |args: &Args<'_>| {
            if args.command == "stores" {
                cluster = Some(begin(args));
            }
            let cluster = cluster.as_mut().expect("a script begins with its stores");
            run(cluster, args);
            let transcript = std::mem::take(&mut *cluster.transcript.lock());
            transcript.iter().map(|line| format!("{line}\n")).collect()
        }
    });
}

fn begin(args: &Args<'_>) -> Cluster {
    let stores = args.number("n").unwrap();
    let members = args.number("members").unwrap_or(stores);
    let config = Config {
        log_min_removed: args.number("keep").unwrap_or(50),
        log_max_entries: args.number("most").unwrap_or(196_608),
        log_max_bytes: args.number("bytes").unwrap_or(192 << 20),
        ..Config::default()
    };
    Cluster::new(stores, members, config, 1)
}

fn run(cluster: &mut Cluster, args: &Args<'_>) {
    let store = args.number("store").unwrap_or(1);
    let region = args.number("region").unwrap_or(1);
    match args.command {
        "stores" => {}
        // Runs the cluster without recording a transcript.
        "live" => {
            cluster.live(args.number("ticks").unwrap());
            cluster.transcript.lock().clear();
        }
        "tick" => {
            let stores = match args.number("alone") {
                Some(store) => vec![store],
                None => cluster.nodes.keys().copied().collect(),
            };
            cluster.tick(&stores, args.number("n").unwrap_or(1));
        }
        "deliver" => match args.number("n") {
            Some(packets) => {
                for _ in 0..packets {
                    let packet = cluster.wire.pop_front().expect("no packet is in flight");
                    cluster.deliver(packet);
                }
            }
            None => cluster.settle(),
        },
        "campaign" => {
            cluster.store(store).wake(region).unwrap().campaign();
            cluster.run(store);
        }
        "put" => {
            let keys: Vec<_> = args.need("keys").split(',').collect();
            for key in keys {
                cluster.submit(store, region, put(key, args.need("value")));
            }
            cluster.run(store);
        }
        "delete-range" => {
            let (from, to) = (args.need("from"), args.get("to").unwrap_or_default());
            cluster.submit(store, region, delete_range(from, to));
            cluster.run(store);
        }
        "get" => {
            cluster.get(store, region, args.need("key"));
        }
        "follower-get" => {
            for key in args.need("keys").split(',') {
                cluster.follower_get(store, region, key, 0);
            }
            cluster.run(store);
        }
        "upgrade" => cluster.finish_upgrade(),
        "merge" => drop(cluster.merge(store, region, args.number("into").unwrap())),
        "transfer" => {
            let target = args.number("to").unwrap();
            let result = cluster
                .store(store)
                .wake(region)
                .unwrap()
                .transfer_leader(target);
            if let Err(error) = result {
                cluster
                    .transcript
                    .lock()
                    .push(error.get_message().to_owned());
            }
            cluster.run(store);
        }
        "offer" => {
            let (from, to) = (args.number("from").unwrap(), args.number("to").unwrap());
            cluster.request_transfer(from, to, args.number("term").unwrap());
        }
        "append" => {
            let (from, to) = (args.number("from").unwrap(), args.number("to").unwrap());
            let request = tikv_command(args);
            cluster.append(from, to, request, args.number("term").unwrap());
        }
        "split" => {
            let request = split(
                args.need("at"),
                args.number("new").unwrap(),
                args.numbers("peers"),
            );
            cluster.administer(store, region, request);
        }
        "members" => {
            cluster.administer(store, region, conf_change(changes(args)));
        }
        "compact" => cluster.compact(store),
        "flashback" => cluster_flashback(cluster, store, region, args),
        "partition" => {
            for from in args.numbers("from") {
                for to in args.numbers("to") {
                    cluster.blocked_links.insert((from, to));
                    if !args.flag("one-way") {
                        cluster.blocked_links.insert((to, from));
                    }
                }
            }
        }
        "heal" => cluster.blocked_links.clear(),
        "crash" => cluster.crash(store, None),
        "save-engine" => cluster.save_engine(store),
        "start" => cluster.start(store),
        "show" => state(cluster),
        other => panic!("there is no command {other}"),
    }
}

/// Builds a command that only a TiKV leader proposes: `Split` with `at=`, or `TransferLeader` with
/// `leader=`.
fn tikv_command(args: &Args<'_>) -> AdminRequest {
    let mut request = AdminRequest::default();
    match args.get("at") {
        Some(key) => {
            let peers = args.numbers("peers");
            let mut splits = split(key, args.number("new").unwrap(), peers).take_splits();
            request.set_cmd_type(AdminCmdType::Split);
            request.set_split(splits.take_requests().remove(0));
            request
                .mut_split()
                .set_right_derive(args.flag("right-derive"));
        }
        None => {
            let leader = args.number("leader").unwrap();
            request.set_cmd_type(AdminCmdType::TransferLeader);
            request
                .mut_transfer_leader()
                .set_peer(peer(leader, leader % 10));
        }
    }
    request
}

fn cluster_flashback(cluster: &mut Cluster, store: u64, region: u64, args: &Args<'_>) {
    let mut request = AdminRequest::default();
    match args.number("begin") {
        Some(start_ts) => {
            request.set_cmd_type(AdminCmdType::PrepareFlashback);
            request.mut_prepare_flashback().set_start_ts(start_ts);
        }
        None => request.set_cmd_type(AdminCmdType::FinishFlashback),
    }
    cluster.administer(store, region, request);
}

/// Parses `voter=`, `learner=` and `remove=`, each a list of peer ids. The last digit of an id is
/// its store.
fn changes(args: &Args<'_>) -> Vec<ChangePeerRequest> {
    let kinds = [
        ("voter", ConfChangeType::AddNode),
        ("learner", ConfChangeType::AddLearnerNode),
        ("remove", ConfChangeType::RemoveNode),
    ];
    let mut changes = Vec::new();
    for (name, kind) in kinds {
        for id in args.numbers(name) {
            changes.push(change_request(kind, id, id % 10));
        }
    }
    changes
}

/// Records the state of every peer on every store.
fn state(cluster: &mut Cluster) {
    let mut lines = Vec::new();
    for (store_id, node) in &cluster.nodes {
        let Some(store) = &node.store else {
            lines.push(format!("store {store_id}: stopped"));
            continue;
        };
        for peer in store.peers() {
            let (first, last) = peer.log_span();
            lines.push(format!(
                "store {store_id}: {:?} in term {}, applied {}, log {first} to {last}, {}",
                peer.role(),
                peer.term(),
                peer.applied().0,
                show::region(peer.region())
            ));
        }
    }
    cluster.transcript.lock().extend(lines);
}
