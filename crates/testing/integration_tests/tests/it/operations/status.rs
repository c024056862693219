//! `tikv-ctl status` and `/ready` judge by the present.

use serde_json::json;

use super::site::Site;

#[test]
fn status_is_healthy_only_while_any_server_may_stop() {
    let mut site = Site::new(1, 3);
    site.start_separate();
    let (id, addr) = (site.store_id(3), site.machines[3].addr.clone());
    site.stop(3);
    let (code, output) = site.ctl("status");
    assert!(
        code == 4 && output.contains(&format!("{addr} is unreachable")),
        "{output}"
    );
    assert!(!output.contains("max-store-down-time"), "{output}");
    assert!(site.run(&format!("store {id}")).contains("Disconnected"));
    site.restart(3);
    site.until_serving(3);
    site.until_healthy();
    assert_eq!(site.http(&site.machines[3].status, "GET /ready", "").0, 200);

    site.api("POST /config", &json!({"max-replicas": 5}));
    let (code, output) = site.ctl("status");
    assert!(code == 3 && output.contains("add 2 servers"), "{output}");

    (2..4).for_each(|it| site.kill(it));
    site.until_status("no quorum in");
    let (code, output) = site.ctl("status");
    assert!(
        code == 5 && output.contains("recover") && !output.contains("would lose"),
        "{output}"
    );
    for command in ["raw get k01", "raw scan k"] {
        let (code, output) = site.ctl(&format!("--timeout 1s {command}"));
        assert!(code == 1 && !output.contains('{'), "{output}");
    }
}

#[test]
fn a_store_that_lacks_data_is_neither_ready_nor_healthy() {
    let mut site = Site::new(1, 3);
    for machine in &mut site.machines[1..] {
        machine.config =
            "raftstore = { raft-log-gc-count-limit = 10, raft-log-gc-threshold = 1 }".to_owned();
    }
    site.start_separate();
    site.stop(3);
    let limit = |site: &Site, rate: &str| {
        let change = json!({ "server.snap-io-max-bytes-per-sec": rate }).to_string();
        for leader in &site.machines[1..3] {
            assert_eq!(site.http(&leader.status, "POST /config", &change).0, 200);
        }
    };
    // The returning store needs a snapshot, which this limit holds back.
    limit(&site, "1MiB");
    let client = site.client().unwrap();
    for number in 0..200 {
        let mut value = vec![0; 64 << 10];
        rand::fill(&mut value[..]);
        site.runtime
            .block_on(client.put(format!("l{number}"), value))
            .unwrap();
    }
    site.restart(3);
    site.until_serving(3);
    site.until_status("a replica lags");
    assert_eq!(site.ctl("status").0, 4);
    let (code, body) = site.http(&site.machines[3].status, "GET /ready?verbose", "");
    assert!(
        code == 500 && body.contains("\"caught_up\":false"),
        "{body}"
    );
    limit(&site, "100MiB");
    site.until_healthy();
    assert_eq!(site.http(&site.machines[3].status, "GET /ready", "").0, 200);
}
