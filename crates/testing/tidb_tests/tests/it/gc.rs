//! Makes TiDB's GC worker destroy dropped tables within minutes.
//!
//! The worker wakes once a minute. A run resolves locks, waits 100 s, sends `UnsafeDestroyRange` to
//! every store for each range that was dropped before the safe point, and then gives the safe point
//! to PD. TiDB keeps the safe point at least ten minutes in the past, whatever is configured.

use test_tools::mysql::Connection;

/// TiDB's encoding of integers flips this bit, so that keys sort as numbers do.
const SIGN_BIT: u64 = 1 << 63;

/// The low bits of a timestamp are a counter, and the others are milliseconds.
const TS_LOGICAL_BITS: u32 = 18;

/// One hour, which is before the safe point. With a day or more, the worker would destroy each
/// range a second time at once, and then delete its record.
const BACKDATING: u64 = (60 * 60 * 1000) << TS_LOGICAL_BITS;

/// Lets the worker start a run whenever it wakes. The system variable rejects so short an interval.
pub(crate) fn shorten_run_interval(sql: &mut Connection) {
    sql.run("replace into mysql.tidb values ('tikv_gc_run_interval', '10s', '')");
}

/// Returns the query for the ID of a table in the database `test`.
pub(crate) fn select_table_id(table: &str) -> String {
    format!(
        "select tidb_table_id from information_schema.tables \
         where table_schema = 'test' and table_name = '{table}'"
    )
}

/// Returns the statement that dates the drop of some tables back, so that the next run destroys
/// their ranges. Snapshots from before the drop lose these tables early.
pub(crate) fn backdate_drops(table_ids: &[u64]) -> String {
    let mut start_keys = Vec::new();
    for table_id in table_ids {
        let table_prefix = format!("{}{:016x}", hex::encode("t"), table_id ^ SIGN_BIT);
        start_keys.push(format!("'{table_prefix}'"));
    }

    format!(
        "update mysql.gc_delete_range set ts = ts - {BACKDATING} where start_key in ({})",
        start_keys.join(",")
    )
}

/// Counts the ranges that every store has destroyed.
pub(crate) const COUNT_DESTROYED_RANGES: &str = "select count(*) from mysql.gc_delete_range_done";
