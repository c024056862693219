//! `tikv-ctl status` and `/ready` judge by the present.

use std::sync::Arc;

use grpcio::{ChannelBuilder, EnvBuilder};
use kvproto::pdpb::{
    GetMembersRequest, PdClient, StoreGlobalConfigRequest, StoreHeartbeatRequest,
    UpdateServiceGCSafePointRequest,
};
use serde_json::json;

use super::misplaced_data::assert_not_caught_up;
use super::site::{Site, assert_exit, ctl};
use crate::change_feed::request_header;
use crate::clients::incompressible;
use crate::wire::{channel, pd_client_at};

#[test]
fn status_is_healthy_only_while_any_server_may_stop() {
    let mut site = Site::separate(1);
    let (id, addr) = (site.store_id(3), site.machines[3].addr.clone());
    site.stop(3);
    let (code, output) = site.ctl("status");
    assert!(
        code == 4 && output.contains(&format!("{addr} is unreachable")),
        "{output}"
    );
    assert!(!output.contains("max-store-down-time"), "{output}");
    assert!(site.run(&format!("store {id}")).contains("Disconnected"));
    site.restart_serving(3);
    site.until_healthy();
    assert_eq!(site.ready_code(3), 200);

    site.api("POST /config", &json!({"max-replicas": 5}));
    assert_exit(site.ctl("status"), 3, "add 2 servers");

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
        let value = incompressible(64 << 10);
        site.runtime
            .block_on(client.put(format!("l{number}"), value))
            .unwrap();
    }
    site.restart_serving(3);
    site.until_status("a replica lags");
    assert_eq!(site.ctl("status").0, 4);
    assert_not_caught_up(&site, 3);
    limit(&site, "100MiB");
    site.until_healthy();
    assert_eq!(site.ready_code(3), 200);
}

#[test]
fn status_names_barriers_restores_and_drains_that_were_left_behind() {
    let mut site = Site::new(0, 1);
    site.machines[0].config = "pd.embedded.gc-life-time = '0s'".to_owned();
    site.start_serving(0, "");
    let pd = pd_client_at(&site.machines[0].pd);

    let mut barrier = UpdateServiceGCSafePointRequest::default();
    barrier.set_header(request_header(&pd));
    barrier.set_service_id(b"forgotten".to_vec());
    barrier.set_safe_point(1);
    barrier.set_TTL(i64::MAX);
    pd.update_service_gc_safe_point(&barrier).unwrap();

    let mut restore = StoreGlobalConfigRequest::default();
    let checkpoint = restore.mut_changes().push_default();
    checkpoint.set_name("tikv-ctl-restore-00".to_owned());
    checkpoint.set_payload(b"{}".to_vec());
    pd.store_global_config(&restore).unwrap();

    let drain = json!({"name": "evict-leader-scheduler", "store_id": site.store_id(0)});
    site.api("POST /schedulers", &drain);

    let (_, output) = site.ctl("status");
    for words in [
        "service-gc-safepoint delete forgotten",
        "a restore is unfinished",
        "is drained until",
    ] {
        assert!(output.contains(words), "{output}");
    }
}

#[test]
fn wiped_majority_founds_a_cluster_only_with_a_shorter_list_and_is_then_down() {
    let mut site = Site::new(0, 3);
    let flags = format!("--initial-cluster {}", site.pd_list(0..3));
    (0..3).for_each(|number| site.start(number, &flags));
    site.run("init");
    site.until_healthy();
    site.write("1");
    site.until_healthy();

    site.kill(2);
    (0..2).for_each(|number| site.wipe(number));
    (0..2).for_each(|number| site.restart(number));
    (0..2).for_each(|number| site.until_logged(number, "waiting for other PD servers"));
    site.fails("init --wait 3s", "no cluster serves yet");

    let shorter_list = format!("--initial-cluster {}", site.pd_list(0..2));
    (0..2).for_each(|number| site.kill(number));
    (0..2).for_each(|number| site.start(number, &shorter_list));
    site.run("init");
    (0..2).for_each(|number| site.until_serving(number));
    site.restart(2);
    site.until_logged(2, "may have the only copy");

    let new_cluster = site.pd_list(0..2);
    assert_exit(ctl(&new_cluster, "status", ""), 5, "keep the data");
    assert_exit(ctl(&new_cluster, "recover --yes", ""), 1, "two clusters");

    (0..2).for_each(|number| site.wipe(number));
    site.run("recover --yes");
    site.assert_values("1");
}

#[test]
fn wiped_servers_found_no_cluster_while_a_store_of_the_old_one_looks_for_pd() {
    let [member, store, new] = [0, 1, 2];
    let mut site = Site::new(0, 3);
    for machine in &mut site.machines {
        machine.config = "pd.embedded.max-members = 1".to_owned();
    }
    site.start_serving(member, "");
    site.start_serving(store, &format!("--join {}", site.machines[member].pd));

    let warning = "servers of an existing cluster look for PD here";
    let flags = format!("--initial-cluster {}", site.pd_list([member, new]));
    site.wipe(member);
    site.start(member, &flags);
    site.until_logged(member, warning);

    // All listed servers respond from here on, and are empty.
    site.start(new, &flags);
    site.until_logged(new, "waiting for other PD servers");
    site.fails("init", "look for their PD at these addresses");
    for number in [member, new] {
        let (_, body) = site.http(&site.machines[number].pd, "GET /pd/api/v1/member/self", "");
        assert!(body.contains("\"cluster-id\":0"), "{body}");
    }
}

#[test]
fn wiped_separate_pd_founds_no_cluster_while_a_store_of_the_old_one_runs() {
    const REFUSAL: &str = "look for their PD at these addresses";
    const PD: usize = 0;
    const STORE: usize = 1;

    let mut site = Site::new(1, 1);
    site.start(PD, "--wait-for-init");
    site.run("init");
    site.start_serving(STORE, &format!("--pd-endpoints {}", site.machines[PD].pd));

    // `init` does not wait for the store's next call: PD must do that.
    site.wipe(PD);
    site.restart(PD);
    site.fails("init", REFUSAL);

    let (_, report) = site.ctl("status");
    assert!(report.contains(REFUSAL), "{report}");
    assert!(report.contains(" recover"), "{report}");
    assert!(!report.contains(" init"), "{report}");

    // A store that has restarted knows its cluster only from its data directory.
    site.kill(STORE);
    site.wipe(PD);
    site.restart(STORE);
    site.until_logged(STORE, "waiting for PD");
    site.restart(PD);
    site.fails("init", REFUSAL);

    site.kill(STORE);
    site.until("PD has forgotten the store", || site.ctl("init").0 == 0);
}

#[test]
fn empty_pd_founds_no_cluster_after_a_call_of_a_store_of_another_release() {
    const OF_TIKV: u64 = 7;
    const OF_EARLIER_RELEASE: u64 = 8;

    let mut site = Site::new(1, 1);
    site.start(0, "--wait-for-init");
    site.until_logged(0, "waiting for other PD servers");
    let address = site.machines[0].pd.clone();

    // A store of TiKV names its cluster only in its reports.
    let mut heartbeat = StoreHeartbeatRequest::default();
    heartbeat.mut_header().set_cluster_id(OF_TIKV);

    let tikv = PdClient::new(channel(&address));
    tikv.store_heartbeat(&heartbeat).unwrap_err();
    site.fails("init", &format!("servers of cluster {OF_TIKV} look"));

    // A store of 0.1.4 names it only in its channel.
    let environment = Arc::new(EnvBuilder::new().cq_count(1).build());
    let user_agent = format!("tikv-recipient/{OF_EARLIER_RELEASE}/0");
    let builder = ChannelBuilder::new(environment).primary_user_agent(&user_agent);

    let earlier_release = PdClient::new(builder.connect(&address));
    earlier_release
        .get_members(&GetMembersRequest::default())
        .unwrap_err();
    site.fails(
        "init",
        &format!("servers of cluster {OF_EARLIER_RELEASE} look"),
    );
}

#[test]
fn replacement_is_ready_only_with_all_its_voters_and_a_server_alone_is_not() {
    let mut site = Site::joined(3);
    site.split();
    site.until_healthy();
    let is_ready = |site: &Site, number: usize| site.ready_code(number) == 200;

    // PD adds no replica for now.
    site.api("POST /config", &json!({ "replica-schedule-limit": 0 }));
    let destroyed = format!("decommission --destroyed {}", site.store_id(2));
    site.wipe(2);
    site.until("the store is destroyed", || site.ctl(&destroyed).0 == 0);
    site.restart_serving(2);
    site.assert_values("1");

    assert!(!is_ready(&site, 2));
    site.until("an old server is ready", || is_ready(&site, 0));

    site.api("POST /config", &json!({ "replica-schedule-limit": 64 }));
    site.until("the replacement is ready", || is_ready(&site, 2));
    site.until_members(&[0, 1, 2]);
    site.kill(1);
    site.write("2");

    site.kill(2);
    site.until("the last server is not ready", || !is_ready(&site, 0));
}
