//! Runs the rows of the growth test at a tiny size. Checks that they work, but not their ratios.

use bench::Progress;
use bench::growth::{self, ROWS, Row, Settings};

/// These wait for seconds at any size. `careless_clients` of `integration_tests` runs them.
fn is_slow(row: &Row) -> bool {
    row.name.starts_with("unread-") || row.name == "etcd-lease-keys"
}

#[test]
fn rows_produce_results() {
    for row in ROWS.iter().filter(|row| !is_slow(row)) {
        let result = growth::measure(row, Settings::SMOKE, Progress::silent());
        let result = result.unwrap_or_else(|error| panic!("{}: {error:#}", row.name));

        assert!(growth::table(&[result]).contains(row.name));
    }
}
