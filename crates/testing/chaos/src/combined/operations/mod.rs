//! The operations of the combined test, and the clients that repeat them.
//!
//! Every operation that a seed picks has a client of its own, and none waits for another.

mod application;
mod backup;
mod backup_chain;
pub(super) mod careless;
pub(super) mod compaction;
mod http;
mod ingest;
pub(super) mod locks;
mod log_backup;
mod log_replay;
mod overload;
mod racing_backups;
mod ranges;
mod raw;
mod raw_among_transactions;
pub(super) mod reads;
pub(super) mod regions;
mod tool;
mod transactions;
mod undo;
mod watch;

use std::time::Duration;

use futures::future::{join, join_all};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::layout::Api;
use super::world::World;
use crate::polling::pause;

/// The sources of the reads that watches, log backups and HTTP clients add to the history.
pub(super) const WATCH_SOURCE: &str = "the replica of a watch";
pub(super) const LOG_SOURCE: &str = "the restore of a log to a point in time";
pub(super) const HTTP_SOURCE: &str = "the HTTP API";

/// The number of clients that only read.
const READERS: usize = 2;
const READ_PAUSE_MAX: Duration = Duration::from_millis(200);

/// A way to change or move data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Operation {
    TwoPhaseCommit,
    OnePhaseCommit,
    AsyncCommit,
    Pessimistic,
    Pipelined,
    /// Transactions in every mode, and scans, through the `client` crate.
    Application,
    /// Gets, puts, transactions, lists and watches through the HTTP API.
    Http,
    RawWrite,
    RawWriteWithTtl,
    DeleteRange,
    DestroyRange,
    /// An ingest or a replayed log with a new timestamp, of transactional or raw keys.
    Ingest,
    /// A range deletion, followed by an ingest below the timestamps that it has deleted.
    IngestOld,
    /// A backup, a range deletion, and a restore that keeps the backup's timestamps.
    Restore,
    /// A full backup and incremental ones by `tikv-ctl`, which a second cluster restores.
    BackupChain,
    /// A log backup by `tikv-ctl`, which a second cluster restores to a random time.
    LogBackup,
    /// A watch that keeps a replica of a table.
    Watch,
    /// `tikv-ctl undo` of a span.
    Undo,
    /// Wrong timestamps, abandoned locks and range deletions, on keys beside the tables.
    CarelessTenant,
    Flashback,
    Gc,
    Compaction,
    Split,
    Merge,
    MoveReplica,
    TransferLeader,
    /// The stores purge their Raft logs by themselves, and `watch` observes it.
    LogPurge,
    /// An unsafe recovery; see `maintenance`.
    Recovery,
    /// A rolling upgrade; see `maintenance`.
    Upgrade,
    /// The move to another PD; see `pd_move`.
    PdMove,
    /// Raw puts, gets, scans and range deletions within the transactional tables of API V1.
    RawAmongTransactions,
    /// Two backups by `tikv-ctl` that start together, with one destination.
    RacingBackups,
}

impl Operation {
    /// All operations, in their order.
    pub(super) const ALL: [Operation; 32] = [
        Operation::TwoPhaseCommit,
        Operation::OnePhaseCommit,
        Operation::AsyncCommit,
        Operation::Pessimistic,
        Operation::Pipelined,
        Operation::Application,
        Operation::Http,
        Operation::RawWrite,
        Operation::RawWriteWithTtl,
        Operation::DeleteRange,
        Operation::DestroyRange,
        Operation::Ingest,
        Operation::IngestOld,
        Operation::Restore,
        Operation::BackupChain,
        Operation::LogBackup,
        Operation::Watch,
        Operation::Undo,
        Operation::CarelessTenant,
        Operation::Flashback,
        Operation::Gc,
        Operation::Compaction,
        Operation::Split,
        Operation::Merge,
        Operation::MoveReplica,
        Operation::TransferLeader,
        Operation::LogPurge,
        Operation::Recovery,
        Operation::Upgrade,
        Operation::PdMove,
        Operation::RawAmongTransactions,
        Operation::RacingBackups,
    ];

    pub(super) fn is_possible_with(self, api: Api) -> bool {
        match self {
            Operation::TwoPhaseCommit
            | Operation::OnePhaseCommit
            | Operation::AsyncCommit
            | Operation::Pessimistic
            | Operation::Pipelined
            | Operation::Application
            | Operation::Http
            | Operation::IngestOld
            | Operation::Restore
            | Operation::LogBackup
            | Operation::Watch
            | Operation::Undo
            | Operation::CarelessTenant
            | Operation::Flashback
            | Operation::Gc => api != Api::V1Ttl,
            Operation::RawWriteWithTtl => api != Api::V1,
            Operation::RawAmongTransactions => api == Api::V1,
            _ => true,
        }
    }

    /// Returns the longest pause between two runs, or `None` if no client runs the operation.
    fn pause_max(self) -> Option<Duration> {
        let millis = match self {
            Operation::RawWrite | Operation::RawWriteWithTtl => 100,
            Operation::TwoPhaseCommit
            | Operation::OnePhaseCommit
            | Operation::AsyncCommit
            | Operation::Pessimistic
            | Operation::Application
            | Operation::Http => 200,
            Operation::Pipelined | Operation::Watch => 600,
            Operation::Split
            | Operation::Merge
            | Operation::Gc
            | Operation::RawAmongTransactions => 1_000,
            Operation::Ingest | Operation::Flashback | Operation::TransferLeader => 2_000,
            Operation::DestroyRange | Operation::Compaction | Operation::MoveReplica => 3_000,
            Operation::DeleteRange | Operation::IngestOld | Operation::Restore => 4_000,
            Operation::Undo | Operation::CarelessTenant => 5_000,
            Operation::BackupChain | Operation::LogBackup | Operation::RacingBackups => 8_000,
            Operation::LogPurge | Operation::Recovery | Operation::Upgrade | Operation::PdMove => {
                return None;
            }
        };
        Some(Duration::from_millis(millis))
    }

    /// Returns whether `status` is right to report a problem for as long as the operation runs: a
    /// region lacks a replica, or a log lacks its base, for which each flashback makes it wait.
    fn degrades(self) -> bool {
        matches!(
            self,
            Operation::MoveReplica | Operation::LogBackup | Operation::Flashback
        )
    }

    async fn run_once(self, world: &World, rng: &mut StdRng) {
        match self {
            Operation::TwoPhaseCommit
            | Operation::OnePhaseCommit
            | Operation::AsyncCommit
            | Operation::Pessimistic
            | Operation::Pipelined => transactions::run(world, self, rng).await,
            Operation::Application => application::run(world, rng).await,
            Operation::Http => http::run(world, rng).await,
            Operation::RawWrite | Operation::RawWriteWithTtl => raw::run(world, self, rng).await,
            Operation::DeleteRange => ranges::delete(world, rng).await,
            Operation::DestroyRange => ranges::destroy(world, rng).await,
            Operation::Flashback => ranges::flash_back(world, rng).await,
            Operation::Ingest => ingest::with_new_timestamp(world, rng).await,
            Operation::IngestOld => ingest::with_old_timestamp(world, rng).await,
            Operation::Restore => backup::back_up_and_restore(world, rng).await,
            Operation::BackupChain => backup_chain::run(world, rng).await,
            Operation::LogBackup => log_backup::run(world, rng).await,
            Operation::RacingBackups => racing_backups::run(world).await,
            Operation::RawAmongTransactions => raw_among_transactions::run(world, rng).await,
            Operation::Watch => watch::run(world, rng).await,
            Operation::Undo => undo::run(world, rng).await,
            Operation::CarelessTenant => careless::run(world, rng).await,
            Operation::Gc => compaction::collect_garbage(world).await,
            Operation::Compaction => compaction::compact_a_store(world, rng).await,
            Operation::Split => regions::split(world, rng).await,
            Operation::Merge => regions::merge(world, rng).await,
            Operation::MoveReplica => regions::move_replica(world, rng).await,
            Operation::TransferLeader => regions::transfer_leader(world, rng).await,
            Operation::LogPurge | Operation::Recovery | Operation::Upgrade | Operation::PdMove => {
                unreachable!("no client runs {self:?}")
            }
        }
    }
}

async fn random_pause(max: Duration, rng: &mut StdRng) {
    pause(max.mul_f64(rng.random())).await;
}

/// Runs the clients until the world stops and their last operations have completed.
pub(super) async fn run_clients(world: &World, mut rng: StdRng) {
    let mut writers = Vec::new();
    for &operation in &world.profile.operations {
        let Some(pause_max) = operation.pause_max() else {
            continue;
        };

        let mut rng = StdRng::seed_from_u64(rng.random());
        writers.push(async move {
            random_pause(pause_max, &mut rng).await;
            while !world.is_stopping() {
                let is_paused = operation.degrades() && world.are_degrading_operations_paused();
                if !is_paused {
                    operation.run_once(world, &mut rng).await;
                }
                random_pause(pause_max, &mut rng).await;
            }
        });
    }

    let readers = (0..READERS).map(|_| {
        let mut rng = StdRng::seed_from_u64(rng.random());
        async move {
            while !world.is_stopping() {
                reads::read_a_replica(world, &mut rng).await;
                random_pause(READ_PAUSE_MAX, &mut rng).await;
            }
        }
    });
    join(join_all(writers), join_all(readers)).await;
}
