//! Servers that join, leave, lose their disks, change their addresses or start in any order.

use std::process::Command;

use test_case::test_case;
use test_cluster::binaries;

use super::site::{Site, assert_exit, ctl, output_of};
use crate::failures::text;
use crate::pages::{block_with, blocks};

#[test]
fn a_rejected_or_lost_second_server_does_not_stop_the_first() {
    let mut site = Site::with_first_of(3);
    site.write("1");
    let (join, taken) = (
        format!("--join {}", site.machines[0].pd),
        site.machines[0].addr.clone(),
    );
    site.assert_rejected(
        1,
        &format!("{join} --advertise-addr {taken}"),
        "duplicated store address",
    );
    // The data of another cluster.
    site.start_serving(2, "");
    site.kill(2);
    std::fs::remove_dir_all(site.machines[2].dir.join("pd")).unwrap();
    site.assert_rejected(2, &join, "but PD belongs to cluster");
    assert_eq!(site.json("members").as_array().map(Vec::len), Some(1));
    site.assert_values("1");

    site.wipe(1);
    site.start_serving(1, &join);
    site.until("the second server has copies", || {
        let regions = site.get("/regions");
        regions["regions"]
            .as_array()
            .unwrap()
            .iter()
            .all(|it| it["peers"][1]["role_name"] == "Learner")
    });
    assert_eq!(site.members("is-learner"), [1]);
    assert_eq!(site.ctl("status").0, 4);
    site.wipe(1);
    site.write("2");
    site.kill(0);
    site.restart(0);
    site.assert_values("2");
}

#[test]
fn a_server_with_other_shared_settings_is_rejected() {
    let mut site = Site::with_first_of(2);
    let join = format!("--join {}", site.machines[0].pd);
    for (config, cause) in [
        (
            "storage.enable-ttl = true",
            "storage.enable-ttl is true on this server, but false",
        ),
        (
            "storage = { api-version = 2, enable-ttl = true }",
            "storage.api-version is 2 on this server, but 1",
        ),
        (
            "raftstore.raft-election-timeout-ticks = 31",
            "raft-election-timeout-ticks is 31",
        ),
        (
            "raftstore.raft-base-tick-interval = '170ms'",
            "raft-base-tick-interval is 170ms",
        ),
        (
            "raftstore.store-liveness = false",
            "store-liveness is false",
        ),
        ("pd.embedded.max-members = 5", "max-members is 5"),
    ] {
        site.machines[1].config = config.to_owned();
        site.assert_rejected(1, &join, cause);
    }
    for listed in ["store", "members"] {
        assert_eq!(site.json(listed).as_array().map(Vec::len), Some(1));
    }
    site.machines[1].config.clear();
    site.restart_serving(1);
}

#[test]
fn one_command_line_founds_the_cluster_and_brings_a_wiped_server_back() {
    let mut site = Site::new(0, 3);
    let flags = format!("--initial-cluster {}", site.pd_list(0..3));
    site.start(2, &flags);
    site.until_logged(2, "waiting for other PD servers");
    assert!(site.machines[2].log().contains(&site.machines[0].pd));
    (0..2).for_each(|it| site.start(it, &flags));
    site.run("init");
    site.until_healthy();
    site.write("1");

    let (id, addr) = (site.store_id(0), site.machines[0].addr.clone());
    site.fails(&format!("decommission --destroyed {id}"), "stop it first");
    site.wipe(0);
    site.assert_rejected(
        0,
        &flags,
        &format!("tikv-ctl decommission --destroyed {id}"),
    );
    site.run(&format!("decommission --destroyed {addr}"));
    site.restart_serving(0);
    site.until_healthy();
    assert_eq!(site.members("answers"), [0, 1, 2]);
    site.kill(1);
    site.assert_values("1");
}

#[test]
fn servers_that_wait_for_init_found_their_cluster_once() {
    const REMINDER: &str = "run: tikv-ctl init";

    let mut site = Site::new(0, 3);
    let all = site.pd_list(0..3);
    let flags = format!("--initial-cluster {all}");

    site.start(0, &flags);
    site.until_logged(0, REMINDER);
    assert_exit(ctl(&all, "init --wait 0s", ""), 1, "no response from");

    (1..3).for_each(|number| site.start(number, &flags));
    assert!(site.run("init").contains("founded cluster"));
    site.until_healthy();
    site.write("1");

    assert!(site.run("init").contains("already exists"));
    site.assert_values("1");

    (0..3).for_each(|number| site.wipe(number));

    // One server has crashed during the founding, and has kept only its vote.
    site.restart(2);
    site.until_logged(2, REMINDER);
    site.kill(2);
    let voter = &site.machines[2];
    let vote = format!("http://{}", voter.pd);
    std::fs::write(voter.dir.join("pd-member.vote"), vote).unwrap();

    (0..3).for_each(|number| site.restart(number));

    // A server that reaches all others reminds only after the time that a founding would take.
    let reaches_all = |line: &str| line.contains(REMINDER) && line.contains(r#"missing="[]""#);
    site.until("the wiped servers wait for init", || {
        site.machines[0].log().lines().any(reaches_all)
    });

    site.fails("init --not-after 2020-01-01T00:00:00Z", "may have lost");

    for machine in &site.machines {
        let (_, body) = site.http(&machine.pd, "GET /pd/api/v1/member/self", "");
        assert!(body.contains(r#""cluster-id":0"#), "{body}");
    }
}

#[test]
fn wiped_founders_refuse_init_and_join_the_recovered_pd() {
    let mut site = Site::new(0, 4);
    let founders = site.pd_list(0..3);
    let flags = format!("--initial-cluster {founders}");

    (0..3).for_each(|number| site.start(number, &flags));
    site.run("init");
    site.until_healthy();
    site.start_serving(3, &flags);

    (0..3).for_each(|number| site.wipe(number));
    (0..3).for_each(|number| site.restart(number));
    site.until_logged(0, "servers of an existing cluster look for PD here");

    assert_exit(ctl(&founders, "init", ""), 1, "tikv-ctl recover");

    let (status, body) = site.http(&site.machines[0].pd, "POST /pd/api/v1/admin/init", "");
    assert_eq!(status, 400, "{body}");

    let survivor = &site.machines[3];
    let stores = &survivor.status;
    let recover = format!("recover --yes --allow-empty-ranges --stores {stores}");
    let (code, output) = ctl(&survivor.pd.to_string(), &recover, "");
    assert_eq!(code, 0, "{output}");

    (0..3).for_each(|number| site.until_serving(number));
    site.run("recover --resume-scheduling");
    site.until_healthy();
    assert_eq!(site.json("status")["servers"], 4);
}

#[test]
fn second_cluster_at_the_address_of_a_member_stops_and_stays_stopped() {
    const REASON: &str = "its clients would read and write this newer cluster";

    let mut site = Site::joined(3);
    let store_id = site.store_id(0);

    // A cluster id tells the age of its cluster in seconds.
    let founded_at = site.get("/cluster")["id"].as_u64().unwrap() >> 32;
    site.until("a new cluster would be younger", || {
        (site.timestamp() >> 18) / 1000 > founded_at + 1
    });

    // The first server has no list of others, but must not found a cluster beside them.
    site.wipe(0);
    site.restart(0);
    let (code, log) = site.exit(0);
    assert_ne!(code, Some(0), "{log}");
    assert!(log.contains(REASON), "{log}");
    assert!(!log.contains("PD server started"), "{log}");

    // It founds one while they are down, and stops when they return.
    (1..3).for_each(|number| site.kill(number));
    site.wipe(0);
    site.restart(0);
    site.until_logged(0, "PD server started");

    (1..3).for_each(|number| site.restart(number));
    let (code, log) = site.exit(0);
    assert_ne!(code, Some(0), "{log}");
    assert!(log.contains(REASON), "{log}");

    // A supervisor restarts it while the older cluster is silent.
    (1..3).for_each(|number| site.kill(number));
    site.assert_rejected(0, "", REASON);

    (1..3).for_each(|number| site.restart(number));
    site.assert_values("1");

    let destroyed = format!("decommission --destroyed {store_id}");
    site.until("the store is destroyed", || site.ctl(&destroyed).0 == 0);
    site.wipe(0);
    site.start_serving(0, &format!("--join {}", site.machines[1].pd));
    site.assert_values("1");
}

#[test]
fn all_machines_are_replaced_with_decommission_alone() {
    let mut site = Site::joined(6);
    for old in 0..3 {
        site.prints(
            &format!("decommission {}", site.machines[old].addr),
            "can be stopped",
        );
        assert!(!site.members("answers").contains(&old));
        assert_eq!(site.ready_code(old), 500);
        site.kill(old);
        site.assert_values("1");
    }
    site.until_healthy();
    assert_eq!(site.members("answers"), [3, 4, 5]);
    site.assert_rejected(1, &format!("--join {}", site.machines[3].pd), "tombstone");
    // Their command lines name only the first server.
    (3..6).for_each(|it| site.kill(it));
    (3..6).for_each(|it| site.restart(it));
    site.until_healthy();
    site.assert_values("1");
}

#[test_case(0; "the first")]
#[test_case(1; "the second")]
fn one_of_two_servers_is_decommissioned(leaving: usize) {
    let mut site = Site::new(0, 2);
    site.start(0, "");
    site.start(1, &format!("--join {}", site.machines[0].pd));
    (0..2).for_each(|it| site.until_serving(it));
    site.write("1");
    site.run(&format!("decommission {}", site.machines[leaving].addr));
    site.wipe(leaving);
    site.assert_values("1");
    site.timestamp();
}

#[test]
fn any_addresses_may_change() {
    let mut site = Site::joined(3);
    let changes: [fn(&mut Site); 3] = [
        |site| site.machines.iter_mut().for_each(|it| it.readdress()),
        |site| site.machines[1..].iter_mut().for_each(|it| it.readdress()),
        |site| {
            let [_, b, c] = &mut site.machines[..] else {
                unreachable!()
            };
            std::mem::swap(&mut b.dir, &mut c.dir);
        },
    ];
    for change in changes {
        (0..3).for_each(|it| site.kill(it));
        change(&mut site);
        site.start(0, "");
        (1..3).for_each(|it| site.start(it, &format!("--join {}", site.machines[0].pd)));
        (0..3).for_each(|it| site.until_serving(it));
        site.until_healthy();
        site.assert_values("1");
        assert_eq!(site.members("answers"), [0, 1, 2]);
    }
}

#[test]
fn a_server_without_a_member_finds_pd_after_all_members_have_moved() {
    let mut site = Site::joined(4);
    (0..4).for_each(|it| site.kill(it));
    site.machines[..3].iter_mut().for_each(|it| it.readdress());
    site.restart(3);
    site.start(0, "");
    (1..3).for_each(|it| site.start(it, &format!("--join {}", site.machines[0].pd)));
    site.until_serving(3);
}

#[test]
fn pd_servers_start_from_an_initial_cluster_and_grow_beyond_three() {
    let mut site = Site::new(4, 0);
    let named = (0..3).map(|it| format!("pd{it}=http://{}", site.machines[it].peer));
    let flags = format!("--initial-cluster {}", named.collect::<Vec<_>>().join(","));
    (0..3).for_each(|it| site.start(it, &flags));
    site.until_members(&[0, 1, 2]);
    let before = site.timestamp();
    site.assert_rejected(3, &flags, "does not list this member");
    site.start(3, &format!("--join http://{}", site.machines[0].pd));
    site.until_members(&[0, 1, 2, 3]);

    // An empty member founds nothing.
    site.wipe(0);
    site.until("the member is removed", || {
        site.ctl("members remove pd0").0 == 0
    });
    site.restart(0);
    site.stop(1);
    site.restart(1);
    site.until_members(&[0, 1, 2, 3]);
    assert!(site.timestamp() > before);
}

#[test]
fn a_server_waits_for_pd_and_remembers_its_addresses() {
    let mut site = Site::joined(4);
    site.kill(0);
    site.kill(3);
    site.restart_serving(3);

    (1..4).for_each(|it| site.kill(it));
    site.restart(2);
    site.until_logged(2, "waiting for other PD members");
    site.until_logged(2, &site.machines[1].pd);
    assert_eq!(site.ready_code(2), 500);
    // The fourth warning comes more than 30 s after the start.
    site.until("it goes on waiting", || {
        site.machines[2]
            .log()
            .matches("waiting for other PD members")
            .count()
            > 3
    });
    site.restart(1);
    site.until_serving(2);
}

#[test]
fn zones_from_the_file_spread_replicas_and_pd_members() {
    let mut site = Site::new(0, 5);
    for (machine, zone) in site.machines.iter_mut().zip(["a", "a", "a", "b", "c"]) {
        machine.config = format!(
            "server.labels.zone = '{zone}'\n[replication]\nlocation-labels = ['zone']\n[schedule]\nmax-store-down-time = '1h'"
        );
    }
    site.start_joined(5);
    let settings = site.get("/config");
    assert_eq!(settings["schedule"]["max-store-down-time"], "1h");
    site.until_healthy();
    (0..3).for_each(|it| site.kill(it));
    site.assert_values("1");
    site.timestamp();
}

#[test]
fn names_are_resolved_by_the_system() {
    let mut site = Site::new(0, 1);
    // Only `getaddrinfo` knows this short form of 127.0.0.1.
    let name = site.machines[0].pd.replace("127.0.0.1", "127.1");
    site.start_serving(0, &format!("--advertise-pd-addr {name}"));
    assert_eq!(ctl(&name, "timestamp", "").0, 0);
}

#[test]
fn documented_deployment_commands_are_valid() {
    const PAGE: &str = include_str!("../../../../../../docs/operate/deployment.md");

    // The servers find their certificates in the working directory.
    let dir = tempfile::tempdir().unwrap();
    let mut create_secrets = Command::new(binaries::tikv_ctl().unwrap());
    create_secrets.args(["cert", "create-cluster", "localhost", "--dir"]);
    output_of(create_secrets.arg(dir.path()));
    std::fs::write(dir.path().join("tikv.toml"), blocks(PAGE, "toml")[0]).unwrap();

    let pd_config = block_with(PAGE, "toml", "cacert-path");
    std::fs::write(dir.path().join("pd.toml"), pd_config).unwrap();

    let mut lines = Vec::from_iter(blocks(PAGE, "sh").into_iter().flat_map(str::lines));
    lines.retain(|line| line.starts_with("tikv-server ") || line.starts_with("pd-server "));
    assert_eq!(lines.len(), 3);

    for line in lines {
        let (program, flags) = line.trim().split_once(' ').unwrap();
        let mut command = Command::new(binaries::tikv_server().unwrap().with_file_name(program));
        let output = command
            .current_dir(&dir)
            .args(flags.split(' '))
            .arg("--config-check")
            .output();
        assert_eq!(
            text(&output.unwrap()),
            "the configuration is fine\n",
            "{line}"
        );
    }
}

/// The last, optional step of `docs/start/coming-from-tikv.md`.
#[test]
fn embedded_members_replace_separate_ones_while_the_cluster_serves() {
    let mut site = Site::separate(3);
    let join = format!("--join {}", site.pd_list(0..3));

    for store in 3..6 {
        site.stop(store);
        site.start_serving(store, &join);
    }

    for pd in 0..3 {
        site.until_healthy();
        site.run(&format!("members remove pd{pd}"));
        site.exit(pd);
    }

    site.until_healthy();
    assert_eq!(site.members("answers"), [3, 4, 5]);
    site.assert_values("1");
}
