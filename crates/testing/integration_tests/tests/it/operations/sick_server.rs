//! One server with a full disk, a wrong clock or no life at all does not stop the others.

use serde_json::json;
use test_cluster::SmallDisk;

use super::preload::Library;
use super::site::{Site, ctl};

/// Adds two hours to the wall clock of the program. Shared libraries keep the true time, because
/// they pass it to the kernel as deadlines.
const CLOCK_AHEAD: &str = "
    #define _GNU_SOURCE
    #include <sys/auxv.h>
    #include <sys/syscall.h>
    #include <time.h>
    #include <unistd.h>
    int clock_gettime(clockid_t clock, struct timespec *time) {
        unsigned long offset = (unsigned long)__builtin_return_address(0) - getauxval(AT_PHDR);
        int result = syscall(SYS_clock_gettime, clock, time);
        if (clock == CLOCK_REALTIME && offset < 1UL << 30) time->tv_sec += 7200;
        return result;
    }";

#[test]
fn a_pd_leader_with_a_full_disk_steps_down() {
    let Some((disk, home)) = SmallDisk::mount(400).unwrap() else {
        return;
    };
    let mut site = Site::new(0, 3);
    site.machines[0].dir = home.path().join("data");
    site.start_joined(3);
    site.make_pd_leader(0);
    let before = site.timestamp();
    disk.fill().unwrap();
    site.until("another member leads", || {
        site.members("leads").first().is_some_and(|it| *it != 0)
    });
    let rule = json!({"id": "x", "labels": [{"key": "k", "value": "v".repeat(20_000)}], "rule_type": "key-range", "data": [{"start_key": "", "end_key": ""}]});
    site.until("PD writes", || {
        site.http(
            &site.machines[1].pd,
            "POST /pd/api/v1/config/region-label/rule",
            &rule.to_string(),
        )
        .0 == 200
    });
    // The full member sends its callers on.
    site.until("a timestamp through the full member", || {
        ctl(&site.machines[0].pd, "--timeout 2s timestamp", "").0 == 0
    });
    assert!(site.timestamp() > before);
    site.write("2");
    site.until_status("0 % of its disk");
    disk.empty().unwrap();
    site.until_healthy();
}

#[test]
fn a_clock_that_is_ahead_does_not_become_the_clusters() {
    let library = Library::compile(CLOCK_AHEAD);
    let mut site = Site::new(0, 3);
    site.machines[2].environment = vec![library.variable()];
    site.start_serving(0, "");
    (1..3).for_each(|it| site.start(it, &format!("--join {}", site.machines[0].pd)));
    site.until("three voters", || {
        site.members("answers").len() == 3 && site.members("is-learner").is_empty()
    });
    site.make_pd_leader(2);
    site.timestamp();
    let ahead = site.json("timestamp")["clock-ahead-ms"].as_i64().unwrap();
    assert!(ahead.abs() < 60_000, "{ahead}");
    site.until_status(&format!("{} is 7", site.machines[2].addr));
}

#[test]
fn no_operator_targets_a_dead_store() {
    let mut site = Site::new(1, 4);
    let endpoints = format!("--pd-endpoints {}", site.machines[0].pd);
    site.start(0, "");
    (1..4).for_each(|it| site.start(it, &endpoints));
    site.until_healthy();
    site.split();
    site.write("1");
    let dead = site.store_id(1);
    site.kill(1);
    site.start_serving(4, &endpoints);
    site.until("the other stores have elected leaders", || {
        site.ctl("status").0 == 4
    });
    site.run(&format!("decommission --no-wait {dead}"));
    let mut polls = 0;
    site.until("the store is a tombstone", || {
        let operators = site.get("/operators").to_string();
        polls += usize::from(
            operators.contains(&format!("to store {dead}"))
                || operators.contains(&format!("to {dead}")),
        );
        // An operator from before the failure may be seen until PD hears of it.
        assert!(polls < 30, "{operators}");
        site.get(&format!("/store/{dead}"))["store"]["state_name"] == "Tombstone"
    });
    site.assert_values("1");
}
