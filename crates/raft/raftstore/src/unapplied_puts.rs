//! Reads the writes that the logs of a store have, and its engine does not.
//!
//! After a crash the engine may lack whole memtables. A check of the stored data that runs before
//! the store is open must therefore look at these writes too.

use engine_traits::{Cf, KvEngine};
use kvproto_messages::eraftpb::{Entry, EntryType};
use kvproto_messages::raft_cmdpb::{CmdType, RaftCmdRequest};
use raft_log_engine::RaftLog;

use crate::{Result, states};

/// Takes a column family, a key without the data prefix, and a value.
pub type PutVisitor<'a> = dyn FnMut(Cf, &[u8], &[u8]) + 'a;

/// Visits each put above the applied index of its region. That includes entries above the stored
/// commit index, which lags. An ingest appears as its first and its last key, without values.
pub fn visit_unapplied_puts(
    engine: &impl KvEngine,
    log: &impl RaftLog,
    visit: &mut PutVisitor<'_>,
) -> Result<()> {
    for region_id in log.regions() {
        // The log of a removed replica is never applied.
        let Some(apply_state) = states::apply_state(engine, region_id)? else {
            continue;
        };

        let indexes = log.indexes(region_id).into_iter().flatten();
        for index in indexes.filter(|index| *index > apply_state.get_applied_index()) {
            if let Some(entry) = log.entry(region_id, index)? {
                visit_entry(region_id, &entry, visit)?;
            }
        }
    }
    Ok(())
}

fn visit_entry(region_id: u64, entry: &Entry, visit: &mut PutVisitor<'_>) -> Result<()> {
    if entry.get_entry_type() != EntryType::EntryNormal {
        return Ok(());
    }
    let command: RaftCmdRequest = states::parse(region_id, &entry.data)?;

    // A request without a name is for the default column family.
    let cf_of = |name: &str| Cf::from_name(name).unwrap_or(Cf::Default);

    for request in command.get_requests() {
        match request.get_cmd_type() {
            CmdType::Put => {
                let put = request.get_put();
                visit(cf_of(put.get_cf()), put.get_key(), put.get_value());
            }
            CmdType::IngestSST => {
                let sst = request.get_ingest_sst().get_sst();

                for key in [sst.get_range().get_start(), sst.get_range().get_end()] {
                    visit(cf_of(sst.get_cf_name()), key, &[]);
                }
            }
            _ => {}
        }
    }
    Ok(())
}
