//! An unsafe recovery removes only stores that are lost, and a removed store serves no more.

use futures::future::join_all;
use kvproto::tikvpb::TikvClient;
use serde_json::{Value, json};
use test_cluster::{SmallDisk, free_address, request};
use test_tools::requests;

use super::site::{Site, assert_exit, ctl};
use crate::wire::channel;

const FAST_HEARTBEATS: &str = "raftstore.pd-store-heartbeat-tick-interval = '500ms'";

/// Starts a store under the `pd-server` of machine 0.
fn start_store(site: &mut Site, number: usize, flags: &str) {
    site.machines[number].config = FAST_HEARTBEATS.to_owned();
    site.start(
        number,
        &format!("--pd-endpoints {} {flags}", site.machines[0].pd),
    );
    site.until_serving(number);
}

#[test]
fn store_with_a_full_disk_is_not_taken_for_lost() {
    let Some((disk, home)) = SmallDisk::mount(400).unwrap() else {
        return;
    };
    let mut site = Site::new(1, 4);
    site.machines[3].dir = home.path().join("data");
    site.start(0, "");
    (1..=3).for_each(|number| start_store(&mut site, number, ""));
    site.until_healthy();
    site.run(&format!("drain {}", site.store_id(3)));
    site.write("1");
    site.until_healthy();

    disk.fill().unwrap();
    site.until_status("at risk");

    site.write_mib("large", 6);
    site.wipe(1);
    site.wipe(2);
    start_store(&mut site, 4, "");
    site.until_status("no quorum");

    // Whether the store can still report its replicas depends on when it has noticed the disk.
    let (_, plan) = site.ctl("recover --dry-run");
    let remains = format!("These stores remain: [{}, ", site.store_id(3));
    assert!(
        plan.contains("free space on its disk") || plan.contains(&remains),
        "{plan}"
    );
}

#[test]
fn store_that_sends_heartbeats_is_not_taken_for_lost() {
    let mut site = Site::new(1, 2);
    site.start(0, "");
    // The only replicas are on a store that PD cannot reach.
    start_store(
        &mut site,
        1,
        &format!("--advertise-addr {}", free_address()),
    );
    start_store(&mut site, 2, "");

    site.fails("recover --yes", "it sends heartbeats");
}

#[test]
fn restarted_pd_waits_for_the_heartbeats_that_it_has_not_persisted() {
    let mut site = Site::new(1, 2);
    site.start(0, "");

    // With the default interval, the next heartbeat comes long after PD has restarted.
    let flags = format!("--pd-endpoints {}", site.machines[0].pd);
    site.start_serving(1, &format!("{flags} --advertise-addr {}", free_address()));
    start_store(&mut site, 2, "");

    // Each attempt waits for a heartbeat. After three, the persisted one is overdue.
    for _ in 0..3 {
        site.fails("recover --yes", "it sends heartbeats");
    }
    site.stop(0);
    site.restart(0);
    site.until("PD serves", || site.ctl("store").0 == 0);

    site.fails("recover --yes", "it sends heartbeats");
}

#[test]
fn emptying_a_range_needs_its_own_flag() {
    let mut site = Site::new(1, 2);
    site.start(0, "");
    start_store(&mut site, 1, "");
    let lost = site.store_id(1);
    site.wipe(1);
    start_store(&mut site, 2, "");
    site.run(&format!("decommission --destroyed {lost}"));

    site.fails("recover --yes", "--allow-empty-ranges");

    site.run("recover --yes --allow-empty-ranges");
    site.write("2");
}

/// Sends a write to one store, as a client does that has cached `region`.
fn acknowledges_write(site: &Site, number: usize, region: &Value) -> bool {
    let store_id = site.store_id(number);
    let peers = region["peers"].as_array().unwrap();
    let peer = peers
        .iter()
        .find(|peer| peer["store_id"] == store_id)
        .unwrap();

    let mut request = requests::raw_put("k", "v");

    let context = request.mut_context();
    context.set_region_id(region["id"].as_u64().unwrap());
    context.mut_peer().set_id(peer["id"].as_u64().unwrap());
    context.mut_peer().set_store_id(store_id);

    let epoch = context.mut_region_epoch();
    epoch.set_version(region["epoch"]["version"].as_u64().unwrap());
    epoch.set_conf_ver(region["epoch"]["conf_ver"].as_u64().unwrap());

    let client = TikvClient::new(channel(&site.machines[number].addr));
    let response = client.raw_put(&request).unwrap();
    !response.has_region_error() && response.get_error().is_empty()
}

#[test]
fn removed_stores_acknowledge_no_writes() {
    let mut site = Site::new(1, 3);
    site.start(0, "");
    (1..=3).for_each(|number| start_store(&mut site, number, ""));
    site.until_healthy();
    site.run(&format!("drain {}", site.store_id(3)));

    let removed = [1, 2];
    let region = site.get("/region/key/k");
    let is_served = || {
        removed
            .iter()
            .any(|number| acknowledges_write(&site, *number, &region))
    };
    site.until("the route works", is_served);

    for number in removed {
        let path = format!("DELETE /store/{}?force=true", site.store_id(number));
        site.api(&path, &Value::Null);
    }
    for number in removed {
        site.until_logged(number, "store is tombstone");
    }
    assert!(!is_served());
}

#[test]
fn pd_without_data_needs_every_store_to_be_listed() {
    let mut site = Site::separate(1);

    site.wipe(0);
    site.restart(0);
    site.until_logged(0, "PD server started");
    site.fails(&site.recover_from(&[1, 2]), "shares regions with");

    site.run(&site.recover_from(&[1, 2, 3]));
    site.assert_values("1");
}

#[test]
fn empty_pd_does_not_take_over_stores_whose_pd_leads() {
    let [empty_pd, server] = [0, 1];
    let mut site = Site::new(1, 1);
    site.start_serving(server, "");
    site.write("1");

    site.start(empty_pd, "");
    site.until_logged(empty_pd, "PD server started");

    let command = site.recover_from(&[server]);
    assert_exit(
        ctl(&site.machines[empty_pd].pd, &command, ""),
        1,
        "nothing to recover",
    );
}

/// An interrupted `tikv-ctl recover` leaves its request with PD, and the next run sends another.
#[test]
fn overlapping_recoveries_keep_the_metadata_of_pd() {
    const REQUESTS: u32 = 8;
    const SETTING: &str = "leader-schedule-limit";

    let survivor = 2;
    let mut site = Site::joined(3);
    site.make_pd_leader(survivor);
    site.api("POST /config", &json!({ SETTING: 77 }));
    let cluster_id = site.get("/cluster")["id"].take();

    (0..3).for_each(|number| site.kill(number));
    site.restart(survivor);
    site.until_logged(survivor, "waiting for other PD members");

    let body = json!({"cluster-id": cluster_id, "floors": {}}).to_string();
    let address = site.machines[survivor].pd.parse().unwrap();
    let path = "/pd/api/v1/admin/unsafe/force-new-cluster";
    let requests = (0..REQUESTS).map(|_| request(address, "POST", path, &[], body.as_bytes()));
    site.runtime.block_on(join_all(requests));

    site.until_serving(survivor);
    assert_eq!(site.get("/config/schedule")[SETTING], 77);
}
