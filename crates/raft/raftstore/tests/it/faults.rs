//! Random histories with faults, each determined by its seed.
//!
//! Messages are lost, delayed, duplicated and reordered, stores crash and lose unsynced writes,
//! links are blocked, and stores miss ticks. Meanwhile regions split, change their peers and
//! transfer leadership. Raft's safety properties must hold after every step. At the end all faults
//! are healed, and every region must make progress.
//!
//! `SEED=17 cargo test -p raftstore faults` runs one seed and prints its whole transcript on
//! failure; `SEEDS=5000` runs the first 5000 seeds.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine_mem::MemEngine;
use engine_traits::{Cf, EngineIterator, IterOptions, Iterable};
use kvproto_messages::eraftpb::ConfChangeType;
use kvproto_messages::metapb::{PeerRole, Region};
use kvproto_messages::pdpb::StoreStats;
use kvproto_messages::raft_cmdpb::ChangePeerRequest;
use parking_lot::Mutex;
use raftstore::{Config, ConsistencyReport, Offload, members, states};
use runtime::Rng;
use test_tools::registers::Register;
use test_tools::tier;

use crate::cluster::requests::{Found, conf_change, split};
use crate::cluster::{Cluster, Outcome, peer, show};

const STORES: u64 = 5;
const KEYS: [&str; 6] = ["b", "f", "j", "n", "r", "v"];
const STEPS: u64 = 2_000;

struct Writing {
    key: usize,
    value: u64,
    outcome: Arc<Mutex<Outcome>>,
}

struct Reading {
    store_id: u64,
    key: usize,
    began: u64,
    found: Found,
}

struct History {
    cluster: Cluster,
    is_pipelined: bool,
    rng: Rng,
    step: u64,
    registers: Vec<Register>,
    writing: Vec<Writing>,
    reading: Vec<Reading>,
    next_id: u64,
    /// The leader of each region and term.
    leaders: BTreeMap<(u64, u64), u64>,
    /// The contents of each region at each applied index.
    contents: BTreeMap<(u64, u64), String>,
    finished: u64,
}

impl History {
    fn new(seed: u64) -> Self {
        let mut config = Config {
            log_min_removed: 5,
            log_max_entries: 30,
            apply_apart_bytes: 0,
            ..Config::default()
        };
        if seed.is_multiple_of(5) {
            (config.inflight_max_bytes, config.snapshots_max) = (100, 1);
        }
        // Apply tasks and log writes that leave a store run at random times.
        let begin = match seed % 4 {
            0 => Cluster::with_async_apply,
            1 => Cluster::new,
            _ => Cluster::pipelined,
        };
        let mut cluster = begin(STORES, 3, config, seed);
        if !seed.is_multiple_of(3) {
            cluster.finish_upgrade();
        }
        History {
            cluster,
            is_pipelined: seed % 4 > 1,
            rng: Rng::from_seed(seed),
            step: 0,
            registers: KEYS.iter().map(|_| Register::default()).collect(),
            writing: Vec::new(),
            reading: Vec::new(),
            next_id: 100,
            leaders: BTreeMap::new(),
            contents: BTreeMap::new(),
            finished: 0,
        }
    }

    fn fail(&self, what: &str) -> ! {
        let lines = self.cluster.last_lines().join("\n");
        panic!("step {}: {what}\n{lines}", self.step);
    }

    fn id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    fn any_store(&self) -> u64 {
        1 + self.rng.below(STORES)
    }

    /// Picks a region on a running store, usually on its leader's.
    fn any_region(&self) -> Option<(u64, Region)> {
        let store_id = self.any_store();
        let store = self.cluster.nodes[&store_id].store.as_ref()?;
        let peers: Vec<_> = store.peers().filter(|peer| peer.is_initialized()).collect();
        let peer = peers.get(self.rng.below(peers.len() as u64) as usize)?;
        let region = peer.region().clone();
        let leader = self.cluster.leader(region.get_id());
        match leader.filter(|_| self.rng.chance(9, 10)) {
            Some(leader) => {
                let store = self.cluster.nodes[&leader].store.as_ref()?;
                let region = store.peer(region.get_id())?.region().clone();
                Some((leader, region))
            }
            None => Some((store_id, region)),
        }
    }

    fn one_step(&mut self) {
        self.step += 1;
        if self.rng.chance(1, 4) {
            self.run_apply_tasks();
        }
        if self.is_pipelined {
            self.run_workers();
        }
        match self.rng.below(1000) {
            0..594 => self.deliver_packet(),
            594..600 => self.check_consistency(),
            600..740 => self.tick(),
            740..840 => self.write(),
            840..920 => self.read(),
            920..930 => self.change_conf(),
            930..936 => self.split_region(),
            936..944 => self.transfer_leader(),
            944..960 => self.compact_logs(),
            960..968 => self.crash_store(),
            968..984 => self.start_store(),
            984..990 => self.block_link(),
            _ => self.cluster.blocked_links.clear(),
        }
        self.collect_results();
        self.check();
    }

    fn deliver_packet(&mut self) {
        let waiting = self.cluster.wire.len() as u64;
        if waiting == 0 {
            return;
        }
        // Most packets keep their order; some are reordered.
        let place = match self.rng.chance(1, 10) {
            true => self.rng.below(waiting.min(10)) as usize,
            false => 0,
        };
        let packet = self.cluster.wire.remove(place).unwrap();
        match self.rng.below(100) {
            0..3 => return self.cluster.lose(&packet),
            3..6 => self.cluster.wire.push_back(packet.clone()),
            _ => {}
        }
        self.cluster.deliver(packet);
    }

    fn run_apply_tasks(&mut self) {
        let store_id = self.any_store();
        let tasks = self.cluster.nodes[&store_id].submitted.lock().len() as u64;
        if tasks > 0 {
            let tasks = 1 + self.rng.below(tasks) as usize;
            self.cluster.apply(store_id, tasks);
        }
        let node = &self.cluster.nodes[&store_id];
        if !node.applied.is_empty() && self.rng.chance(1, 2) {
            self.cluster.report_applied(store_id);
        }
    }

    fn run_workers(&mut self) {
        let store_id = self.any_store();
        if !self.cluster.is_running(store_id) {
            return;
        }
        let writes = self.cluster.workers(store_id).log_writes.len() as u64;
        let writes = writes - self.rng.below(writes + 1) / 2;
        self.cluster.write_log(store_id, writes as usize);
        if self.rng.chance(1, 2) {
            self.cluster.run_task(store_id);
        }
        if self.rng.chance(1, 20) {
            let (log_writes, apply) = (self.rng.chance(3, 4), self.rng.chance(1, 2));
            let offload = Offload { log_writes, apply };
            self.cluster.store(store_id).set_offload(offload);
        }
        if self.rng.chance(3, 4) {
            self.cluster.report_work(store_id);
        }
    }

    fn check_consistency(&mut self) {
        let Some((store_id, region)) = self.any_region() else {
            return;
        };
        let reply = Box::new(|report: Result<ConsistencyReport, _>| {
            assert!(!report.is_ok_and(|it| it.has_mismatch()), "hashes differ");
        });
        let now = self.cluster.now();
        let store = self.cluster.store(store_id);
        store.check_consistency(region.get_id(), b"", reply, now);
        self.cluster.run(store_id);
    }

    fn tick(&mut self) {
        let stores: Vec<_> = match self.rng.chance(1, 4) {
            true => vec![self.any_store()],
            false => (1..=STORES).collect(),
        };
        self.cluster.tick(&stores, 1);
    }

    fn region_of(&self, key: &str) -> Option<(u64, u64)> {
        let holds = |region: &Region| {
            let end = region.get_end_key();
            region.get_start_key() <= key.as_bytes() && (end.is_empty() || key.as_bytes() < end)
        };
        let stores = self.cluster.nodes.iter();
        let peers = stores.filter_map(|(id, node)| Some((*id, node.store.as_ref()?)));
        let peers = peers.flat_map(|(id, store)| store.peers().map(move |peer| (id, peer)));
        let mut found: Vec<_> = peers
            .filter(|(_, peer)| peer.is_leader() && holds(peer.region()))
            .map(|(id, peer)| (id, peer.region().get_id()))
            .collect();
        // Several peers may believe that they lead. The request may go to any of them.
        match found.len() as u64 {
            0 => None,
            among => Some(found.swap_remove(self.rng.below(among) as usize)),
        }
    }

    fn write(&mut self) {
        let key = self.rng.below(KEYS.len() as u64) as usize;
        let Some((store_id, region_id)) = self.region_of(KEYS[key]) else {
            return;
        };
        let value = self.registers[key].begin(self.step);
        let text = value.to_string();
        let outcome = self.cluster.put(store_id, region_id, KEYS[key], &text);
        self.writing.push(Writing {
            key,
            value,
            outcome,
        });
    }

    fn read(&mut self) {
        let key = self.rng.below(KEYS.len() as u64) as usize;
        let Some((store_id, region_id)) = self.region_of(KEYS[key]) else {
            return;
        };
        let began = self.step;
        let found = self.cluster.get(store_id, region_id, KEYS[key]);
        self.reading.push(Reading {
            store_id,
            key,
            began,
            found,
        });
    }

    fn change_conf(&mut self) {
        let Some((store_id, region)) = self.any_region() else {
            return;
        };
        let joint = |role| matches!(role, PeerRole::IncomingVoter | PeerRole::DemotingVoter);
        let mut changes = Vec::new();
        if !region.get_peers().iter().any(|peer| joint(peer.get_role())) {
            for _ in 0..=self.rng.below(2) {
                changes.push(self.any_change(&region));
            }
        }
        let request = conf_change(changes);
        self.cluster.administer(store_id, region.get_id(), request);
    }

    fn any_change(&mut self, region: &Region) -> ChangePeerRequest {
        let store_id = self.any_store();
        let mut change = ChangePeerRequest::default();
        let kind = match (members::on_store(region, store_id), self.rng.below(3)) {
            (Some(there), which) => {
                change.set_peer(there.clone());
                match (there.get_role(), which) {
                    (PeerRole::Learner, 1..) => ConfChangeType::AddNode,
                    (PeerRole::Voter, 2) => ConfChangeType::AddLearnerNode,
                    _ => ConfChangeType::RemoveNode,
                }
            }
            (None, _) => {
                change.set_peer(peer(self.id(), store_id));
                ConfChangeType::AddLearnerNode
            }
        };
        change.set_change_type(kind);
        change
    }

    fn split_region(&mut self) {
        let Some((store_id, region)) = self.any_region() else {
            return;
        };
        let key = [b'a' + self.rng.below(26) as u8];
        let new_region = self.id();
        let new_peers = region.get_peers().iter().map(|_| self.id()).collect();
        let key = String::from_utf8_lossy(&key);
        let request = split(&key, new_region, new_peers);
        self.cluster.administer(store_id, region.get_id(), request);
    }

    fn transfer_leader(&mut self) {
        let Some((store_id, region)) = self.any_region() else {
            return;
        };
        let peers = region.get_peers();
        let target = peers[self.rng.below(peers.len() as u64) as usize].get_id();
        let leader = self.cluster.store(store_id).wake(region.get_id()).unwrap();
        let _ = leader.transfer_leader(target);
        self.cluster.run(store_id);
    }

    fn compact_logs(&mut self) {
        let store_id = self.any_store();
        if self.cluster.is_running(store_id) {
            self.cluster.propose_compactions(store_id);
        }
        if !self.cluster.is_running(store_id) {
            return;
        }
        if self.is_pipelined {
            let task = self.cluster.store(store_id).delete_compacted();
            self.cluster.workers(store_id).tasks.extend(task);
        } else {
            self.cluster.store(store_id).remove_compacted().unwrap();
        }
        // The log engine asks for this when it exceeds its purge threshold.
        if self.rng.chance(1, 8) {
            let store = self.cluster.store(store_id);
            let regions: Vec<_> = store.peers().map(|it| it.region().get_id()).collect();
            store.force_compactions(&regions);
        }
        self.cluster.run(store_id);
    }

    fn crash_store(&mut self) {
        let (store_id, crash_seed) = (self.any_store(), self.rng.u64());
        if self.rng.chance(1, 2) {
            // Crash while the store's entries are in flight and not yet on its disk.
            *self.cluster.crash_at_early_send.lock() = Some((store_id, crash_seed));
        } else if self.cluster.is_running(store_id) {
            self.cluster.crash(store_id, Some(crash_seed));
        }
    }

    fn start_store(&mut self) {
        let store_id = self.any_store();
        if !self.cluster.is_running(store_id) {
            self.cluster.start(store_id);
        }
    }

    fn block_link(&mut self) {
        let (from, to) = (self.any_store(), self.any_store());
        self.cluster.blocked_links.insert((from, to));
        if self.rng.chance(1, 2) {
            self.cluster.blocked_links.insert((to, from));
        }
    }

    fn collect_results(&mut self) {
        let now = self.step;
        let registers = &mut self.registers;
        let finished = &mut self.finished;
        self.writing
            .retain(|writing| match &*writing.outcome.lock() {
                Outcome::Waiting => true,
                Outcome::Done(_) => {
                    registers[writing.key].done(writing.value, now);
                    *finished += 1;
                    false
                }
                Outcome::Rejected(_) => {
                    registers[writing.key].rejected(writing.value);
                    false
                }
                Outcome::Unknown => false,
            });
        let mut wrong = None;
        let nodes = &self.cluster.nodes;
        self.reading.retain(|reading| {
            let Some(found) = reading.found.lock().take() else {
                // A crashed store never responds.
                return nodes[&reading.store_id].store.is_some();
            };
            if let Ok(value) = found {
                let value = value.map_or(0, |it| String::from_utf8(it).unwrap().parse().unwrap());
                let violation = registers[reading.key].read(value, reading.began, now);
                wrong = wrong.take().or(violation.map(|what| (reading.key, what)));
            }
            false
        });
        if let Some((key, what)) = wrong {
            self.fail(&format!("{}: {what}", KEYS[key]));
        }
    }

    /// Checks the invariants that hold after every step.
    fn check(&mut self) {
        let mut wrong = None;
        for (store_id, node) in &self.cluster.nodes {
            let Some(store) = &node.store else {
                continue;
            };
            let mut stats = StoreStats::default();
            store.meta().fill_store_stats(&mut stats);
            if let [region_id, ..] = stats.get_damaged_regions_id() {
                wrong = Some(format!("store {store_id} quarantines region {region_id}"));
            }
            let mut ranges = Vec::new();
            for peer in store.peers().filter(|peer| peer.is_initialized()) {
                let region = peer.region();
                let region_id = region.get_id();
                if peer.is_leader() {
                    let me = peer.me().get_id();
                    let first = *self.leaders.entry((region_id, peer.term())).or_insert(me);
                    if first != me {
                        let term = peer.term();
                        wrong = Some(format!("{first} and {me} lead {region_id} in term {term}"));
                    }
                }
                // A split or conf change may be in the engine before the peer has its result.
                let stored = states::region_state(&node.engine, region_id).unwrap();
                let contents = contents(&node.engine, stored.unwrap().get_region());
                // During async apply the engine may be ahead of the peer's applied index.
                let state = states::apply_state(&node.engine, region_id).unwrap();
                let index = state.unwrap().get_applied_index();
                let known = self.contents.entry((region_id, index));
                let known = known.or_insert_with(|| contents.clone());
                if *known != contents {
                    wrong = Some(format!(
                        "store {store_id} has {contents} at {index}, others {known}"
                    ));
                }
                ranges.push((region.get_start_key(), region.get_end_key(), region_id));
            }
            ranges.sort();
            for pair in ranges.windows(2) {
                if pair[0].1.is_empty() || pair[0].1 > pair[1].0 {
                    let (one, other) = (pair[0].2, pair[1].2);
                    wrong = Some(format!("store {store_id}: {one} and {other} overlap"));
                }
            }
        }
        if let Some(what) = wrong {
            self.fail(&what);
        }
    }

    /// Heals all faults. Every region must then elect a leader and accept writes, and all replicas
    /// must converge.
    fn heal(&mut self) {
        self.cluster.blocked_links.clear();
        self.cluster.crash_at_early_send.lock().take();
        for store_id in 1..=STORES {
            if !self.cluster.is_running(store_id) {
                self.cluster.start(store_id);
            }
        }
        for _ in 0..20 {
            self.step += 1;
            self.cluster.live(20);
            self.collect_results();
            self.check();
        }
        for (key, name) in KEYS.iter().enumerate() {
            self.step += 1;
            let Some((store_id, region_id)) = self.region_of(name) else {
                self.fail(&format!("the region of {} has no leader", name));
            };
            let found = self.cluster.get(store_id, region_id, name);
            let began = self.step;
            self.reading.push(Reading {
                store_id,
                key,
                began,
                found,
            });
            let value = self.registers[key].begin(self.step);
            let text = value.to_string();
            let outcome = self.cluster.put(store_id, region_id, name, &text);
            self.cluster.live(5);
            let result = outcome.lock().clone();
            if !matches!(result, Outcome::Done(_)) {
                self.fail(&format!("{} cannot be written: {result:?}", name));
            }
            self.registers[key].done(value, self.step);
        }
        self.step += 1;
        self.collect_results();
        if let Some(reading) = self.reading.first() {
            let (key, began) = (KEYS[reading.key], reading.began);
            self.fail(&format!(
                "a read of {key} from step {began} gets no response"
            ));
        }
        self.check();
        self.check_replicas();
    }

    fn check_replicas(&self) {
        for (store_id, node) in &self.cluster.nodes {
            for peer in node.store.as_ref().unwrap().peers() {
                let region_id = peer.region().get_id();
                let Some(leader) = self.cluster.leader(region_id) else {
                    self.fail(&format!("region {region_id} on {store_id} has no leader"));
                };
                let leader = self.cluster.nodes[&leader].store.as_ref().unwrap();
                let applied = leader.peer(region_id).unwrap().applied();
                if peer.applied() != applied {
                    let here = peer.applied();
                    self.fail(&format!(
                        "store {store_id} has applied region {region_id} up to {here:?}, its leader {applied:?}"
                    ));
                }
            }
        }
    }
}

fn contents(engine: &MemEngine, region: &Region) -> String {
    let start = keys::data_key(region.get_start_key());
    let end = keys::data_end_key(region.get_end_key());
    let mut iter = engine
        .iter(Cf::Default, IterOptions::between(start, end))
        .unwrap();
    let mut text = show::region(region);
    let mut more = iter.seek_to_first().unwrap();
    while more {
        let (key, value) = (String::from_utf8_lossy(iter.key()), iter.value());
        text += &format!(", {key}={}", String::from_utf8_lossy(value));
        more = iter.next().unwrap();
    }
    text
}

fn play(seed: u64) -> u64 {
    let mut history = History::new(seed);
    for _ in 0..STEPS {
        history.one_step();
    }
    history.heal();
    history.finished
}

#[test]
fn random_histories_with_faults() {
    let number = |name| {
        std::env::var(name)
            .ok()
            .map(|it| it.parse::<u64>().unwrap())
    };
    let seeds = match number("SEED") {
        Some(seed) => seed..=seed,
        None => 1..=number("SEEDS").unwrap_or(tier::sample(25, 100)),
    };
    let mut finished = 0;
    for seed in seeds {
        let outcome = std::panic::catch_unwind(|| play(seed));
        finished += outcome.unwrap_or_else(|_| panic!("SEED={seed} reproduces this"));
    }
    assert!(finished > 0, "no write was ever acknowledged");
}

#[test]
fn same_seed_gives_the_same_transcript() {
    let transcript_of_seed = || {
        let mut history = History::new(7);
        for _ in 0..STEPS {
            history.one_step();
        }
        std::mem::take(&mut *history.cluster.transcript.lock())
    };
    assert_eq!(transcript_of_seed(), transcript_of_seed());
}
