//! One Ready round for several peers: one write to the Raft log, one to the KV engine.
//!
//! This makes many regions cheap: however many of them append or vote, the disk is synced once.
//! Messages queue up for the next round during the sync, so a slower disk leads to larger batches.

use engine_traits::{KvEngine, WriteBatch as _, WriteOptions};
use kvproto_messages::raft_serverpb::RaftMessage;
use raft_log_engine::{LogBatch, RaftLog};
use runtime::{Instant, with_deferred_wakeups};

use crate::output::Output;
use crate::peer::{ApplyTasks, Peer};
use crate::tasks::write_log;
use crate::{Error, Result};

/// The outcome of a round.
pub enum Outcome<B> {
    /// The round completed. These regions need another round at once.
    Done(Vec<u64>),
    /// The disk is full. Nothing else may touch the round's regions until [`resume`] has completed
    /// it.
    Stalled(Stalled<B>),
}

/// A round that waits for free disk space.
pub struct Stalled<B> {
    /// The regions in the round.
    pub regions: Vec<u64>,
    step: Step<B>,
}

impl<B> Stalled<B> {
    /// Creates a round that is stalled at the engine write of these regions.
    pub(crate) fn at_data(regions: Vec<u64>, batch: B, options: WriteOptions) -> Self {
        Stalled {
            regions,
            step: Step::Data(batch, options),
        }
    }
}

/// The next step of a round.
pub(crate) enum Step<B> {
    /// Writes the log batch. No other write of these peers may be pending.
    Log(LogBatch),
    /// Applies the committed entries. A round whose log batch is written elsewhere continues here.
    Apply,
    Data(B, WriteOptions),
}

/// A round whose log is not written yet.
#[derive(Default)]
pub(crate) struct Begun {
    /// Leader messages that can be sent before the log is synced.
    pub(crate) early_messages: Vec<RaftMessage>,
    pub(crate) log: LogBatch,
    /// The regions that have changes in `log`.
    pub(crate) writers: Vec<u64>,
}

/// Runs one round for `peers`. An error comes from the engine or the log: the state on disk is
/// unknown, and the process must exit. A corrupt region is reported as an event instead.
pub fn run<E: KvEngine, L: RaftLog>(
    engine: &E,
    log: &L,
    peers: &mut [&mut Peer<L>],
    now: Instant,
    output: &mut Output,
) -> Result<Outcome<E::WriteBatch>> {
    let mut begun = begin(peers, now, output);
    output.messages.append(&mut begun.early_messages);
    let (step, async_tasks) = (Step::Log(begun.log), &mut ApplyTasks::default());
    proceed(step, engine, log, peers, (now, output), async_tasks)
}

/// Runs the part of [`run`] before any write.
pub(crate) fn begin<L: RaftLog>(
    peers: &mut [&mut Peer<L>],
    now: Instant,
    output: &mut Output,
) -> Begun {
    let mut begun = Begun::default();
    for peer in peers {
        peer.begin_round(now, &mut begun, output);
    }
    begun
}

/// Retries a stalled round with the same peers.
pub fn resume<E: KvEngine, L: RaftLog>(
    stalled: Stalled<E::WriteBatch>,
    engine: &E,
    log: &L,
    peers: &mut [&mut Peer<L>],
    (now, output): (Instant, &mut Output),
) -> Result<Outcome<E::WriteBatch>> {
    let async_tasks = &mut ApplyTasks::default();
    proceed(stalled.step, engine, log, peers, (now, output), async_tasks)
}

/// Runs a round from `step` on.
pub(crate) fn proceed<E: KvEngine, L: RaftLog>(
    step: Step<E::WriteBatch>,
    engine: &E,
    log: &L,
    peers: &mut [&mut Peer<L>],
    (now, output): (Instant, &mut Output),
    async_tasks: &mut ApplyTasks,
) -> Result<Outcome<E::WriteBatch>> {
    let (mut batch, options) = match step {
        Step::Data(batch, options) => (batch, options),
        Step::Apply => apply(engine, peers, async_tasks)?,
        Step::Log(batch) => {
            // The clone shares the bytes of the entries.
            if !write_log(log, batch.clone())? {
                return Ok(stalled(peers, Step::Log(batch)));
            }
            let writers = peers.iter_mut().filter(|peer| peer.is_writing_log());
            writers.for_each(|peer| peer.log_written());
            apply(engine, peers, async_tasks)?
        }
    };
    if !batch.is_empty() {
        match engine.write_or_keep(&mut batch, &options) {
            Err(engine_traits::Error::NoSpace(_)) => {
                return Ok(stalled(peers, Step::Data(batch, options)));
            }
            written => written?,
        }
    }

    // A client's stream then finds all of its responses, and sends them in one message.
    let mut more = Vec::new();
    with_deferred_wakeups(|| {
        for peer in &mut *peers {
            if peer.end_round(now, output) {
                more.push(peer.region().get_id());
            }
        }
    });
    Ok(Outcome::Done(more))
}

fn stalled<B, L: RaftLog>(peers: &[&mut Peer<L>], step: Step<B>) -> Outcome<B> {
    let regions = peers.iter().map(|peer| peer.region().get_id());
    Outcome::Stalled(Stalled {
        regions: regions.collect(),
        step,
    })
}

/// Applies the committed entries of all peers to a new write batch.
fn apply<E: KvEngine, L: RaftLog>(
    engine: &E,
    peers: &mut [&mut Peer<L>],
    async_tasks: &mut ApplyTasks,
) -> Result<(E::WriteBatch, WriteOptions)> {
    let mut batch = engine.write_batch();
    let mut options = WriteOptions::default();
    for peer in peers.iter_mut().filter(|peer| peer.can_apply()) {
        batch.set_save_point();
        match peer.apply_committed(engine, &mut batch, async_tasks) {
            Ok(()) => {
                batch.pop_save_point()?;
                options.sync |= peer.needs_synced_apply();
            }
            Err(Error::Corrupt { what, .. }) => {
                batch.rollback_to_save_point()?;
                peer.quarantine(what);
            }
            Err(error) => return Err(error),
        }
    }
    Ok((batch, options))
}
