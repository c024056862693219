//! Runs the rounds of a store, and follows up on what they have changed.

use std::collections::BTreeSet;

use engine_traits::KvEngine;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use crate::Result;
use crate::output::{Event, Output};
use crate::peer::Peer;
use crate::round::{self, Outcome, Stalled, Step};
use crate::store::removals::Departure;
use crate::store::{pipeline, quarantine};
use crate::tasks::{ComputeHash, Job};

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Runs rounds until no region can make progress without further input.
    pub fn run(&mut self, now: Instant) -> Result<Output> {
        if self.has_stalled_round() {
            self.retry_stalled_rounds(now)?;
        }
        if !self.is_stalled() {
            self.vote_delay.mark_short_guards(&self.engine, now)?;
        }

        while !self.is_stalled() {
            let has_merged = self.run_merges(now)?;
            self.create_and_destroy_peers(now)?;
            self.catch_up.grant(&mut self.peers, &mut self.pipeline);
            self.admit_snapshots();
            let has_run_tasks = self.run_own_tasks(now)?;

            let awake = self.peers.take_awake();
            if !awake.is_empty() {
                self.round(&awake, None, now)?;
            } else if !has_run_tasks && !has_merged {
                break;
            }
        }

        if self.failover.has_new_neighbor() {
            self.failover.request_support(now);
        }

        let mut output = std::mem::take(&mut self.output);
        pipeline::add_disk_usage(self.meta(), &mut output.messages);
        Ok(output)
    }

    /// Returns whether the store is stalled on a full disk. Then only reads,
    /// [`keep_leases`](Self::keep_leases) and [`run`](Self::run), which retries, may be called, and
    /// results may be delivered unless it [has a stalled round](Self::has_stalled_round).
    pub fn is_stalled(&self) -> bool {
        self.pipeline.is_stalled()
    }

    /// Returns whether a round waits for free disk space with some of its writes done.
    pub fn has_stalled_round(&self) -> bool {
        self.pipeline.has_stalled_round()
    }

    /// Renews the leases of single-voter regions, so that they serve reads while the disk is full.
    /// Reads that wait for a quorum are rejected.
    pub fn keep_leases(&mut self, now: Instant) {
        for peer in self.peers.iter_mut() {
            peer.keep_lease(now);
            peer.reject_pending_reads();
        }
    }

    fn retry_stalled_rounds(&mut self, now: Instant) -> Result<()> {
        for stalled in self.pipeline.take_stalled() {
            let regions = stalled.regions.iter().copied().collect();
            self.round(&regions, Some(stalled), now)?;
        }

        if !self.is_stalled() {
            pipeline::log_resumption();
        }
        Ok(())
    }

    /// Runs a round for `regions`, or the rest of a stalled one.
    fn round(
        &mut self,
        regions: &BTreeSet<u64>,
        stalled: Option<Stalled<E::WriteBatch>>,
        now: Instant,
    ) -> Result<()> {
        let mut lent = self.peers.lend(regions);
        let mut peers: Vec<_> = lent.iter_mut().map(|(_, peer)| peer.as_mut()).collect();

        let done = self.round_of(&mut peers, stalled, now);
        self.peers.give_back(lent);

        self.conclude(regions.iter().copied(), done?)
    }

    fn round_of(
        &mut self,
        peers: &mut [&mut Peer<L>],
        stalled: Option<Stalled<E::WriteBatch>>,
        now: Instant,
    ) -> Result<Output> {
        let mut done = Output::default();
        let mut async_tasks = self.pipeline.apply_tasks(&self.engine);

        let is_retry = stalled.is_some();
        let outcome = match stalled {
            Some(stalled) => round::resume(
                stalled,
                &self.engine,
                &self.context.log,
                peers,
                (now, &mut done),
            )?,
            None => {
                let step = self.begin_round(peers, now, &mut done);
                let log = &self.context.log;
                round::proceed(
                    step,
                    &self.engine,
                    log,
                    peers,
                    (now, &mut done),
                    &mut async_tasks,
                )?
            }
        };

        match outcome {
            Outcome::Done(regions_with_more) => {
                for region_id in regions_with_more {
                    self.peers.schedule(region_id);
                }
            }
            Outcome::Stalled(stalled) => {
                if !is_retry {
                    pipeline::log_stall();
                    peers.iter_mut().for_each(|peer| peer.stalled());
                }
                self.pipeline.stall(stalled);
            }
        }

        self.pipeline.submit_apply(async_tasks.tasks, now);
        Ok(done)
    }

    /// Takes the `Ready` of each peer, and returns the step with which the round continues.
    fn begin_round(
        &mut self,
        peers: &mut [&mut Peer<L>],
        now: Instant,
        done: &mut Output,
    ) -> Step<E::WriteBatch> {
        let mut begun = round::begin(peers, now, done);

        // Messages must not overtake events of earlier rounds that are still unpublished.
        if self.output.events.is_empty() {
            self.pipeline.send_early(&mut begun.early_messages);
        }
        done.messages.append(&mut begun.early_messages);

        self.log_gc.appended(&begun.writers, begun.log.bytes());
        self.pipeline.write_log(begun, now)
    }

    /// Handles the events of a round of `regions`, and queues its output for the caller.
    pub(super) fn conclude(
        &mut self,
        regions: impl Iterator<Item = u64>,
        done: Output,
    ) -> Result<()> {
        // A split must hand over its ranges before the parent's claim follows its new range.
        for event in &done.events {
            if let Event::Split {
                region_id,
                parts,
                created,
                lead,
            } = event
            {
                self.new_peers.split(*region_id, parts, created, *lead);
            }
        }
        for event in &done.events {
            self.handle_event(event)?;
        }
        self.output.append(done);

        // The engine does not have the changes of a stalled round yet. It concludes again later.
        let stalled = self.pipeline.stalled_regions();
        for region_id in regions.filter(|region_id| !stalled.contains(region_id)) {
            self.follow_up(region_id)?;
        }
        Ok(())
    }

    fn handle_event(&mut self, event: &Event) -> Result<()> {
        match event {
            Event::Removed { region_id } => self.remove(*region_id, Departure::Removed)?,
            Event::LogCompacted { region_id, first } => self.log_gc.compacted(*region_id, *first),
            Event::RegionChanged(region) => {
                if let Some(peer) = self.peers.get(region.get_id()) {
                    self.failover.region_changed(peer.region());
                    self.claims.update(peer);
                }
            }
            Event::Corrupt { region_id, .. } => {
                quarantine::report(*region_id, &mut self.peers, self.shard.meta());
            }
            Event::Role { .. } | Event::CaughtUp { .. } | Event::Split { .. } => {}
        }
        Ok(())
    }

    /// Starts the work that a peer needs from the store after its round.
    fn follow_up(&mut self, region_id: u64) -> Result<()> {
        let Some(peer) = self.peers.get_mut(region_id) else {
            return Ok(());
        };
        self.catch_up.follow_up(peer);
        self.claims.follow_up(peer);

        if peer.needs_snapshot_slot() {
            self.snapshot_slots.enqueue(region_id);
        } else if peer.can_make_snapshot() && !self.output.wanted_snapshots.contains(&region_id) {
            self.output.wanted_snapshots.push(region_id);
        }

        // The region has applied no entry after `index`.
        if let Some((index, context)) = peer.take_hash_request() {
            self.pipeline.submit(Job::Hash(ComputeHash {
                view: self.engine.snapshot(),
                region: peer.region().clone(),
                index,
                context,
                hasher: self.hasher.clone(),
            }));
        }

        if peer.needs_quarantine_mark() {
            quarantine::persist(peer, &self.engine)?;
        }

        self.merges.follow_up(peer);
        Ok(())
    }
}
