//! Async apply: applies committed entries outside the Ready round.
//!
//! The peer submits the entries as a task and continues; the result carries its new apply state.
//! Splits and conf changes take effect when the peer gets the result. Until then the engine may be
//! ahead of the peer's region metadata.

use engine_traits::{KvEngine, WriteBatch as _, WriteOptions};
use kvproto_messages::eraftpb::{Entry, EntryType};
use protobuf::CodedInputStream;

use super::{AppliedEntry, Apply, Committed};
use crate::{Error, Result};

/// The field numbers of `admin_request` and `status_request` in `RaftCmdRequest`.
const NON_DATA_FIELDS: [u32; 2] = [3, 4];

/// Committed entries of one region, to be applied asynchronously by [`Applying`].
pub struct ApplyTask {
    pub(crate) apply: Apply,
    pub(crate) committed: Committed,
}

impl ApplyTask {
    /// Returns the region's id. A region submits its next task only after this one has completed.
    #[must_use]
    pub fn region_id(&self) -> u64 {
        self.apply.region().get_id()
    }
}

/// Applies the tasks of several regions with one write to the engine.
pub struct Applying<E: KvEngine> {
    engine: E,
    batch: E::WriteBatch,
    options: WriteOptions,
    regions: Vec<AppliedRegion>,
}

/// The result for one of the regions that were applied together.
pub(crate) struct AppliedRegion {
    pub(crate) region_id: u64,
    /// The result, or a description of the corruption.
    pub(crate) now: std::result::Result<ApplyResult, String>,
}

/// The result of one task.
pub(crate) struct ApplyResult {
    pub(crate) apply: Apply,
    pub(crate) applied: Vec<AppliedEntry>,
    /// The entries that the task has left for the next one.
    pub(crate) rest: Vec<Entry>,
}

/// The result of async apply, to be passed to [`Store::applied`](crate::Store::applied).
pub struct Applied<B> {
    pub(crate) regions: Vec<AppliedRegion>,
    /// The batch, if it could not be written because the disk is full.
    pub(crate) unwritten: Option<(B, WriteOptions)>,
}

impl<E: KvEngine> Applying<E> {
    /// Creates an applier that writes to the store's engine.
    pub fn new(engine: E) -> Self {
        Applying {
            batch: engine.write_batch(),
            engine,
            options: WriteOptions::default(),
            regions: Vec::new(),
        }
    }

    /// Returns whether no task was added since the last [`finish`](Self::finish).
    pub fn is_empty(&self) -> bool {
        self.regions.is_empty()
    }

    /// Returns the size of the changes that [`finish`](Self::finish) has yet to write.
    pub fn unwritten_bytes(&self) -> usize {
        self.batch.byte_size()
    }

    /// Applies a task to the shared batch, which [`finish`](Self::finish) writes. After an error
    /// the process must exit.
    pub fn add(&mut self, task: ApplyTask) -> Result<()> {
        let region_id = task.region_id();
        let ApplyTask {
            mut apply,
            mut committed,
        } = task;
        self.batch.set_save_point();
        let now = match apply.apply_all(&mut committed, &self.engine, &mut self.batch) {
            Ok(applied) => {
                self.batch.pop_save_point()?;
                self.options.sync |= applied.iter().any(AppliedEntry::needs_sync);
                Ok(ApplyResult {
                    apply,
                    applied,
                    rest: committed.entries,
                })
            }
            Err(Error::Corrupt { what, .. }) => {
                self.batch.rollback_to_save_point()?;
                Err(what)
            }
            Err(error) => return Err(error),
        };
        self.regions.push(AppliedRegion { region_id, now });
        Ok(())
    }

    /// Writes the batch and starts a new one. If the disk is full, the result carries the batch and
    /// the store retries the write.
    pub fn finish(&mut self) -> Result<Applied<E::WriteBatch>> {
        let mut batch = std::mem::replace(&mut self.batch, self.engine.write_batch());
        let options = std::mem::take(&mut self.options);
        let unwritten = match self.engine.write_or_keep(&mut batch, &options) {
            Err(engine_traits::Error::NoSpace(_)) => Some((batch, options)),
            written => {
                written?;
                None
            }
        };
        Ok(Applied {
            regions: std::mem::take(&mut self.regions),
            unwritten,
        })
    }
}

/// Returns whether an entry holds only data writes, judging by its field tags. Errors in the field
/// contents are left to apply.
pub(crate) fn writes_data(entry: &Entry) -> bool {
    entry.get_entry_type() == EntryType::EntryNormal && has_only_data(&entry.data).unwrap_or(false)
}

fn has_only_data(command: &[u8]) -> protobuf::ProtobufResult<bool> {
    let mut fields = CodedInputStream::from_bytes(command);
    while !fields.eof()? {
        let (number, kind) = fields.read_tag_unpack()?;
        if NON_DATA_FIELDS.contains(&number) {
            return Ok(false);
        }
        fields.skip_field(kind)?;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use kvproto_messages::raft_cmdpb::{AdminRequest, RaftCmdRequest, Request};
    use protobuf::Message as _;

    use super::*;

    fn entry(command: &RaftCmdRequest) -> Entry {
        let mut entry = Entry::default();
        entry.data = command.write_to_bytes().unwrap().into();
        entry
    }

    #[test]
    fn data_writes_are_distinguished_from_admin_commands() {
        let mut write = RaftCmdRequest::default();
        write.mut_header().set_region_id(7);
        let mut put = Request::default();
        put.mut_put().set_key(vec![0x1a; 300]);
        write.mut_requests().push(put);
        assert!(writes_data(&entry(&write)));
        let mut both = write.clone();
        both.set_admin_request(AdminRequest::default());
        assert!(!writes_data(&entry(&both)));
        let mut members = entry(&write);
        members.set_entry_type(EntryType::EntryConfChangeV2);
        assert!(!writes_data(&members));
        let mut torn = entry(&write);
        torn.data = torn.data.slice(..torn.data.len() - 1);
        assert!(!writes_data(&torn));
        // The empty entry of a new leader.
        assert!(writes_data(&Entry::default()));
    }
}
