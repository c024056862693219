//! All regions of the store, and the write path.
//!
//! 1. While a region's writes are stuck, a write is queued without any check.
//! 2. Then the region accepts or rejects the write, based on its state at that moment.
//! 3. An accepted write is applied, held until the region applies again, or lost, as [`Writes`]
//!    says. A held write is applied before any write that is accepted later.
//! 4. After a disk failure the contents of the disk are unknown, so the engine closes before it
//!    reports the result of the write.

use std::collections::BTreeMap;
use std::mem;
use std::task::Waker;

use engine_mem::{MemEngine, MemSnapshot};
use engine_traits::KvEngine as _;
use kv::in_memory_locks::LockTableQuota;
use kv::region_check::{check_modifies, end_ranges};
use kv::{Error, Modify, RegionSnapshot, Result, region_error};
use kvproto_core::kvrpcpb::Context;
use kvproto_core::metapb;
use runtime::Clock;
use txn_types::TimeStamp;

use crate::peer::RegionPeer;
use crate::write::{Proposal, Request, write_synced};
use crate::{Loss, Writes};

pub(crate) struct State {
    pub(crate) disk: MemEngine,
    pub(crate) clock: Clock,
    pub(crate) store_id: u64,
    pub(crate) peers: BTreeMap<u64, RegionPeer>,
    pub(crate) lock_quota: LockTableQuota,
    /// The last id that was allocated to a region or a peer.
    pub(crate) last_id: u64,
    /// Whether all requests are rejected.
    pub(crate) is_closed: bool,
    /// The request contexts of the snapshots requested so far.
    pub(crate) request_contexts: Vec<Context>,
    /// The snapshot requests that wait for a region to change.
    pub(crate) waiting: Vec<Waker>,
}

impl State {
    /// Returns the peer of a region that a test names. Panics if there is none.
    pub(crate) fn peer(&mut self, region_id: u64) -> &mut RegionPeer {
        let peer = self.peers.get_mut(&region_id);
        peer.unwrap_or_else(|| panic!("there is no region {region_id}"))
    }

    /// Returns the peer that a request addresses.
    pub(crate) fn peer_of(&mut self, ctx: &Context) -> Result<&mut RegionPeer> {
        if self.is_closed {
            return Err(Error::Closed);
        }
        let store_id = ctx.get_peer().get_store_id();
        if store_id != self.store_id {
            return Err(region_error::store_not_match(store_id, self.store_id).into());
        }
        let region_id = ctx.get_region_id();
        let peer = self.peers.get_mut(&region_id);
        peer.ok_or_else(|| region_error::region_not_found(region_id).into())
    }

    pub(crate) fn lets_wait(&self, ctx: &Context) -> bool {
        let peer = self.peers.get(&ctx.get_region_id());
        !self.is_closed && peer.is_some_and(|peer| peer.behaviour.snapshots_wait)
    }

    pub(crate) fn snapshot(
        &mut self,
        ctx: &Context,
        start_ts: TimeStamp,
        is_flashback: bool,
        check: impl FnOnce(&metapb::Region) -> Result<()>,
    ) -> Result<RegionSnapshot<MemSnapshot>> {
        let data = self.disk.snapshot();
        let peer = self.peer_of(ctx)?;
        peer.check_read(ctx)?;
        peer.check_flashback_read(start_ts, is_flashback)?;
        check(&peer.region)?;
        Ok(peer.view(data))
    }

    pub(crate) fn write(&mut self, request: Request) {
        match self.peer_of(&request.ctx) {
            Ok(peer) if peer.behaviour.writes == Writes::Stuck => peer.stuck.push(request),
            Ok(_) => self.begin(request),
            Err(error) => request.events.finish(Err(error)),
        }
    }

    fn begin(&mut self, request: Request) {
        let accepted = self.check_write(&request);
        let Request {
            ctx,
            data,
            mut events,
        } = request;
        let peer = match accepted {
            Ok(peer) => peer,
            Err(error) => return events.finish(Err(error)),
        };
        let mut modifies = data.modifies;
        end_ranges(&peer.region, &mut modifies);
        events.proposed();
        let is_kept = peer.behaviour.writes == Writes::Committed;
        if is_kept {
            events.committed();
        }
        let proposal = Proposal {
            locks: peer.locks.write_begins(&modifies),
            modifies,
            events: Some(events),
        };
        let lost = match &mut peer.behaviour.writes {
            Writes::Applied | Writes::Stuck | Writes::Committed => None,
            Writes::Lost(0, loss) => Some(*loss),
            Writes::Lost(before, _) => {
                *before -= 1;
                None
            }
        };
        if let Some(loss) = lost {
            return self.lose(ctx.get_region_id(), proposal, loss);
        }
        self.commit(ctx.get_region_id(), proposal);
        if !is_kept {
            self.apply_committed(ctx.get_region_id());
        }
    }

    fn check_write(&mut self, request: &Request) -> Result<&mut RegionPeer> {
        let Request { ctx, data, .. } = request;
        let now = self.clock.now();
        let peer = self.peer_of(ctx)?;
        peer.check_context(ctx)?;
        if data.term.is_some_and(|term| term.get() != peer.term) {
            return Err(region_error::stale_command().into());
        }
        peer.check_flashback_write(data.flashback)?;
        check_modifies(&peer.region, &data.modifies)?;
        if data.deadline.is_some_and(|deadline| deadline <= now) {
            return Err(Error::DeadlineExceeded);
        }
        Ok(peer)
    }

    fn commit(&mut self, region_id: u64, proposal: Proposal) {
        if let Some(peer) = self.peers.get_mut(&region_id) {
            peer.committed.push(proposal);
        }
    }

    fn lose(&mut self, region_id: u64, mut proposal: Proposal, loss: Loss) {
        match loss {
            Loss::Refused => proposal.finish(Err(region_error::stale_command().into())),
            Loss::NotInEffect => {
                let undetermined = region_error::undetermined_result("disk full");
                proposal.finish(Err(Error::NotInEffect(Box::new(undetermined))));
            }
            Loss::Gone => drop(proposal),
            Loss::Unheard => {
                let events = proposal.events.take();
                self.commit(region_id, proposal);
                self.apply_committed(region_id);
                drop(events);
            }
            Loss::Late => {
                let events = proposal.events.take();
                self.commit(region_id, proposal);
                if let Some(events) = events {
                    let undetermined = region_error::undetermined_result("the response was lost");
                    events.finish(Err(undetermined.into()));
                }
            }
        }
    }

    /// Applies all committed writes of a region.
    pub(crate) fn apply_committed(&mut self, region_id: u64) {
        let Some(peer) = self.peers.get_mut(&region_id) else {
            return;
        };
        for proposal in mem::take(&mut peer.committed) {
            self.apply(proposal);
        }
    }

    fn apply(&mut self, proposal: Proposal) {
        let result = match write_synced(&self.disk, &proposal.modifies) {
            Ok(()) => Ok(()),
            Err(error) => {
                let undetermined = region_error::undetermined_result(&error.to_string());
                let is_certain = matches!(error, engine_traits::Error::NoSpace(_));
                if is_certain && !proposal.is_committed() {
                    Err(Error::NotInEffect(Box::new(undetermined)))
                } else {
                    self.is_closed = true;
                    Err(undetermined.into())
                }
            }
        };
        proposal.finish(result);
    }

    /// Writes directly to the disk, bypassing the regions.
    pub(crate) fn write_data(&mut self, modifies: Vec<Modify>) -> Result<()> {
        if self.is_closed {
            return Err(Error::Closed);
        }
        let peers = self.peers.values();
        let locks: Vec<_> = peers
            .filter_map(|peer| peer.locks.write_begins(&modifies))
            .collect();
        write_synced(&self.disk, &modifies)?;
        locks.into_iter().for_each(|locks| locks.applied());
        Ok(())
    }

    /// Resumes the writes that waited for the region's behaviour to change.
    pub(crate) fn resume(&mut self, region_id: u64) {
        let writes = self.peers.get(&region_id).map(|peer| peer.behaviour.writes);
        if writes != Some(Writes::Committed) {
            self.apply_committed(region_id);
        }
        if writes != Some(Writes::Stuck)
            && let Some(peer) = self.peers.get_mut(&region_id)
        {
            for request in mem::take(&mut peer.stuck) {
                self.begin(request);
            }
        }
    }

    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}
