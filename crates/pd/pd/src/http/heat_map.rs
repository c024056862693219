//! The dashboard's key heat map: the requests to hot regions, by key range and time.
//!
//! The rows are cut at the boundaries that hot regions had, so a busy part of the key space gets
//! many rows. A region's requests are divided evenly among the rows that it overlaps.

use std::collections::{BTreeSet, VecDeque};

use pd_core::regions::before_end;
use pd_scheduler::{HotRange, Rates};
use serde_json::{Value, json};

const ROWS_MAX: usize = 20;

/// `show` turns a region boundary into text.
pub(super) fn heat_map(
    history: &VecDeque<(u64, Vec<HotRange>)>,
    show: fn(&[u8]) -> String,
) -> Value {
    let ranges = history.iter().flat_map(|(_, ranges)| ranges);
    let ends = ranges
        .clone()
        .map(|it| &it.range[1])
        .filter(|it| !it.is_empty());
    let keys: BTreeSet<&Vec<u8>> = ranges.map(|it| &it.range[0]).chain(ends).collect();
    let step = keys.len().div_ceil(ROWS_MAX).max(1);
    let starts: Vec<&Vec<u8>> = keys.into_iter().step_by(step).collect();
    let cells = |ranges: &[HotRange], requests: fn(&Rates) -> f64| {
        let mut cells = vec![0.0; starts.len()];
        for HotRange {
            range: [start, end],
            hot,
            ..
        } in ranges
        {
            let first = starts.partition_point(|key| *key <= start) - 1;
            let after = starts.partition_point(|key| before_end(key, end));
            let rows = &mut cells[first..after];
            let share = requests(&hot.rates) / rows.len() as f64;
            rows.iter_mut().for_each(|cell| *cell += share);
        }
        Value::from_iter(cells.into_iter().map(|it: f64| it.round() as u64))
    };
    let columns = history.iter().map(|(unix_ms, ranges)| {
        json!({
            "unix-ms": unix_ms,
            "reads": cells(ranges, |it| it.read.requests),
            "writes": cells(ranges, |it| it.write.requests),
        })
    });
    json!({
        "columns": columns.collect::<Vec<_>>(),
        "starts": starts.iter().map(|key| show(key)).collect::<Vec<_>>(),
    })
}
