//! Applies committed entries to the data of one region.
//!
//! Every replica applies the same entries in the same order to the same state, so the outcome may
//! depend only on the region's state and the entry: not on a clock, a setting or another region. A
//! command's changes, the region state and the applied index go into one write batch. A crash keeps
//! all of it or none, so no entry takes effect twice.
//!
//! A rejected command changes nothing, but still advances the applied index. Every replica rejects
//! it alike. A command that this version does not support is different: the replica stops before
//! it, because skipping it would make the replica diverge.

mod async_apply;
mod conf_change;
mod data;
mod ingest;
mod merge;
mod split;

use std::sync::Arc;

use engine_traits::KvEngine;
use fail::fail_point;
use kv::region_error;
use kv::space::Deleted;
use kvproto_messages::eraftpb::{ConfChange, ConfChangeSingle, ConfChangeV2, Entry, EntryType};
use kvproto_messages::errorpb;
use kvproto_messages::metapb::{self, Region};
use kvproto_messages::raft_cmdpb::{
    AdminCmdType, AdminRequest, BatchSplitRequest, CommitMergeRequest, RaftCmdRequest,
    RaftRequestHeader,
};
use kvproto_messages::raft_serverpb::{PeerState, RaftApplyState, RegionLocalState};

pub use async_apply::{Applied, ApplyTask, Applying};
pub(crate) use async_apply::{ApplyResult, writes_data};
pub(crate) use conf_change::{changed, changes_of};
pub(crate) use data::check as check_write_request;
pub(crate) use ingest::{IngestStall, check_sst, is_ingest_entry};
pub(crate) use merge::{CANCELLED_BY_TARGET, precedes};
pub(crate) use split::split_region;

use crate::epoch::{self, EpochCheck};
use crate::log::Position;
use crate::term_history::TermHistory;
use crate::{AppliedCommand, Result, SstId, StoreMeta, states};

/// Flags in the header of a command.
pub(crate) mod flags {
    /// The command is a one-phase commit (1PC): no locks were written before it.
    pub(crate) const ONE_PC: u64 = 1;
    /// The command is part of a flashback.
    pub(crate) const FLASHBACK: u64 = 8;
}

/// The outcome of applying an entry.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The entry changed data, or nothing at all.
    Done,
    /// The entry changed data and deleted these ranges, which keep their space until a compaction.
    RangesDeleted(Vec<Deleted>),
    /// The command was rejected and changed nothing.
    Rejected(Box<errorpb::Error>),
    /// A conf change was applied and must be passed to raft-rs.
    ConfChange {
        change: Box<ConfChangeV2>,
        /// The peers that were members before the change, and are none after it.
        removed: Vec<metapb::Peer>,
    },
    /// The region was split.
    Split {
        /// All resulting regions in key order, including this one.
        parts: Vec<Region>,
        /// The regions for which this store has created a new peer.
        created: Vec<Region>,
    },
    /// The region has prepared a merge as its source, or has rolled one back or cancelled one.
    MergeStateChanged,
    /// The next entry is this `CommitMerge`, whose source is not ready. Nothing was applied.
    AwaitsMergeSource(Box<CommitMergeRequest>),
    /// The region has taken over the range and the data of another.
    Merged { source_id: u64 },
    /// These staged files were ingested.
    Ingested(Vec<SstId>),
    /// The next entry is an `IngestSST` that this replica cannot apply now.
    IngestStalled(IngestStall),
    /// The log is no longer needed up to this entry.
    Compacted(Position),
    /// The region entered or left the flashback state.
    Flashback,
    /// A `TransferLeader` command names this peer as the next leader.
    Transferee,
    /// The region's data must be hashed as of this entry, with this context.
    ComputeHash(Vec<u8>),
    /// A majority of the voters had this hash at this index.
    VerifyHash(u64, u32),
}

impl Outcome {
    /// Returns whether the region's metadata has changed.
    pub(crate) fn changes_region(&self) -> bool {
        matches!(
            self,
            Outcome::ConfChange { .. }
                | Outcome::Split { .. }
                | Outcome::MergeStateChanged
                | Outcome::Merged { .. }
                | Outcome::Flashback
        )
    }

    /// Returns whether the entry was not applied, and is still the next one.
    fn is_pending(&self) -> bool {
        matches!(
            self,
            Outcome::AwaitsMergeSource(_) | Outcome::IngestStalled(_)
        )
    }
}

/// Starts the context of a consistency check. TiKV's checks lack it, and hash differently.
pub(crate) const HASH_CONTEXT_PREFIX: &[u8] = b"majority:";

/// An entry that has been applied.
#[derive(Debug)]
pub(crate) struct AppliedEntry {
    pub(crate) at: Position,
    pub(crate) outcome: Outcome,
    /// The command, if it took effect and the store has an observer.
    pub(crate) command: Option<Arc<RaftCmdRequest>>,
}

impl AppliedEntry {
    pub(crate) fn changes_region(&self) -> bool {
        self.outcome.changes_region()
    }

    /// Returns whether the changes must be synced before they take effect.
    ///
    /// - After a split, the new regions write to their logs at once, which needs their states.
    /// - After a conf change, the other peers count on the new quorum. A peer that fell back to its
    ///   old configuration in a power loss could elect itself beside their leader.
    /// - After a merge, the log of the source is deleted.
    /// - After an ingest, its files are deleted.
    pub(crate) fn needs_sync(&self) -> bool {
        match self.outcome {
            Outcome::Split { .. } | Outcome::Merged { .. } | Outcome::Ingested(_) => true,
            Outcome::ConfChange { .. } => persists_conf_changes(),
            _ => false,
        }
    }
}

/// Returns true, except in the mutant with which the simulator proves its check.
pub(crate) fn persists_conf_changes() -> bool {
    fail_point!("raftstore_conf_change_unsynced", |_| false);
    true
}

/// The work of one step of apply.
#[derive(Default)]
pub(crate) struct Committed {
    pub(crate) entries: Vec<Entry>,
    /// An applied entry up to which this replica compacts its log on its own.
    pub(crate) compact_to: Option<Position>,
}

/// Converts a single conf change to `ConfChangeV2`.
fn to_conf_change_v2(change: &ConfChange) -> ConfChangeV2 {
    let mut single = ConfChangeSingle::default();
    single.set_change_type(change.get_change_type());
    single.node_id = change.node_id;
    let mut changes = ConfChangeV2::default();
    changes.changes.push(single);
    changes
}

/// The state of a region's state machine at its applied index.
#[derive(Clone)]
pub(crate) struct Apply {
    store_id: u64,
    state: RegionLocalState,
    progress: RaftApplyState,
    term: u64,
    /// `None` for a peer that runs without a [`Store`](crate::Store).
    pub(crate) meta: Option<Arc<StoreMeta>>,
}

impl Apply {
    /// Restores the persisted state. `term` is the term of the last applied entry.
    pub(crate) fn new(
        store_id: u64,
        state: RegionLocalState,
        progress: RaftApplyState,
        term: u64,
    ) -> Self {
        Apply {
            store_id,
            state: merge::as_loaded(state),
            progress,
            term,
            meta: None,
        }
    }

    pub(crate) fn region(&self) -> &Region {
        self.state.get_region()
    }

    /// Returns whether this store's peer has been removed from the region.
    pub(crate) fn is_removed(&self) -> bool {
        self.state.get_state() == PeerState::Tombstone
    }

    /// Returns the apply state in its persisted form.
    pub(crate) fn progress(&self) -> &RaftApplyState {
        &self.progress
    }

    /// Returns the index and term of the last applied entry.
    pub(crate) fn applied(&self) -> Position {
        Position {
            index: self.progress.get_applied_index(),
            term: self.term,
        }
    }

    /// Passes the command of an applied entry to the store's observer, if there are both.
    pub(crate) fn notify_observer(&self, entry: &AppliedEntry) {
        if let Some(command) = &entry.command
            && let Some(observer) = self
                .meta
                .as_ref()
                .and_then(|meta| meta.hooks.observer.as_ref())
        {
            observer.applied(&AppliedCommand {
                region: self.region(),
                index: entry.at.index,
                term: entry.at.term,
                command,
                shared_command: command,
            });
        }
    }

    /// Applies the next entries, and adds their changes and the new apply state to `batch`. The
    /// entries after a `ComputeHash` are left in `committed`, so that the hash can be computed on
    /// an engine snapshot at its index. So are those after a merge, one that must wait, and an
    /// ingest that is not the first.
    pub(crate) fn apply_all<E: KvEngine>(
        &mut self,
        committed: &mut Committed,
        engine: &E,
        batch: &mut E::WriteBatch,
    ) -> Result<Vec<AppliedEntry>> {
        let mut applied = Vec::with_capacity(committed.entries.len());
        if let Some(to) = committed.compact_to.take() {
            applied.push(AppliedEntry {
                at: self.applied(),
                outcome: self.compact(to),
                command: None,
            });
        }
        let mut entries = std::mem::take(&mut committed.entries).into_iter();
        let first = self.progress.get_applied_index() + 1;
        let mut term_changes = Vec::new();
        // A removed peer applies no further entries.
        while !self.is_removed()
            && let Some(entry) = entries.next()
        {
            if entry.index > first && is_ingest_entry(&entry) {
                committed.entries.push(entry);
                committed.entries.extend(entries);
                break;
            }

            let previous = self.applied();
            let done = self.apply(&entry, engine, batch)?;
            if done.at.term != previous.term {
                term_changes.extend([previous, done.at]);
            }

            match &done.outcome {
                outcome if outcome.is_pending() => {
                    committed.entries.push(entry);
                    committed.entries.extend(entries.by_ref());
                }
                Outcome::ComputeHash(_) | Outcome::Merged { .. } => {
                    committed.entries.extend(entries.by_ref());
                }
                _ => {}
            }
            applied.push(done);
        }

        if !term_changes.is_empty() {
            let region_id = self.region().get_id();

            let mut history = TermHistory::load(engine, region_id);
            history.append(&term_changes);
            history.save(batch, region_id);
        }

        self.save(batch)?;
        Ok(applied)
    }

    /// Applies the next entry and adds its changes to `batch`.
    fn apply<E: KvEngine>(
        &mut self,
        entry: &Entry,
        engine: &E,
        batch: &mut E::WriteBatch,
    ) -> Result<AppliedEntry> {
        let before = self.progress.get_applied_index();
        assert_eq!(
            entry.index,
            before + 1,
            "region {} applies entry {} after {before}",
            self.region().get_id(),
            entry.index
        );
        let mut observed = None;
        let outcome = match entry.get_entry_type() {
            _ if entry.data.is_empty() => Outcome::Done,
            EntryType::EntryNormal => {
                let command: RaftCmdRequest = self.parse(&entry.data)?;
                let outcome = self.apply_command(entry.index, &command, engine, batch)?;
                if outcome.is_pending() {
                    let (at, command) = (self.applied(), None);
                    return Ok(AppliedEntry {
                        at,
                        outcome,
                        command,
                    });
                }
                let has_observer = self
                    .meta
                    .as_ref()
                    .is_some_and(|meta| meta.hooks.observer.is_some());
                if has_observer && !matches!(outcome, Outcome::Rejected(_)) {
                    observed = Some(Arc::new(command));
                }
                outcome
            }
            EntryType::EntryConfChange => {
                let mut change: ConfChange = self.parse(&entry.data)?;
                let command = self.parse(&std::mem::take(&mut change.context))?;
                self.apply_conf_change(command, to_conf_change_v2(&change), batch)?
            }
            EntryType::EntryConfChangeV2 => {
                let mut change: ConfChangeV2 = self.parse(&entry.data)?;
                let command = self.parse(&std::mem::take(&mut change.context))?;
                self.apply_conf_change(command, change, batch)?
            }
        };
        self.progress.set_applied_index(entry.index);
        self.term = entry.term;
        Ok(AppliedEntry {
            at: Position::from(entry),
            outcome,
            command: observed,
        })
    }

    /// Adds the apply state to `batch`.
    fn save(&mut self, batch: &mut impl engine_traits::WriteBatch) -> Result<()> {
        // Applied entries are committed, and a restart finds them in the log, which was synced
        // first.
        self.progress
            .set_commit_index(self.progress.get_applied_index());
        self.progress.set_commit_term(self.term);
        states::put_apply_state(batch, self.region().get_id(), &self.progress)
    }

    fn parse<M: protobuf::Message>(&self, bytes: &[u8]) -> Result<M> {
        states::parse(self.region().get_id(), bytes)
    }

    fn apply_command<E: KvEngine>(
        &mut self,
        index: u64,
        command: &RaftCmdRequest,
        engine: &E,
        batch: &mut E::WriteBatch,
    ) -> Result<Outcome> {
        let admin = command.has_admin_request();
        let epoch_check = match admin {
            true => EpochCheck::by(command.get_admin_request().get_cmd_type()),
            false => epoch::DATA,
        };
        if let Err(error) = self.check(command.get_header(), epoch_check) {
            return Ok(Outcome::Rejected(error));
        }
        if let Some(what) = data::unsupported(command) {
            let what = format!("entry {index} has an unsupported {what}");
            return Err(crate::Error::corrupt(self.region().get_id(), what));
        }
        if admin {
            return self.apply_admin(index, command.get_admin_request(), engine, batch);
        }
        if ingest::is_ingest(command) {
            return self.ingest(command, engine);
        }
        let written = data::write(self.region(), command.get_requests(), batch);
        Ok(match written {
            Ok(deleted_ranges) if deleted_ranges.is_empty() => Outcome::Done,
            Ok(deleted_ranges) => Outcome::RangesDeleted(deleted_ranges),
            Err(error) => Outcome::Rejected(error),
        })
    }

    /// Checks the command's epoch and flashback flag against the region.
    fn check(
        &self,
        header: &RaftRequestHeader,
        epoch_check: EpochCheck,
    ) -> std::result::Result<(), Box<errorpb::Error>> {
        let region = self.region();
        if !epoch_check.holds(header.get_region_epoch(), region) {
            let sent = Some(header.get_region_epoch());
            let error = region_error::epoch_not_match(sent, vec![region.clone()]);
            return Err(Box::new(error));
        }
        let of_flashback = header.get_flags() & flags::FLASHBACK != 0;
        if epoch_check == epoch::DATA && of_flashback != region.get_is_in_flashback() {
            let id = region.get_id();
            let error = match of_flashback {
                true => region_error::flashback_not_prepared(id),
                false => region_error::flashback_in_progress(id, region.get_flashback_start_ts()),
            };
            return Err(Box::new(error));
        }
        Ok(())
    }

    fn apply_admin<E: KvEngine>(
        &mut self,
        index: u64,
        request: &AdminRequest,
        engine: &E,
        batch: &mut E::WriteBatch,
    ) -> Result<Outcome> {
        match request.get_cmd_type() {
            AdminCmdType::BatchSplit => self.split(request.get_splits(), engine, batch),
            // Proposed by old TiKV versions: one split key, with its own `right_derive`.
            AdminCmdType::Split => {
                let mut splits = BatchSplitRequest::default();
                splits.set_right_derive(request.get_split().get_right_derive());
                splits.mut_requests().push(request.get_split().clone());
                self.split(&splits, engine, batch)
            }
            AdminCmdType::PrepareMerge => {
                self.prepare_merge(index, request.get_prepare_merge(), batch)
            }
            AdminCmdType::CommitMerge => self.commit_merge(request.get_commit_merge(), batch),
            AdminCmdType::RollbackMerge => self.rollback_merge(request.get_rollback_merge(), batch),
            AdminCmdType::CompactLog => {
                let compact = request.get_compact_log();
                let to = Position {
                    index: compact.get_compact_index(),
                    term: compact.get_compact_term(),
                };
                Ok(self.compact(to))
            }
            AdminCmdType::PrepareFlashback => {
                let start_ts = request.get_prepare_flashback().get_start_ts();
                self.set_flashback(start_ts, batch)
            }
            AdminCmdType::FinishFlashback => self.set_flashback(0, batch),
            AdminCmdType::ComputeHash => {
                let context = request.get_compute_hash().get_context();
                let context = context.strip_prefix(HASH_CONTEXT_PREFIX);
                Ok(context.map_or(Outcome::Done, |it| Outcome::ComputeHash(it.to_vec())))
            }
            AdminCmdType::VerifyHash => {
                let verify = request.get_verify_hash();
                Ok(match verify.get_hash().try_into() {
                    Ok(hash) if verify.get_context() == HASH_CONTEXT_PREFIX => {
                        Outcome::VerifyHash(verify.get_index(), u32::from_be_bytes(hash))
                    }
                    _ => Outcome::Done,
                })
            }
            AdminCmdType::TransferLeader => {
                let wanted = request.get_transfer_leader().get_peer();
                let own = crate::members::on_store(self.region(), self.store_id);
                Ok(
                    match own.is_some_and(|own| own.get_id() == wanted.get_id()) {
                        true => Outcome::Transferee,
                        false => Outcome::Done,
                    },
                )
            }
            other => {
                let what = format!("unsupported admin command {other:?}");
                // Skipping the command would make this replica diverge from the others.
                Err(crate::Error::corrupt(self.region().get_id(), what))
            }
        }
    }

    fn compact(&mut self, to: Position) -> Outcome {
        // `CommitMerge` carries the last entries of the source.
        if self.merge_state().is_some() {
            return Outcome::Done;
        }
        let truncated = self.progress.get_truncated_state().get_index();
        // A stale `CompactLog` may name entries that are already truncated.
        if to.term == 0 || to.index <= truncated || to.index > self.progress.get_applied_index() {
            return Outcome::Done;
        }
        self.progress
            .set_truncated_state(states::truncated_at(to.index, to.term));
        Outcome::Compacted(to)
    }

    fn set_flashback<B: engine_traits::WriteBatch>(
        &mut self,
        start_ts: u64,
        batch: &mut B,
    ) -> Result<Outcome> {
        let region = self.state.mut_region();
        region.set_is_in_flashback(start_ts != 0);
        region.set_flashback_start_ts(start_ts);
        states::put_region_state(batch, &self.state)?;
        Ok(Outcome::Flashback)
    }

    /// Rejects an invalid command with a plain error message.
    fn reject(&self, what: impl std::fmt::Display) -> Outcome {
        let mut error = errorpb::Error::default();
        error.set_message(format!("region {}: {what}", self.region().get_id()));
        Outcome::Rejected(Box::new(error))
    }
}
