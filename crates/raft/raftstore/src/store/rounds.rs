//! Runs the rounds of a store, and follows up on what they have changed.

use std::collections::BTreeSet;

use engine_traits::KvEngine;
use kvproto_messages::disk_usage::DiskUsage;
use kvproto_messages::raft_serverpb::RaftMessage;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use crate::Result;
use crate::output::{Event, Output};
use crate::peer::Peer;
use crate::round::{self, Outcome, Stalled, Step};

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Runs rounds until no region can make progress without further input.
    pub fn run(&mut self, now: Instant) -> Result<Output> {
        if !self.pipeline.stalled.is_empty() {
            for stalled in std::mem::take(&mut self.pipeline.stalled) {
                let regions = stalled.regions.iter().copied().collect();
                self.round(&regions, Some(stalled), now)?;
            }
            if !self.is_stalled() {
                tracing::info!("disk space freed, Raft writes resumed");
            }
        }
        if !self.is_stalled() {
            self.mark_short_guards(now)?;
        }
        while !self.is_stalled() {
            let has_merged = self.run_merges(now)?;
            self.create_and_destroy_peers(now)?;
            self.grant_catch_up();
            self.admit_outgoing_snapshots();
            self.admit_incoming_snapshots();
            let has_run_tasks = self.run_own_tasks(now)?;
            let awake = std::mem::take(&mut self.awake);
            if !awake.is_empty() {
                self.round(&awake, None, now)?;
            } else if !has_run_tasks && !has_merged {
                break;
            }
        }
        if self.failover.has_new_store {
            self.update_heartbeat_targets(now);
        }
        let mut output = std::mem::take(&mut self.output);
        add_disk_usage(self.meta.disk_usage(), &mut output.messages);
        Ok(output)
    }

    /// Runs a round for `regions`, or the rest of a stalled one.
    fn round(
        &mut self,
        regions: &BTreeSet<u64>,
        stalled: Option<Stalled<E::WriteBatch>>,
        now: Instant,
    ) -> Result<()> {
        // Take the peers out of the map for the round, to avoid iterating over all others.
        let taken = regions.iter().filter_map(|id| self.peers.remove_entry(id));
        let mut taken: Vec<_> = taken.collect();
        let mut peers: Vec<_> = taken.iter_mut().map(|(_, peer)| &mut **peer).collect();
        let done = self.round_of(&mut peers, stalled, now);
        self.peers.extend(taken);
        self.conclude(regions.iter().copied(), done?)
    }

    fn round_of(
        &mut self,
        peers: &mut [&mut Peer<L>],
        stalled: Option<Stalled<E::WriteBatch>>,
        now: Instant,
    ) -> Result<Output> {
        let mut done = Output::default();
        let mut async_tasks = self.apply_tasks();
        let is_new = stalled.is_none();
        let outcome = match stalled {
            None => {
                let step = self.begin_round(peers, now, &mut done);
                let (log, output) = (&self.context.log, (now, &mut done));
                round::proceed(step, &self.engine, log, peers, output, &mut async_tasks)?
            }
            Some(stalled) => {
                let (log, output) = (&self.context.log, (now, &mut done));
                round::resume(stalled, &self.engine, log, peers, output)?
            }
        };
        match outcome {
            Outcome::Done(more) => self.awake.extend(more),
            Outcome::Stalled(stalled) => {
                if is_new {
                    tracing::warn!("disk full, Raft writes stalled until space is freed");
                    peers.iter_mut().for_each(|peer| peer.stalled());
                }
                self.pipeline.stalled.push(stalled);
            }
        }
        if let Some(submit) = &mut self.pipeline.submit_apply
            && !async_tasks.tasks.is_empty()
        {
            self.pipeline.applying += async_tasks.tasks.len();
            self.pipeline.apply_busy_since.get_or_insert(now);
            async_tasks.tasks.into_iter().for_each(submit);
        }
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
        let mut early = std::mem::take(&mut begun.early_messages);
        match &mut self.pipeline.send_early {
            // Send early only if no events of earlier rounds are still unpublished.
            Some(send) if self.output.events.is_empty() && !early.is_empty() => {
                add_disk_usage(self.meta.disk_usage(), &mut early);
                send(early);
            }
            _ => done.messages.extend(early),
        }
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
                self.split(*region_id, parts, created, *lead);
            }
        }
        for event in &done.events {
            self.handle_event(event)?;
        }
        self.output.append(done);
        // The engine does not have the changes of a stalled round yet. It concludes again later.
        let stalled = self.pipeline.stalled.iter().flat_map(|it| &it.regions);
        let stalled: BTreeSet<u64> = stalled.copied().collect();
        for region_id in regions.filter(|id| !stalled.contains(id)) {
            self.follow_up(region_id)?;
            self.follow_up_merge(region_id);
        }
        Ok(())
    }

    fn handle_event(&mut self, event: &Event) -> Result<()> {
        match event {
            Event::Removed { region_id } => self.destroy_peer(*region_id)?,
            Event::LogCompacted { region_id, first } => self.log_gc.compacted(*region_id, *first),
            Event::RegionChanged(region) => {
                if let Some(peer) = self.peers.get(&region.get_id()) {
                    self.failover.note_peers(peer.region());
                }
                self.update_claim(region.get_id());
            }
            Event::Corrupt { region_id, .. } => self.quarantined(*region_id),
            Event::Role { .. } | Event::CaughtUp { .. } | Event::Split { .. } => {}
        }
        Ok(())
    }

    /// Starts the work that a peer needs from the store after its round.
    fn follow_up(&mut self, region_id: u64) -> Result<()> {
        let Some(peer) = self.peers.get_mut(&region_id) else {
            return Ok(());
        };
        peer.queue_followers_behind(|store_id, peer_id| {
            self.catch_up.push(store_id, region_id, peer_id);
        });
        if peer.needs_snapshot_slot() {
            self.snapshot_slots.enqueue(region_id);
        } else if peer.can_make_snapshot() && !self.output.wanted_snapshots.contains(&region_id) {
            self.output.wanted_snapshots.push(region_id);
        }
        let is_settled = peer.incoming_region().is_none();
        let (hash_request, needs_mark) = (peer.take_hash_request(), peer.needs_quarantine_mark());
        if is_settled && self.lifecycle.claimed_for_snapshot.remove(&region_id) {
            self.update_claim(region_id);
        }
        if let Some((index, context)) = hash_request {
            self.start_hash(region_id, index, context);
        }
        if needs_mark {
            self.mark_quarantined(region_id)?;
        }
        Ok(())
    }
}

fn add_disk_usage(usage: DiskUsage, messages: &mut [RaftMessage]) {
    if usage != DiskUsage::Normal {
        messages.iter_mut().for_each(|it| it.set_disk_usage(usage));
    }
}
