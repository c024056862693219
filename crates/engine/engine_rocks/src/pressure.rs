//! The engine's backlog, and the limits at which RocksDB stalls writes.
//!
//! RocksDB's write stalls stay enabled as a last resort behind flow control. They hit all writers
//! at once, and a stalled writer cannot report anything to its client.

use engine_traits::{Backlog, Cf, CfPressure, WritePressure, WriteStall};
use rocksdb::{Options, properties};

use crate::config::CfConfig;
use crate::database::Database;

/// The lowest number of level 0 files at which RocksDB delays writes. Its default is where a
/// server's flow control only starts.
const LEVEL0_SLOWDOWN_MIN: u32 = 32;
/// RocksDB stops writes at this many further files.
const LEVEL0_STOP_DISTANCE: u32 = 16;
/// The files that concurrent ingests may add to an idle level 0 without waiting.
const LEVEL0_INGEST_ROOM: u32 = 4;
/// The pending compaction bytes at which RocksDB delays and stops writes. They are above the point
/// at which flow control rejects writes.
const PENDING_COMPACTION_SLOWDOWN: u64 = 3 << 39;
const PENDING_COMPACTION_STOP: u64 = 4 << 39;

/// The write stall limits of one column family.
#[derive(Clone, Copy)]
pub(crate) struct StallLimits {
    limit: Backlog,
    mem_table_bytes: u64,
}

impl StallLimits {
    pub(crate) fn of(config: &CfConfig) -> Self {
        let buffers = u64::try_from(config.max_write_buffer_number).unwrap_or(1);
        StallLimits {
            limit: Backlog {
                // With more than three memtables, writes are delayed one memtable before they are
                // stopped.
                immutable_mem_tables: if buffers > 3 { buffers - 1 } else { buffers },
                level0_files: level0_slowdown(config).into(),
                pending_compaction_bytes: PENDING_COMPACTION_SLOWDOWN,
            },
            mem_table_bytes: config.memtable_bytes(),
        }
    }
}

/// Returns the number of level 0 files at which RocksDB delays writes. Ingests wait at half of it,
/// which must be above the compaction trigger: no compaction would end their wait.
fn level0_slowdown(config: &CfConfig) -> u32 {
    let trigger = config.level0_file_num_compaction_trigger.unsigned_abs();
    LEVEL0_SLOWDOWN_MIN.max(2 * (trigger + LEVEL0_INGEST_ROOM))
}

/// Sets the write stall triggers of a column family.
pub(crate) fn set_stall_triggers(options: &mut Options, config: &CfConfig) {
    let slowdown = level0_slowdown(config);
    let stop = slowdown + LEVEL0_STOP_DISTANCE;
    options.set_level_zero_slowdown_writes_trigger(slowdown.cast_signed());
    options.set_level_zero_stop_writes_trigger(stop.cast_signed());

    let bytes = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    options.set_soft_pending_compaction_bytes_limit(bytes(PENDING_COMPACTION_SLOWDOWN));
    options.set_hard_pending_compaction_bytes_limit(bytes(PENDING_COMPACTION_STOP));
}

/// Returns the current write pressure.
pub(crate) fn of(database: &Database) -> WritePressure {
    let pressure = |cf: Cf| {
        let StallLimits {
            limit,
            mem_table_bytes,
        } = database.stall_limits(cf);
        let property = |name| database.property(cf, name);
        CfPressure {
            cf,
            backlog: Backlog {
                immutable_mem_tables: property(properties::NUM_IMMUTABLE_MEM_TABLE),
                level0_files: database.property(cf, &properties::num_files_at_level(0)),
                pending_compaction_bytes: property(properties::ESTIMATE_PENDING_COMPACTION_BYTES),
            },
            limit,
            mem_table_bytes,
        }
    };
    let of_all = |name| database.property(Cf::Default, name);
    let held_back = if of_all(properties::IS_WRITE_STOPPED) > 0 {
        WriteStall::Stopped
    } else if of_all(properties::ACTUAL_DELAYED_WRITE_RATE) > 0 {
        WriteStall::Slowed
    } else {
        WriteStall::Free
    };
    WritePressure {
        cfs: Cf::DATA.map(pressure),
        held_back,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn level_0_that_needs_no_compaction_is_below_half_of_its_limit() {
        for trigger in 1..=20 {
            let config = CfConfig {
                level0_file_num_compaction_trigger: trigger,
                ..CfConfig::default()
            };

            let limit = StallLimits::of(&config).limit.level0_files;
            assert!(u64::from(trigger.unsigned_abs()) < limit / 2, "{trigger}");
        }
    }
}
