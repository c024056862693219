//! Servers on loopback, with failures at moments that only a fail point can hit.

use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use data_files::DataFiles;
use engine_mem::MemEngine;
use fail::FailScenario;
use grpcio::Environment;
use parking_lot::Mutex;
use pd::PdConfig;
use pd_group::{Options, Server};
use runtime::Runtime;

const TIMEOUT: Duration = Duration::from_secs(60);
const ANY_PORT: &str = "http://127.0.0.1:0";

fn options(name: &str, directory: &Path, join: &[String]) -> Options<MemEngine> {
    let config = PdConfig {
        name: name.to_owned(),
        client_urls: vec![ANY_PORT.to_owned()],
        ..PdConfig::default()
    };
    let folder = directory.join(name);

    Options {
        listen_peer_urls: vec![ANY_PORT.to_owned()],
        join: join.to_vec(),
        ..Options::new(config, MemEngine::new(), folder, DataFiles::plain())
    }
}

/// A new member waits for the leader to confirm its registration. If it wins an election
/// meanwhile, only it can confirm that, so it must serve.
#[test]
fn member_that_is_elected_before_its_join_is_confirmed_serves() {
    let _scenario = FailScenario::setup();
    let directory = tempfile::tempdir().unwrap();
    let runtime = Runtime::system("pd", 1).unwrap();

    let (promoted, promotions) = mpsc::channel();
    let promoted = Mutex::new(promoted);
    let report_promotion = move || promoted.lock().send(()).unwrap();
    fail::cfg_callback("pd_group_member_promoted", report_promotion).unwrap();
    fail::cfg("pd_group_registration_response_lost", "return").unwrap();

    let founder = Server::start(options("a", directory.path(), &[]), &runtime).unwrap();

    let (started, starts) = mpsc::channel();
    for name in ["b", "c"] {
        let options = options(name, directory.path(), founder.client_urls());
        let started = started.clone();
        let member_runtime = runtime.clone();
        let env = Arc::new(Environment::new(1));

        let start = async move { started.send(Server::open(options, &member_runtime, env).await) };
        drop(runtime.spawner.spawn(start));
    }

    for _ in 0..2 {
        promotions.recv_timeout(TIMEOUT).unwrap();
    }
    let cluster_id = founder.cluster_id();
    drop(founder);

    let new_leader = starts.recv_timeout(TIMEOUT).unwrap().unwrap();
    assert_eq!(new_leader.cluster_id(), cluster_id);

    // The new leader confirms the other member.
    fail::remove("pd_group_registration_response_lost");
    let follower = starts.recv_timeout(TIMEOUT).unwrap().unwrap();
    assert_eq!(follower.cluster_id(), cluster_id);
}
