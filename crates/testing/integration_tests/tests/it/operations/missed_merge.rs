//! A store that is down while its regions merge and split again.

use super::site::Site;

/// Short logs, so that the store needs snapshots when it returns.
const CONFIG: &str = "[raftstore]\npd-store-heartbeat-tick-interval = '2s'\n\
    raft-log-gc-threshold = 5\nraft-log-gc-count-limit = 10";

const MERGE_ATTEMPTS_MAX: usize = 10;

#[test]
fn store_that_missed_a_merge_and_later_splits_catches_up() {
    let [other, away] = [2, 3];
    let mut site = Site::new(1, 3);
    for machine in &mut site.machines[1..] {
        machine.config = CONFIG.to_owned();
    }
    site.start_separate();
    site.split_raw("m", "m");
    site.until_healthy();
    site.run(&format!("drain {}", site.store_id(away)));

    // The target ends up as the region from `p` on, so another lies between its old and new range.
    let mut target = site.region_id("a");
    let mut source = site.region_id("m");
    for attempt in 1.. {
        site.kill(away);
        let (code, output) = site.ctl(&format!("merge-region {source} {target}"));
        if code == 0 {
            break;
        }

        // PD cancels a merge that has not begun when it learns that a replica is down.
        assert!(attempt < MERGE_ATTEMPTS_MAX, "{output}");
        site.restart(away);
        site.until_healthy();
        if site.region_id("m") == target {
            // The merge had begun after all, and the store has seen it.
            site.split_raw("m", "m");
            target = site.region_id("a");
            source = site.region_id("m");
        }
    }
    site.split_raw("n", "n");
    site.split_raw("p", "p");

    // The large snapshot of the target arrives after that of the region in between.
    site.write_mib("p", 30);

    site.restart(away);
    site.until_healthy();
    site.kill(other);
    site.write("2");
    site.assert_values("2");
}
