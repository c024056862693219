//! TLS end to end: the exact commands of docs/operate/security.md, unauthenticated clients at each
//! port, and certificate rotation under load.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use grpcio::{CallOption, ChannelBuilder, ChannelCredentialsBuilder, Environment, RpcStatusCode};
use kvproto::tikvpb::TikvClient;
use tempfile::TempDir;
use test_cluster::{PdServer, TikvServer, Trust, Wait, binaries, get, request};
use test_tools::requests;
use test_tools::tier::time_limit;
use tikv_client::{Config, RawClient, TransactionClient};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::clients;
use crate::failures::{eventually, text};
use crate::first_program::fragments::connect_with_tls;
use crate::pages::{block_with, blocks};

const PAGE: &str = include_str!("../../../../../docs/operate/security.md");
const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the only shell block that contains `words`.
fn block(words: &str) -> &'static str {
    block_with(PAGE, "sh", words)
}

/// A directory with the certificates that the page's commands create.
struct Site {
    dir: TempDir,
}

impl Site {
    /// Skips the test on a machine without the programs that these tests run.
    fn new() -> Option<Site> {
        if !test_tools::skip::has_programs(&["openssl", "curl"]) {
            return None;
        }

        let site = Site {
            dir: TempDir::with_prefix("tikv-tls-").unwrap(),
        };
        site.run(block("cert create-ca"));
        Some(site)
    }

    fn cert(&self, name: &str) -> PathBuf {
        self.dir.path().join("certs").join(name)
    }

    /// Runs a shell script in this directory.
    fn output(&self, script: &str) -> Output {
        let programs = binaries::tikv_server().unwrap();
        binaries::tikv_ctl().unwrap();
        let path = std::env::var("PATH").unwrap_or_default();
        let path = format!("{}:{path}", programs.parent().unwrap().display());
        Command::new("/bin/sh")
            .args(["-e", "-c", script])
            .current_dir(self.dir.path())
            .env("PATH", path)
            .output()
            .unwrap()
    }

    fn run(&self, script: &str) -> String {
        let output = self.output(script);
        assert!(output.status.success(), "{script}\n{}", text(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Returns the page's configuration with absolute paths.
    fn config(&self) -> String {
        let [config] = blocks(PAGE, "toml")[..] else {
            panic!("one configuration on the page");
        };
        let certs = format!("\"{}/", self.dir.path().join("certs").display());
        config.replace("\"certs/", &certs)
    }

    async fn start(&self) -> TikvServer {
        let builder = TikvServer::builder().config(&self.config());
        let server = builder.trust(self.anonymous()).start().await.unwrap();

        self.grant_role(&server.pd_endpoints()[0]);
        server
    }

    /// Runs the page's command that gives the certificate `client` its role.
    fn grant_role(&self, pd_address: &str) {
        self.run(&block("access grant").replace("127.0.0.1:2379", pd_address));
    }

    fn anonymous(&self) -> Trust {
        Trust::anonymous(&self.cert("ca.pem")).unwrap()
    }

    fn certified(&self) -> Trust {
        let (cert, key) = (self.cert("client.pem"), self.cert("client-key.pem"));
        Trust::certified(&self.cert("ca.pem"), &cert, &key).unwrap()
    }

    fn client(&self) -> Config {
        clients::config().with_security(
            self.cert("ca.pem"),
            self.cert("client.pem"),
            self.cert("client-key.pem"),
        )
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.cert(name)).unwrap()
    }
}

/// Replaces the default addresses in `block` with those of `server`.
fn with_addresses(block: &str, server: &TikvServer) -> String {
    let pd = &server.pd_endpoints()[0];
    let status = server.status_address().to_string();
    block
        .replace("127.0.0.1:2379", pd)
        .replace("127.0.0.1:20180", &status)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_documented_commands_work() {
    let Some(site) = Site::new() else {
        return;
    };
    let mode = fs::metadata(site.cert("node-key.pem")).unwrap();
    assert_eq!(mode.permissions().mode() & 0o077, 0);
    let mut server = site.start().await;
    for (words, expected) in [
        ("20180/config", "\"redact-info-log\""),
        ("/pd/api/v1/version", "version"),
        ("tikv-ctl --ca-path", "127.0.0.1"),
    ] {
        let script = with_addresses(block(words), &server);
        let said = tokio::task::block_in_place(|| site.run(&script));
        assert!(said.contains(expected), "{script}\n{said}");
    }

    let raw = RawClient::new_with_config(server.pd_endpoints(), site.client()).await;
    let raw = raw.unwrap();
    raw.put("raw".to_owned(), "1".to_owned()).await.unwrap();
    let value = raw.get("raw".to_owned()).await.unwrap();
    assert_eq!(value.as_deref(), Some(&b"1"[..]));
    let transactional =
        TransactionClient::new_with_config(server.pd_endpoints(), site.client()).await;
    let transactional = transactional.unwrap();
    clients::write(&transactional, &[("txn", "2")]).await;
    let value = clients::read(&transactional, "txn").await;
    assert_eq!(value.as_deref(), Some("2"));

    let certs = site.dir.path().join("certs");
    let program = connect_with_tls(&server.pd_endpoints()[0], &certs).await;
    let program = program.unwrap();
    assert_eq!(program.get("txn").await.unwrap(), Some(b"2".to_vec()));
    program.close().await;

    let anonymous = site.anonymous();
    let status = server.status_address();
    let before = anonymous.shown_by(status).await.unwrap();
    site.run(block("--renew"));
    assert_ne!(anonymous.shown_by(status).await.unwrap(), before);
    raw.put("raw".to_owned(), "3".to_owned()).await.unwrap();
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standalone_pd_uses_tls_too() {
    let Some(site) = Site::new() else {
        return;
    };
    let command = block("pd-server").replace("certs/", &format!("{}/", site.cert("").display()));
    let flags = command.split_whitespace().skip(1).map(str::to_owned);
    let often = "--gc-life-time 10s --gc-run-interval 10s".split_whitespace();
    let flags = flags.chain(often.map(str::to_owned));
    let mut pd = PdServer::start_with(flags.collect()).await.unwrap();
    let mut server = TikvServer::builder()
        .config(&site.config())
        .trust(site.anonymous())
        .pd_endpoints(format!("https://{}", pd.address()))
        .start()
        .await
        .unwrap();
    site.grant_role(&pd.address().to_string());

    let endpoints = vec![pd.address().to_string()];
    let raw = RawClient::new_with_config(endpoints, site.client()).await;
    raw.unwrap()
        .put("k".to_owned(), "v".to_owned())
        .await
        .unwrap();
    // PD also connects to the store's port, to scan for locks.
    let certified = site.certified();
    let mut wait = Wait::up_to(TIMEOUT);
    loop {
        let path = "/pd/api/v1/gc/safepoint";
        let response = certified.get(pd.address(), path).await.unwrap();
        let points: serde_json::Value = serde_json::from_str(&response.body).unwrap();
        if points["gc_safe_point"].as_u64().unwrap() > 0 {
            break;
        }
        wait.pause(response.body).await;
    }
    server.stop().await.unwrap();
    pd.stop().await.unwrap();
}

/// Returns the result of one raw get over a channel with these certificates.
fn raw_get(server: SocketAddr, files: Option<[Vec<u8>; 3]>) -> Result<(), RpcStatusCode> {
    // As in `Security::new`: otherwise gRPC's threads can crash at exit.
    openssl::init();

    let builder = ChannelBuilder::new(Arc::new(Environment::new(1)));
    let builder = match files {
        None => builder,
        Some([ca, cert, key]) => {
            let mut credentials = ChannelCredentialsBuilder::new().root_cert(ca);
            if !cert.is_empty() {
                credentials = credentials.cert(cert, key);
            }
            builder.set_credentials(credentials.build())
        }
    };
    let client = TikvClient::new(builder.connect(&server.to_string()));
    let request = requests::raw_get("k");
    match client.raw_get_opt(&request, CallOption::default().timeout(time_limit(TIMEOUT))) {
        Ok(_) => Ok(()),
        Err(grpcio::Error::RpcFailure(status) | grpcio::Error::RpcFinished(Some(status))) => {
            Err(status.code())
        }
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unauthenticated_clients_are_rejected_at_every_port() {
    let Some(site) = Site::new() else {
        return;
    };
    site.run(
        "printf 'subjectAltName=DNS:localhost,IP:127.0.0.1\n' > certs/names.cnf && \
         openssl req -newkey rsa:2048 -nodes -subj /CN=other -keyout certs/other-key.pem \
         -out certs/other.csr && \
         openssl x509 -req -in certs/other.csr -CA certs/ca.pem -CAkey certs/ca-key.pem \
         -CAcreateserial -days 365 -extfile certs/names.cnf -out certs/other.pem",
    );
    let mut server = site.start().await;

    let store = server.client_address();
    let ca = || site.read("ca.pem");
    let known = [ca(), site.read("client.pem"), site.read("client-key.pem")];
    let other = [ca(), site.read("other.pem"), site.read("other-key.pem")];
    tokio::task::block_in_place(|| {
        assert_eq!(raw_get(store, Some(known)), Ok(()));
        assert_eq!(raw_get(store, None), Err(RpcStatusCode::UNAVAILABLE));
        let silent = [ca(), Vec::new(), Vec::new()];
        assert_eq!(
            raw_get(store, Some(silent)),
            Err(RpcStatusCode::UNAVAILABLE)
        );
        assert_eq!(
            raw_get(store, Some(other)),
            Err(RpcStatusCode::UNAUTHENTICATED)
        );
    });

    // `tikv-client` connects to PD first.
    let plain = RawClient::new_with_config(server.pd_endpoints(), clients::config());
    assert!(plain.await.is_err());
    let other = clients::config().with_security(
        site.cert("ca.pem"),
        site.cert("other.pem"),
        site.cert("other-key.pem"),
    );
    let other = RawClient::new_with_config(server.pd_endpoints(), other);
    assert!(other.await.is_err());

    let status = server.status_address();
    assert!(
        get(status, "/status").await.is_err(),
        "plain HTTP is served"
    );
    for path in ["/status", "/metrics", "/ready"] {
        let response = site.anonymous().get(status, path).await.unwrap();
        assert_eq!(response.status, 200, "{path}");
    }
    let change = b"{\"slow-log-threshold\": \"7s\"}".as_slice();
    let level = b"{\"log_level\": \"warn\"}".as_slice();
    let closed = [
        ("GET", "/config", b"".as_slice()),
        ("PUT", "/config/reload", b""),
        ("POST", "/config?persist=false", change),
        ("PUT", "/log-level", level),
        ("POST", "/log-level", level),
        ("GET", "/engine_type", b""),
        ("GET", "/resource_groups", b""),
        ("GET", "/region/1", b""),
        ("GET", "/debug/pprof/cmdline", b""),
        ("GET", "/debug/pprof/symbol", b""),
        ("POST", "/debug/pprof/symbol", b"0x1"),
        ("GET", "/debug/pprof/profile?seconds=1", b""),
        ("GET", "/debug/pprof/heap_activate", b""),
        ("GET", "/debug/pprof/heap", b""),
        ("GET", "/debug/pprof/heap_list", b""),
        ("GET", "/debug/pprof/heap_deactivate", b""),
    ];
    let (anonymous, certified) = (site.anonymous(), site.certified());
    let before = certified.get(status, "/config").await.unwrap();
    assert_eq!(before.status, 200, "{}", before.body);
    for (method, path, body) in closed {
        let plain = request(status, method, path, &[], body).await;
        assert!(plain.is_err(), "{method} {path} is served in plain text");
        let unauthorized = anonymous.request(status, method, path, body).await.unwrap();
        assert_eq!(unauthorized.status, 403, "{method} {path}");
    }
    let after = certified.get(status, "/config").await.unwrap();
    assert_eq!(
        after.body, before.body,
        "an unauthorized client has changed something"
    );
    for (method, path, body) in closed {
        let known = certified.request(status, method, path, body).await.unwrap();
        assert_ne!(known.status, 403, "{method} {path}");
    }
    let after = certified.get(status, "/config").await.unwrap().body;
    assert!(after.contains("\"7s\""), "{after}");
    server.check_healthy().unwrap();
    server.stop().await.unwrap();
}

/// Creates `certs/old.pem` with an RSA key. Without `-extfile`, OpenSSL before 3.2 issues an X.509
/// version 1 certificate; later versions issue version 3, which must work too.
const VERSION_1_CLIENT: &str = "openssl genrsa -out certs/old-key.pem 2048
    openssl req -new -key certs/old-key.pem -subj /CN=client -out certs/old.csr
    openssl x509 -req -in certs/old.csr -CA certs/ca.pem -CAkey certs/ca-key.pem \
        -CAcreateserial -days 365 -out certs/old.pem";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn version_1_client_certificate_is_accepted_at_every_port() {
    let Some(site) = Site::new() else {
        return;
    };
    site.run(VERSION_1_CLIENT);
    site.run("mv certs/old.pem certs/client.pem; mv certs/old-key.pem certs/client-key.pem");
    let mut server = site.start().await;
    for version in ["--tls-max 1.2", "--tlsv1.3"] {
        for (words, expected) in [
            ("20180/config", "\"redact-info-log\""),
            ("/pd/api/v1/version", "version"),
        ] {
            let script = with_addresses(block(words), &server);
            let script = script.replace("curl ", &format!("curl {version} "));
            let output = tokio::task::block_in_place(|| site.run(&script));
            assert!(output.contains(expected), "{script}\n{output}");
        }
    }
    let script = with_addresses(block("tikv-ctl --ca-path"), &server);
    assert!(tokio::task::block_in_place(|| site.run(&script)).contains("127.0.0.1"));
    // `tikv-client` connects to PD and then to the store.
    let raw = RawClient::new_with_config(server.pd_endpoints(), site.client()).await;
    let raw = raw.unwrap();
    raw.put("k".to_owned(), "v".to_owned()).await.unwrap();
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn rotation_under_load_fails_no_request() {
    const ROUNDS: usize = 8;
    let Some(site) = Site::new().map(Arc::new) else {
        return;
    };
    let mut server = site.start().await;
    let endpoints = server.pd_endpoints();
    let done = Arc::new(AtomicBool::new(false));
    let (served, mut rounds) = mpsc::unbounded_channel();

    let mut load = JoinSet::new();
    for worker in 0..4 {
        let (site, endpoints) = (site.clone(), endpoints.clone());
        let (done, served) = (done.clone(), served.clone());
        let kept = RawClient::new_with_config(endpoints.clone(), site.client());
        let kept = kept.await.unwrap();
        load.spawn(async move {
            while !done.load(Ordering::Relaxed) {
                kept.put(format!("raw-{worker}"), "old".to_owned())
                    .await
                    .unwrap();
                // New handshakes on both ports, while other connections and streams stay open.
                let new = TransactionClient::new_with_config(endpoints.clone(), site.client());
                let new = new.await.unwrap();
                let key = format!("txn-{worker}");
                clients::write(&new, &[(&key, "new")]).await;
                assert_eq!(clients::read(&new, &key).await.as_deref(), Some("new"));
                served.send(()).unwrap();
            }
        });
    }
    // Each certificate serves each worker, give or take one.
    let mut serve = async || {
        for _ in 0..8 {
            tokio::select! {
                round = rounds.recv() => round.unwrap(),
                ended = load.join_next() => panic!("a worker ended: {ended:?}"),
            }
        }
    };

    let anonymous = site.anonymous();
    let rotate = block("--renew");
    for _ in 0..ROUNDS {
        let before = anonymous.shown_by(server.status_address()).await.unwrap();
        tokio::task::block_in_place(|| site.run(rotate));
        let after = anonymous.shown_by(server.status_address()).await.unwrap();
        assert_ne!(after, before);
        serve().await;
    }
    // An invalid certificate is logged as an error and does not affect clients.
    let good = site.read("node.pem");
    fs::write(site.cert("node.pem"), "nonsense").unwrap();
    serve().await;
    fs::write(site.cert("node.pem"), good).unwrap();

    done.store(true, Ordering::Relaxed);
    while let Some(ended) = load.join_next().await {
        ended.unwrap();
    }
    let log = server.log();
    let complaints: Vec<_> = log
        .lines()
        .filter(|line| line.contains("[ERROR]"))
        .collect();
    assert_eq!(complaints.len(), 1, "{complaints:?}");
    assert!(
        complaints[0].contains("the old ones stay in use"),
        "{complaints:?}"
    );
    server.terminate().unwrap();
    assert!(server.wait(time_limit(TIMEOUT)).await.unwrap().success());
}

#[tokio::test]
async fn invalid_certificates_fail_the_start_with_a_clear_error() {
    let Some(site) = Site::new() else {
        return;
    };
    let text = site.config().replace("node-key.pem", "client-key.pem");
    let config = site.dir.path().join("server.toml");
    fs::write(&config, text).unwrap();
    let data = site.dir.path().join("data");
    let said = start_error(&config, &data);
    assert!(said.contains("security: key-path"), "{said}");
    assert!(said.contains("not the key of the certificate"), "{said}");
    assert!(!data.exists());
    fs::write(&config, "[security]\nca-path = \"/ca.pem\"\n").unwrap();
    let said = start_error(&config, &data);
    assert!(said.contains("security.cert-path = \"\""), "{said}");
}

fn start_error(config: &Path, data: &Path) -> String {
    let output = Command::new(binaries::tikv_server().unwrap())
        .args(["--config", config.to_str().unwrap()])
        .args(["--data-dir", data.to_str().unwrap()])
        .args(["--addr", "127.0.0.1:0", "--status-addr", "127.0.0.1:0"])
        .args(["--pd-addr", "127.0.0.1:0"])
        .output()
        .unwrap();
    assert!(!output.status.success());
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[tokio::test]
async fn pd_follower_forwards_http_requests() {
    let Some(site) = Site::new() else {
        return;
    };
    let leader = site.start().await;
    let builder = TikvServer::builder().config(&site.config()).join(&leader);
    let follower = builder.trust(site.anonymous()).start().await.unwrap();
    let address = follower.pd_address();
    let client = site.certified();

    let path = "/pd/api/v1/config/replicate";
    let changed = client.request(address, "POST", path, br#"{"max-replicas": 5}"#);
    assert_eq!(changed.await.unwrap().status, 200);

    let shown = client.get(address, path).await.unwrap();
    let settings: serde_json::Value = serde_json::from_str(&shown.body).unwrap();
    assert_eq!(settings["max-replicas"], 5);
}

#[tokio::test]
async fn health_check_reports_a_certificate_until_it_is_renewed() {
    let Some(site) = Site::new() else {
        return;
    };
    let renewal = block("--renew");
    site.run(&renewal.replace("--renew", "--renew --lifetime 1d"));
    let builder = TikvServer::builder()
        .config(&site.config())
        .config("[raftstore]\npd-store-heartbeat-tick-interval = '200ms'");
    let server = builder.trust(site.anonymous()).start().await.unwrap();
    site.grant_role(&server.pd_endpoints()[0]);

    let status = with_addresses(block("tikv-ctl --ca-path"), &server).replace(" store", " status");
    let is_reported = || text(&site.output(&status)).contains("expires within 24 h");
    eventually("a report", is_reported).await;

    site.run(renewal);
    eventually("no report", || !is_reported()).await;
}
