//! Runs each row of the growth test at a tiny size. Checks that it works, but not its ratios.

use bench::Progress;
use bench::growth::{self, ROWS};

const SCALE: f64 = 0.002;

#[test]
fn every_row_produces_a_result() {
    for row in ROWS {
        let result = growth::measure(row, SCALE, Progress::silent());
        let result = result.unwrap_or_else(|error| panic!("{}: {error:#}", row.name));

        assert!(growth::table(&[result]).contains(row.name));
    }
}
