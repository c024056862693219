//! Servers in a managed environment: proxy variables, and a read-only configuration file.

use std::process::Command;

use test_cluster::{binaries, free_address};

use super::site::Site;
use crate::failures::text;

#[test]
fn cluster_traffic_ignores_proxy_variables() {
    let dead_proxy = format!("http://{}", free_address());
    let environment = vec![
        ("http_proxy", dead_proxy.clone()),
        ("https_proxy", dead_proxy),
        ("no_proxy", String::new()),
        ("NO_PROXY", String::new()),
    ];
    let mut site = Site::new(0, 1);
    site.machines[0].environment = environment.clone();
    site.start(0, "");
    site.until_serving(0);

    for subcommand in ["store", "members"] {
        let mut ctl = Command::new(binaries::tikv_ctl().unwrap());
        ctl.args(["--pd", &site.machines[0].pd, subcommand]);
        let output = ctl.envs(environment.clone()).output().unwrap();
        assert!(output.status.success(), "{}", text(&output));
    }
}

#[test]
fn config_change_can_leave_the_file_alone() {
    let mut site = Site::new(0, 1);
    site.start(0, "");
    site.until_serving(0);

    site.run("config set --no-persist log.level=error");

    assert!(site.run("config show log.level").contains("error"));
    let file = site.machines[0].dir.with_extension("toml");
    assert_eq!(std::fs::read_to_string(file).unwrap(), "");
}
