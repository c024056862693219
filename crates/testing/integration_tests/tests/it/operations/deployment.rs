//! Servers in a managed environment: proxy variables, and a read-only configuration file.

use test_cluster::free_address;

use super::site::{Site, ctl_command, output_of};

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
    site.start_serving(0, "");

    for subcommand in ["store", "members"] {
        let mut ctl = ctl_command(&site.machines[0].pd, subcommand);
        output_of(ctl.envs(environment.clone()));
    }
}

#[test]
fn config_change_can_leave_the_file_alone() {
    let site = Site::with_first_of(1);

    site.run("config set --no-persist log.level=error");

    assert!(site.run("config show log.level").contains("error"));
    let file = site.machines[0].dir.with_extension("toml");
    assert_eq!(std::fs::read_to_string(file).unwrap(), "");
}
