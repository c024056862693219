//! Start, stop and restart, with an embedded or a standalone PD.

use std::net::TcpStream;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use grpcio::CallOption;
use kvproto::healthpb::{HealthCheckRequest, HealthCheckResponse_ServingStatus, HealthClient};
use test_cluster::{PdServer, Process, TikvServer, binaries, free_address, get, retry};
use test_tools::tier::time_limit;
use tokio::task::JoinSet;

use crate::clients::{self, read, timestamp, write};
use crate::data_directory::start_error;
use crate::failures;
use crate::servers::{get_json, start_store};
use crate::wire::channel;

/// A server must stop within seconds: 5 s for requests in flight, plus a margin for a busy machine.
const STOP: Duration = Duration::from_secs(10);

#[tokio::test]
async fn a_restart_keeps_the_data() {
    let mut server = TikvServer::start().await.unwrap();
    for round in 0..3 {
        let raw = clients::raw(&server).await;
        let client = clients::transactional(&server).await;
        for earlier in 0..round {
            let key = format!("raw {earlier}");
            assert_eq!(raw.get(key.clone()).await.unwrap(), Some(key.into_bytes()));
            assert_eq!(
                read(&client, &format!("txn {earlier}")).await.as_deref(),
                Some("value")
            );
        }
        raw.put(format!("raw {round}"), format!("raw {round}"))
            .await
            .unwrap();
        write(&client, &[(&format!("txn {round}"), "value")]).await;
        let before = timestamp(&client).await;
        drop((raw, client));
        if round % 2 == 0 {
            server.stop().await.unwrap()
        } else {
            server.kill().unwrap()
        }
        server.restart().await.unwrap();
        let after = timestamp(&clients::transactional(&server).await).await;
        assert!(after > before, "timestamp {after} after {before}");
    }
    server.stop().await.unwrap();
}

#[tokio::test]
async fn clients_survive_a_restart() {
    let (mut server, raw) = clients::start_raw().await;
    let client = clients::transactional(&server).await;
    raw.put("raw".to_owned(), "1".to_owned()).await.unwrap();
    write(&client, &[("txn", "1")]).await;
    server.kill().unwrap();
    server.restart().await.unwrap();
    assert_eq!(
        raw.get("raw".to_owned()).await.unwrap(),
        Some(b"1".to_vec())
    );
    // The client opens its stream of timestamps again only when the old one is a second old.
    retry(Duration::from_secs(20), || client.current_timestamp()).await;
    assert_eq!(read(&client, "txn").await.as_deref(), Some("1"));
    server.stop().await.unwrap();
}

#[tokio::test]
async fn pd_can_run_as_a_separate_process() {
    let mut pd = PdServer::start().await.unwrap();
    let mut server = start_store(&pd, "").await;
    let client = clients::transactional(&server).await;
    let raw = clients::raw(&server).await;
    write(&client, &[("k", "1")]).await;
    raw.put("raw".to_owned(), "1".to_owned()).await.unwrap();
    let before = timestamp(&client).await;

    // Restart the store.
    server.stop().await.unwrap();
    server.restart().await.unwrap();
    let client = clients::transactional(&server).await;
    assert_eq!(read(&client, "k").await.as_deref(), Some("1"));

    // Kill and restart PD; the store reconnects on its own.
    pd.kill().unwrap();
    assert_eq!(
        raw.get("raw".to_owned()).await.unwrap(),
        Some(b"1".to_vec())
    );
    pd.restart().await.unwrap();
    let client = clients::transactional(&server).await;
    assert!(timestamp(&client).await > before);
    write(&client, &[("k", "2")]).await;
    assert_eq!(read(&client, "k").await.as_deref(), Some("2"));
    server.check_healthy().unwrap_or_else(|error| {
        // Losing PD causes a warning, not an exit.
        assert!(!error.to_string().contains("ended"), "{error}");
    });
    server.terminate().unwrap();
    assert!(server.wait(time_limit(STOP)).await.unwrap().success());
    pd.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sigterm_stops_it_under_load_and_with_open_connections() {
    let mut server = TikvServer::start().await.unwrap();
    let _idle = [server.client_address(), server.status_address()].map(TcpStream::connect);
    let client = clients::transactional(&server).await;
    let raw = clients::raw(&server).await;
    let acknowledged = Arc::new(AtomicU64::new(0));
    let mut load = JoinSet::new();
    for task in 0..4 {
        let (raw, client) = (raw.clone(), clients::transactional(&server).await);
        let acknowledged = acknowledged.clone();
        load.spawn(async move {
            for n in 0.. {
                if raw.put(format!("k{task}"), format!("{n}")).await.is_err() {
                    break;
                }
                acknowledged.fetch_add(1, Ordering::Relaxed);
                if client.current_timestamp().await.is_err() {
                    break;
                }
            }
        });
    }
    timestamp(&client).await;
    let mut ticks = tokio::time::interval(Duration::from_millis(5));
    while acknowledged.load(Ordering::Relaxed) < 50 {
        ticks.tick().await;
    }
    server.terminate().unwrap();
    let status = server.wait(time_limit(STOP)).await.unwrap();
    assert!(status.success(), "{status}: {}", server.log_tail());
    load.abort_all();
}

#[tokio::test]
async fn a_stop_right_after_the_start_is_orderly() {
    let mut server = TikvServer::start().await.unwrap();
    for _ in 0..5 {
        server.stop().await.unwrap();
        server.restart().await.unwrap();
    }
    server.stop().await.unwrap();
}

#[tokio::test]
async fn a_server_that_waits_for_pd_can_be_stopped() {
    let home = tempfile::tempdir().unwrap();
    let silent = tokio::net::TcpListener::bind(free_address()).await.unwrap();
    let arguments = [
        format!("--data-dir={}", home.path().join("data").display()),
        format!("--addr={}", free_address()),
        format!("--status-addr={}", free_address()),
        format!("--pd-endpoints={}", silent.local_addr().unwrap()),
    ];
    let (program, log) = (binaries::tikv_server().unwrap(), home.path().join("log"));
    let mut server = Process::spawn("a server", &program, &arguments, &log).unwrap();
    let _connection = tokio::time::timeout(time_limit(STOP), silent.accept())
        .await
        .unwrap();
    server.terminate().unwrap();
    assert!(server.wait(time_limit(STOP)).await.unwrap().success());
    assert!(server.log().contains("before it was ready"));
}

#[tokio::test]
async fn a_data_directory_has_one_server() {
    let mut server = TikvServer::start().await.unwrap();
    // Only the data directory is shared.
    let said = start_error(&server.data_dir());
    let directory = server.data_dir().display().to_string();
    assert!(
        said.contains(&directory) && said.contains("in use"),
        "{said}"
    );
    server.stop().await.unwrap();
}

#[tokio::test]
async fn status_and_health_are_served() {
    let (mut server, raw) = clients::start_raw().await;
    raw.put("k".to_owned(), "v".to_owned()).await.unwrap();
    let status = server.status_address();
    for path in ["/status", "/ready"] {
        assert_eq!(get(status, path).await.unwrap().status, 200, "{path}");
    }
    let metrics = get(status, "/metrics").await.unwrap();
    assert!(
        metrics.body.contains("tikv_grpc_msg_duration_seconds"),
        "{}",
        metrics.body
    );
    assert!(metrics.body.contains("raw_put"), "{}", metrics.body);
    let config = get_json(status, "/config").await;
    assert_eq!(config["storage"]["api-version"], 1, "{config}");
    assert_eq!(get(status, "/no-such-page").await.unwrap().status, 404);

    let channel = channel(&server.client_address().to_string());
    let options = CallOption::default().timeout(time_limit(Duration::from_secs(10)));
    let response = HealthClient::new(channel)
        .check_async_opt(&HealthCheckRequest::default(), options)
        .unwrap()
        .await
        .unwrap();
    assert_eq!(
        response.get_status(),
        HealthCheckResponse_ServingStatus::SERVING
    );
    server.stop().await.unwrap();
}

#[test]
fn a_wrong_configuration_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("config.toml");
    let check = |text: &str| {
        std::fs::write(&config, text).unwrap();
        let output = Command::new(binaries::tikv_server().unwrap())
            .arg("--config")
            .arg(&config)
            .arg("--config-check")
            .output()
            .unwrap();
        (output.status.success(), failures::text(&output))
    };
    let (accepted, said) = check("[storage]\napi-version = 7\n");
    assert!(
        !accepted && said.contains("storage.api-version") && said.contains('7'),
        "{said}"
    );
    let (accepted, said) = check("[storage]\ndata-dri = \"x\"\n");
    assert!(
        !accepted && said.contains("data-dri") && said.contains("data-dir"),
        "{said}"
    );
    let (accepted, said) = check("[storage\n");
    assert!(!accepted && !said.contains("panicked"), "{said}");
}
