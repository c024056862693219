//! What a seed picks: its operations, its faults, and the settings of its servers.

use std::fmt::{self, Write as _};
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use super::damage::Damage;
use super::layout::Api;
use super::operations::Operation;
use super::runbooks::Runbook;
use crate::faults::Fault;

const KIB: u64 = 1 << 10;
pub(super) const MIB: u64 = 1 << 20;

/// The interval at which stores poll the GC safe point.
pub(super) const GC_POLL_INTERVAL: Duration = Duration::from_millis(200);
pub(super) const MEMORY_LIMIT_BYTES: u64 = 512 * MIB;
pub(super) const RESERVE_BYTES: u64 = 64 * MIB;

const VALUE_BYTES_MAX: u64 = 256 * KIB;
/// The limit in a seed with power losses. The record of unsynced writes is too slow for more.
const SMALL_VALUE_BYTES: u64 = 4 * KIB;

/// The writers that keep the data changing. Every seed has at least one for each key mode.
const STEADY_WRITERS: [Operation; 2] = [Operation::TwoPhaseCommit, Operation::RawWrite];

const NOT_BESIDE_DRILLS: [Operation; 8] = [
    // They take servers or replicas away, which a drill counts on.
    Operation::Recovery,
    Operation::Upgrade,
    Operation::PdMove,
    Operation::MoveReplica,
    // It makes replicas differ for a moment, which a consistency check takes for damage.
    Operation::DestroyRange,
    // They keep their state in PD, and a drill may lose PD's data.
    Operation::BackupChain,
    Operation::RacingBackups,
    Operation::LogBackup,
];

/// The component that resolves old locks and advances the GC safe point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GcWorker {
    /// PD's own, which runs every 10 s at most.
    Pd,
    /// The test's client, in the role of TiDB.
    Client,
}

/// How the stores remove most of their garbage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Collector {
    /// Passes only.
    Passes,
    /// Passes that pause after a few keys, so that other writers get between their steps.
    SlowPasses,
    /// Compaction filters, beside passes that are too slow to come first.
    Filter,
}

/// When the write column family is compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Compactions {
    /// After a few flushes, which is every few seconds.
    Frequent,
    /// Just before writes would be throttled. As in a large store, deleted versions then stay in
    /// the SSTs until the safe point has passed them.
    Late,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pools {
    /// The Raft thread writes the log and applies, as on a small machine.
    None,
    /// Those of a machine with 16 cores.
    Large,
}

#[derive(Clone, Debug)]
pub(super) struct Profile {
    pub(super) api: Api,
    pub(super) servers: usize,
    /// The only server whose data is damaged or lost.
    pub(super) victim: usize,
    pub(super) operations: Vec<Operation>,
    pub(super) faults: Vec<Fault>,
    /// How many servers may have one of `faults` at the same time.
    pub(super) faulty_max: usize,
    pub(super) damages: Vec<Damage>,
    /// The runbook whose drills take the place of the faults.
    pub(super) runbook: Option<Runbook>,
    pub(super) gc_worker: GcWorker,
    pub(super) value_bytes_max: usize,
    pub(super) purge_threshold_bytes: u64,
    /// Whether the servers encrypt their data, from their start or from their upgrade on.
    pub(super) is_encrypted: bool,
    /// Whether the cluster has TLS, and enforces roles.
    pub(super) has_roles: bool,
    /// Whether all servers once return to copies of their directories.
    pub(super) returns_to_copies: bool,
    collector: Collector,
    compactions: Compactions,
    pools: Pools,
    log_entries_max: u64,
    write_buffer_bytes: u64,
    /// 0 for no blob files.
    min_blob_bytes: u64,
    /// Whether the cluster starts with separate regions for raw and transactional keyspaces.
    /// Without them, a write with a TTL can share a region with a transaction.
    separates_keyspaces: bool,
}

fn one_of<T: Copy>(choices: &[T], rng: &mut StdRng) -> T {
    *choices.choose(rng).expect("there are choices")
}

fn subset<T: Copy>(all: &[T], share: f64, rng: &mut StdRng) -> Vec<T> {
    all.iter()
        .copied()
        .filter(|_| rng.random_bool(share))
        .collect()
}

impl Profile {
    /// Some settings follow from the number of the seed, so that any few seeds in a row have them.
    pub(super) fn pick(seed: u64, rng: &mut StdRng) -> Profile {
        let api = one_of(&[Api::V1, Api::V1, Api::V2, Api::V2, Api::V1Ttl], rng);

        let share = one_of(&[0.5, 0.7, 0.9], rng);
        let is_picked = |operation: &Operation| match operation {
            Operation::LogPurge
            | Operation::Application
            | Operation::Http
            | Operation::BackupChain
            | Operation::LogBackup
            | Operation::Undo
            | Operation::CarelessTenant
            | Operation::RawAmongTransactions
            | Operation::RacingBackups
            | Operation::Watch => true,
            _ if STEADY_WRITERS.contains(operation) => true,
            // Each takes much of a run, in which no fault is injected.
            Operation::Recovery | Operation::Upgrade => rng.random_ratio(1, 4),
            Operation::PdMove => seed % 5 == 4,
            _ => rng.random_bool(share),
        };
        let mut operations = Vec::from_iter(Operation::ALL.into_iter().filter(is_picked));
        operations.retain(|operation| operation.is_possible_with(api));

        // The raw calls of the last release see and delete the entries of transactions.
        if operations.contains(&Operation::Upgrade) {
            operations.retain(|operation| *operation != Operation::RawAmongTransactions);
        }

        // A recovery loses two servers, and must leave every region a replica while replicas move.
        let servers = match operations.contains(&Operation::Recovery) {
            true => 4,
            false => one_of(&[3, 3, 4], rng),
        };

        let value_bytes_max = one_of(&[SMALL_VALUE_BYTES, 64 * KIB, VALUE_BYTES_MAX], rng);
        let mut faults = subset(Fault::KINDS, one_of(&[0.1, 0.4], rng), rng);
        faults
            .retain(|fault| value_bytes_max == SMALL_VALUE_BYTES || !fault.loses_unsynced_writes());

        if seed % 4 >= 2 {
            faults.push(Fault::Suspended);

            // Raw values expire by their store's clock, and the model knows only the right time.
            if !operations.contains(&Operation::RawWriteWithTtl) {
                faults.push(Fault::ClockJump);
            }
        }

        let compactions = match operations.contains(&Operation::Compaction) {
            true => Compactions::Frequent,
            false => Compactions::Late,
        };

        Profile {
            api,
            is_encrypted: seed % 2 == 1,
            has_roles: seed % 3 == 1,
            returns_to_copies: seed % 5 == 3,
            servers,
            victim: rng.random_range(0..servers),
            operations,
            faults,
            faulty_max: one_of(&[1, 1, 2], rng),
            damages: subset(&Damage::ALL, 0.4, rng),
            runbook: None,
            gc_worker: one_of(&[GcWorker::Client, GcWorker::Client, GcWorker::Pd], rng),
            value_bytes_max: value_bytes_max as usize,
            purge_threshold_bytes: match value_bytes_max > 64 * KIB {
                true => 4 * MIB,
                false => MIB,
            },
            collector: one_of(
                &[Collector::Passes, Collector::SlowPasses, Collector::Filter],
                rng,
            ),
            compactions,
            pools: one_of(&[Pools::None, Pools::Large], rng),
            log_entries_max: one_of(&[20, 100, 100_000], rng),
            write_buffer_bytes: value_bytes_max.max(32 * KIB) * one_of(&[4, 16], rng),
            separates_keyspaces: api != Api::V2 || rng.random(),
            min_blob_bytes: match api {
                Api::V1 => one_of(&[0, KIB, KIB, KIB, 32 * KIB], rng),
                Api::V1Ttl | Api::V2 => 0,
            },
        }
    }

    /// Replaces all faults by power losses, a quarter of them of the whole cluster.
    pub(super) fn with_only_power_losses(self) -> Profile {
        let mut faults = vec![Fault::PowerLoss; 3];
        faults.push(Fault::ClusterPowerLoss);

        Profile {
            faults,
            faulty_max: 2,
            damages: Vec::new(),
            value_bytes_max: SMALL_VALUE_BYTES as usize,
            // Small values must still cause frequent purges and flushes, and become blobs.
            purge_threshold_bytes: MIB,
            write_buffer_bytes: self.write_buffer_bytes.min(512 * KIB),
            min_blob_bytes: self.min_blob_bytes.min(KIB),
            ..self
        }
    }

    /// Replaces all faults by the drills of a runbook.
    pub(super) fn with_drills_of(mut self, runbook: Runbook) -> Profile {
        self.operations
            .retain(|operation| !NOT_BESIDE_DRILLS.contains(operation));

        Profile {
            runbook: Some(runbook),
            // The commands in the manual have no flags for TLS.
            has_roles: false,
            servers: runbook.servers(),
            victim: self.victim % runbook.servers(),
            faults: Vec::new(),
            damages: Vec::new(),
            // A recovery of PD may lose the barrier that holds PD's own worker back.
            gc_worker: GcWorker::Client,
            ..self
        }
    }

    pub(super) fn has(&self, operation: Operation) -> bool {
        self.operations.contains(&operation)
    }

    /// Returns whether every raw put has a value of the largest size. A Raft log then has few
    /// entries for its bytes, and raft-engine rewrites them instead of asking for their compaction.
    /// That needs a seed without transactions, whose entries are many and small.
    pub(super) fn has_only_large_puts(&self) -> bool {
        self.api == Api::V1Ttl && self.value_bytes_max as u64 == VALUE_BYTES_MAX
    }

    /// Returns the configuration file of every server, without encryption.
    pub(super) fn config(&self) -> String {
        let mut settings = vec![
            format!("memory-usage-limit = '{MEMORY_LIMIT_BYTES}B'"),
            format!("storage.reserve-space = '{RESERVE_BYTES}B'"),
            "storage.ttl-check-poll-interval = '3s'".to_owned(),
            "raftstore.raft-base-tick-interval = '250ms'".to_owned(),
            "raftstore.pd-store-heartbeat-tick-interval = '1s'".to_owned(),
            "raftstore.raft-log-gc-threshold = 5".to_owned(),
            format!(
                "raftstore.raft-log-gc-count-limit = {}",
                self.log_entries_max
            ),
            format!(
                "raft-engine.purge-threshold = '{}B'",
                self.purge_threshold_bytes
            ),
            format!(
                "raft-engine.target-file-size = '{}B'",
                self.purge_threshold_bytes / 4
            ),
            format!("gc.poll-interval = '{}ms'", GC_POLL_INTERVAL.as_millis()),
            "log-backup.max-flush-interval = '1s'".to_owned(),
            "log-backup.digest-interval = '2s'".to_owned(),
            "pd.embedded.gc-run-interval = '10s'".to_owned(),
            format!(
                "pd.embedded.separate-keyspaces = {}",
                self.separates_keyspaces
            ),
            "rocksdb.scrub-interval = '5s'".to_owned(),
            format!("rocksdb.min-blob-size = '{}B'", self.min_blob_bytes),
        ];
        for cf in ["defaultcf", "writecf", "lockcf"] {
            let buffer = self.write_buffer_bytes;
            settings.push(format!("rocksdb.{cf}.write-buffer-size = '{buffer}B'"));
            settings.push(format!("rocksdb.{cf}.target-file-size-base = '{buffer}B'"));
        }

        let mut text = String::new();
        for setting in settings
            .iter()
            .map(String::as_str)
            .chain(self.picked_settings())
        {
            let _ = writeln!(text, "{setting}");
        }
        text
    }

    fn picked_settings(&self) -> Vec<&'static str> {
        let api = self.api.settings();
        let pools: &[_] = match self.pools {
            Pools::None => &[
                "raftstore.store-pool-size = 1",
                "raftstore.store-io-pool-size = 0",
            ],
            Pools::Large => &[
                "raftstore.store-pool-size = 4",
                "raftstore.apply-pool-size = 4",
                "raftstore.store-io-pool-size = 1",
                // Every round is longer, so the pools work except for regular tries without them.
                "raftstore.max-inline-round-time = '1us'",
            ],
        };
        let gc_worker: &[_] = match self.gc_worker {
            GcWorker::Pd => &["pd.embedded.gc-life-time = '10s'"],
            GcWorker::Client => &["pd.embedded.gc-life-time = '0s'"],
        };
        let collector: &[_] = match self.collector {
            Collector::Passes => &["gc.enable-compaction-filter = false"],
            Collector::SlowPasses => &["gc.batch-keys = 2", "gc.max-write-bytes-per-sec = '1KiB'"],
            Collector::Filter => &["gc.batch-keys = 8", "gc.max-write-bytes-per-sec = '100B'"],
        };
        let compactions: &[_] = match self.compactions {
            Compactions::Frequent => &[],
            Compactions::Late => &["rocksdb.writecf.level0-file-num-compaction-trigger = 16"],
        };
        [api, pools, gc_worker, collector, compactions].concat()
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "API {:?}, {} servers, pools: {:?}, GC: {:?} with {:?}, compactions: {:?}, \
             values up to {} KiB, min-blob-size {} KiB, logs up to {} entries, encrypted: {}, \
             TLS and roles: {}",
            self.api,
            self.servers,
            self.pools,
            self.gc_worker,
            self.collector,
            self.compactions,
            self.value_bytes_max as u64 / KIB,
            self.min_blob_bytes / KIB,
            self.log_entries_max,
            self.is_encrypted,
            self.has_roles,
        )?;
        writeln!(f, "operations: {:?}", self.operations)?;
        writeln!(
            f,
            "faults, on {} at a time: {:?}",
            self.faulty_max, self.faults
        )?;
        write!(f, "faults of server {}: {:?}", self.victim, self.damages)
    }
}
