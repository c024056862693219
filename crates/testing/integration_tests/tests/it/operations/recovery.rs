//! Runs the runbooks of `docs/operate/recovery.md`.

use super::site::Site;

const PAGE: &str = include_str!("../../../../../../docs/operate/recovery.md");

fn commands(chapter: &str) -> Vec<&'static str> {
    let (_, rest) = PAGE.split_once(&format!("## {chapter}\n")).unwrap();
    rest.split("```").nth(1).unwrap().lines().skip(1).collect()
}

/// Runs the `tikv-ctl` commands of a chapter, and returns their output.
fn follow(site: &Site, chapter: &str) -> String {
    let stores = site
        .machines
        .iter()
        .filter(|it| !it.is_pd)
        .map(|it| it.status.as_str());
    let stores = stores.collect::<Vec<_>>().join(",");
    let run = |line: &str| {
        let words = line
            .strip_prefix("tikv-ctl ")
            .unwrap()
            .replace("STATUS_ADDRESSES", &stores);
        let (code, output) = site.ctl_with_input(&words, "yes\nyes\n");
        assert!(
            code == 0 || (words == "status" && code == 4),
            "{line}: {output}"
        );
        output
    };
    commands(chapter).into_iter().map(run).collect()
}

/// Takes the last step after the loss of all PD data.
fn resume_scheduling(site: &Site) {
    site.until_status("scheduling is halted");
    site.run("recover --resume-scheduling");
}

/// Returns a new timestamp, and the highest region id.
fn marks(site: &Site) -> (u64, u64) {
    let regions = site.get("/regions");
    let ids = regions["regions"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| it["id"].as_u64().unwrap());
    (site.timestamp(), ids.max().unwrap())
}

/// Asserts that the data is there, and that a new timestamp and a new id are above `before`.
fn assert_recovered(site: &Site, before: (u64, u64)) {
    site.assert_values("1");
    site.write("2");
    site.split_raw("k00", "k");
    let after = marks(site);
    assert!(
        after.0 > before.0 && after.1 > before.1,
        "{before:?} {after:?}"
    );
}

#[test]
fn most_servers_are_lost() {
    let mut site = Site::joined(3);
    site.split();
    site.until_healthy();
    site.fails("recover --yes", "nothing to recover");
    let before = marks(&site);
    (0..3).for_each(|it| site.kill(it));
    site.restart(2);
    site.until_logged(2, "waiting for other PD members");
    site.fails("recover", "has changed nothing");
    let output = follow(&site, "Most servers are lost");
    assert!(
        output.contains("only PD member") && output.contains("Acknowledged writes"),
        "{output}"
    );
    assert_recovered(&site, before);

    let join = format!("--join {}", site.machines[2].pd);
    site.assert_rejected(1, &join, "tombstone");
    for lost in 0..2 {
        site.wipe(lost);
        site.start(lost, &join);
    }
    site.until_healthy();
    site.kill(2);
    site.assert_values("2");
}

#[test]
fn most_stores_are_lost() {
    let mut site = Site::separate(1);
    site.split();
    site.until_healthy();
    let before = marks(&site);
    (1..3).for_each(|it| site.wipe(it));
    site.until_status("no quorum");
    follow(&site, "Most stores are lost");
    assert_recovered(&site, before);
    (1..3).for_each(|it| site.restart(it));
    site.until_healthy();
}

#[test]
fn most_pd_members_are_lost() {
    let mut site = Site::separate(3);
    let (before, flags) = (marks(&site), site.machines[2].flags.clone());
    let forced = commands("Most PD members are lost")[0].replace("pd-server FLAGS", &flags);
    site.stop(2);
    site.assert_rejected(2, &forced, "a quorum of the PD members is running");
    (0..2).for_each(|it| site.wipe(it));
    site.start(2, &forced);
    assert_recovered(&site, before);
    (0..2).for_each(|it| site.start(it, &format!("--join http://{}", site.machines[2].pd)));
    site.until_members(&[0, 1, 2]);
    site.until_healthy();
    // The flag is still on the command line.
    site.stop(2);
    site.restart(2);
    site.until_healthy();
    assert_eq!(site.members("answers"), [0, 1, 2]);
}

#[test]
fn all_data_of_a_separate_pd_is_lost() {
    let mut site = Site::separate(1);
    site.split();
    let before = marks(&site);
    site.wipe(0);
    site.restart(0);
    site.kill(1);
    site.restart(1);
    site.until_logged(1, "tikv-ctl recover");
    assert!(site.ctl("recover --yes").1.contains("--stores"));
    follow(&site, "All PD data is lost");
    resume_scheduling(&site);
    assert_recovered(&site, before);
    site.until_healthy();
}

#[test]
fn all_data_of_the_embedded_pd_is_lost() {
    let mut site = Site::joined(3);
    let before = marks(&site);
    (0..3).for_each(|it| site.kill(it));
    // The first two servers were killed before they had saved the address of the third.
    for machine in &site.machines[..2] {
        std::fs::remove_file(machine.dir.join("cluster.json")).unwrap();
    }
    for number in 0..3 {
        for part in ["pd", "pd-member"] {
            std::fs::remove_dir_all(site.machines[number].dir.join(part)).unwrap();
        }
        site.restart(number);
    }
    (0..3).for_each(|it| site.until_logged(it, "tikv-ctl recover"));
    follow(&site, "All PD data is lost");
    resume_scheduling(&site);
    assert_recovered(&site, before);
    site.until_healthy();
    assert_eq!(site.members("answers"), [0, 1, 2]);
}

/// The separate PD is lost, with all its data.
#[test]
fn stores_move_from_a_separate_pd_to_embedded_members() {
    let mut site = Site::separate(1);
    let before = marks(&site);
    (0..=3).rev().for_each(|number| site.stop(number));

    let join = format!("--join {}", site.machines[1].pd);
    site.start(1, "");
    site.start(2, &join);
    site.start(3, &join);
    (1..=3).for_each(|number| site.until_logged(number, "tikv-ctl recover"));

    follow(&site, "All PD data is lost");
    resume_scheduling(&site);
    assert_recovered(&site, before);
    site.until_healthy();
    assert_eq!(site.members("answers"), [1, 2, 3]);
}
