//! Servers that know each other by name lose their PD leader while DNS is down.

use std::fs;

use test_cluster::free_address;

use super::preload::{DNS_OUTAGE, Library};
use super::site::Site;

fn by_name(address: &str) -> String {
    address.replace("127.0.0.1", "localhost")
}

#[test]
fn writes_continue_under_a_new_pd_leader() {
    let servers = [0, 1, 2];
    let [leader, survivors @ ..] = servers;
    let api_addresses = servers.map(|_| free_address().to_string());

    let library = Library::compile(DNS_OUTAGE);
    let mut site = Site::new(0, servers.len());
    let outage_flag = site.machines[leader].dir.with_file_name("dns-outage");
    let join = format!("--join {}", by_name(&site.machines[leader].pd));

    for number in servers {
        let machine = &mut site.machines[number];
        machine.environment = vec![
            library.variable(),
            ("DNS_OUTAGE_FLAG", outage_flag.display().to_string()),
        ];

        let mut flags = vec![
            format!("--api-addr {}", api_addresses[number]),
            format!("--advertise-addr {}", by_name(&machine.addr)),
            format!("--advertise-pd-addr {}", by_name(&machine.pd)),
            format!("--advertise-pd-peer-addr {}", by_name(&machine.peer)),
        ];
        if number != leader {
            flags.push(join.clone());
        }

        site.start_serving(number, &flags.join(" "));
    }
    site.until_healthy();

    let leader_url = format!("http://{}", by_name(&site.machines[leader].pd));
    assert_eq!(site.get("/leader")["client_urls"][0], leader_url);

    fs::write(outage_flag, "").unwrap();
    site.kill(leader);

    for number in survivors {
        site.until("a write through a survivor", || {
            let (code, _) = site.http(&api_addresses[number], "PUT /v1/kv/account", "7");
            code == 200
        });
    }
}
