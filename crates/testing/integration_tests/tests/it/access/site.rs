//! Servers with TLS, and a certificate for each name that a test uses.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use grpcio::{
    CallOption, Channel, ChannelBuilder, ChannelCredentialsBuilder, Environment, MetadataBuilder,
    MethodType, RpcStatusCode,
};
use serde_json::Value;
use tempfile::TempDir;
use test_cluster::{ServerBuilder, TikvServer, Trust, binaries};
use test_support::bytes_rpc;
use test_tools::tier::time_limit;

use crate::clients;
use crate::failures::eventually;
use crate::operations::site::{ctl_command, output_of};

/// The admin of every site.
pub(super) const ROOT: &str = "root";
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

const REFERENCE: &str = include_str!("../../../../../../docs/reference/roles.md");

/// Returns the cells of the table under a heading of `roles.md`, which the servers' tables
/// generate.
pub(super) fn reference_table(heading: &str) -> Vec<Vec<&'static str>> {
    let (_, rest) = REFERENCE.split_once(&format!("## {heading}\n")).unwrap();
    let lines = rest.lines().take_while(|line| !line.starts_with("## "));

    let cells = |row: &'static str| {
        let cells = row.trim_matches('|').split('|');
        cells.map(|cell| cell.trim().trim_matches('`')).collect()
    };
    lines
        .filter(|line| line.starts_with("| `"))
        .map(cells)
        .collect()
}

pub(super) struct Site {
    pub(super) servers: Vec<TikvServer>,
    pub(super) dir: TempDir,
    env: Arc<Environment>,
}

impl Site {
    /// Creates the CA and the certificate of the nodes, but starts no server.
    pub(super) fn new() -> Site {
        let site = Site {
            servers: Vec::new(),
            dir: TempDir::with_prefix("tikv-access-").unwrap(),
            env: Arc::new(Environment::new(1)),
        };

        site.run_cert("create-ca");
        site.run_cert("create-node 127.0.0.1 localhost");
        site
    }

    /// Starts servers with more of a configuration file, in the mode `off`.
    pub(super) async fn start(count: usize, config: &str) -> Site {
        let mut site = Site::new();
        for _ in 0..count {
            site.add(site.server("node", config)).await;
        }

        if count == 3 {
            site.until_replicated().await;
        }
        site
    }

    /// Starts servers that enforce the grants.
    pub(super) async fn enforcing(count: usize, grants: &[&str]) -> Site {
        let site = Site::start(count, "").await;
        site.enforce(grants);
        site
    }

    /// Starts a server. After the first one, it sets the mode `off`, with [`ROOT`] as the admin.
    pub(super) async fn add(&mut self, server: ServerBuilder) {
        self.servers.push(server.start().await.unwrap());

        if self.servers.len() == 1 {
            self.run("node", "access mode off");
            self.run("node", "access grant root admin");
            self.run("node", "access revoke admin");
        }
    }

    /// Waits until each region has three voters.
    pub(super) async fn until_replicated(&self) {
        let is_whole = |region: &Value| {
            region["peers"].as_array().is_some_and(|peers| {
                peers.iter().filter(|peer| peer["role"] == "voter").count() == 3
            })
        };

        let is_replicated = || {
            let printed = self.ctl(ROOT, "--json regions").stdout;
            let regions: Vec<Value> = serde_json::from_slice(&printed).unwrap_or_default();

            !regions.is_empty() && regions.iter().all(is_whole)
        };
        eventually("three replicas of each region", is_replicated).await;
    }

    /// Returns the section `[security]` with the certificate `name`.
    pub(super) fn security(&self, name: &str) -> String {
        let [ca, cert, key] = self.files(name);
        format!("[security]\nca-path = {ca:?}\ncert-path = {cert:?}\nkey-path = {key:?}")
    }

    /// Describes a server with the certificate `name`. `config` continues its `[security]`.
    pub(super) fn server(&self, name: &str, config: &str) -> ServerBuilder {
        let builder = TikvServer::builder().config(&self.security(name));
        let builder = builder.config(config).trust(self.anonymous());
        match self.servers.first() {
            Some(first) => builder.join(first),
            None => builder,
        }
    }

    /// Makes the grants, such as `app write --prefix a/`, and enforces them.
    pub(super) fn enforce(&self, grants: &[&str]) {
        for grant in grants {
            self.run(ROOT, &format!("access grant {grant}"));
        }
        self.run(ROOT, "access mode enforce");
    }

    pub(super) fn run_cert(&self, words: &str) {
        let mut command = Command::new(binaries::tikv_ctl().unwrap());
        command.arg("cert").args(words.split(' '));
        output_of(command.current_dir(&self.dir));
    }

    /// Returns the CA, the certificate of `name` and its key. It creates a missing certificate.
    pub(super) fn files(&self, name: &str) -> [PathBuf; 3] {
        let names = [
            "ca.pem".to_owned(),
            format!("{name}.pem"),
            format!("{name}-key.pem"),
        ];
        let files = names.map(|file| self.dir.path().join("certs").join(file));

        if !files.iter().all(|file| file.exists()) {
            self.run_cert(&format!("create-client {name}"));
        }
        files
    }

    pub(super) fn pd_endpoints(&self) -> Vec<String> {
        self.servers
            .iter()
            .flat_map(TikvServer::pd_endpoints)
            .collect()
    }

    pub(super) fn pd_address(&self, server: usize) -> SocketAddr {
        self.pd_endpoints()[server].parse().unwrap()
    }

    /// Runs `tikv-ctl` with the certificate of `name`.
    pub(super) fn ctl(&self, name: &str, words: &str) -> Output {
        let [ca, cert, key] = self.files(name);

        let mut command = ctl_command(&self.pd_endpoints().join(","), "--timeout 30s");
        command
            .arg("--ca-path")
            .arg(ca)
            .arg("--cert-path")
            .arg(cert)
            .arg("--key-path")
            .arg(key);
        command
            .args(words.split(' '))
            .current_dir(self.dir.path())
            .output()
            .unwrap()
    }

    /// Returns the output of a command that must succeed.
    pub(super) fn run(&self, name: &str, words: &str) -> String {
        let output = self.ctl(name, words);
        assert!(output.status.success(), "{name}: {words}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Asserts that a command fails, and says `reason`.
    pub(super) fn fails(&self, name: &str, words: &str, reason: &str) {
        let output = self.ctl(name, words);

        let said = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && said.contains(reason),
            "{name}: {words}: {output:?}"
        );
    }

    pub(super) fn trust(&self, name: &str) -> Trust {
        let [ca, cert, key] = self.files(name);
        Trust::certified(&ca, &cert, &key).unwrap()
    }

    /// Trusts the CA, and has no certificate.
    pub(super) fn anonymous(&self) -> Trust {
        let [ca, ..] = self.files("node");
        Trust::anonymous(&ca).unwrap()
    }

    pub(super) fn channel(&self, name: &str, address: SocketAddr) -> Channel {
        // As in `Security::new`: otherwise gRPC's threads can crash at exit.
        openssl::init();

        let [ca, cert, key] = self.files(name).map(|path| fs::read(path).unwrap());
        let credentials = ChannelCredentialsBuilder::new()
            .root_cert(ca)
            .cert(cert, key)
            .build();

        let builder = ChannelBuilder::new(self.env.clone()).enable_http_proxy(false);
        builder
            .set_credentials(credentials)
            .connect(&address.to_string())
    }

    /// Returns the settings of `tikv-client`.
    pub(super) fn published_config(&self, name: &str) -> tikv_client::Config {
        let [ca, cert, key] = self.files(name);
        clients::config().with_security(ca, cert, key)
    }

    pub(super) fn client_config(&self, name: &str) -> client::Config {
        let [ca, cert, key] = self.files(name);
        client::Config::new(&self.pd_endpoints().join(","))
            .tls(ca, cert, key)
            .timeout(time_limit(TIMEOUT))
    }

    pub(super) async fn client(&self, name: &str) -> client::Client {
        client::Client::connect_with(self.client_config(name))
            .await
            .unwrap()
    }
}

/// One way to a server.
pub(super) struct Route {
    pub(super) channel: Channel,
    /// The store to which the server must forward the call.
    pub(super) forward_to: Option<SocketAddr>,
}

/// How a server has responded to a call.
#[derive(Debug)]
pub(super) enum Outcome {
    /// The access policy has rejected it, with this text.
    Rejected(String),
    Unimplemented,
    /// Anything else, including other errors and no response at all.
    Admitted(#[expect(dead_code, reason = "a failed assertion prints it")] String),
}

impl Route {
    /// Sends one message, and judges the first response. Each call claims to be forwarded for the
    /// admin, which no server may believe.
    pub(super) async fn send(&self, path: &str, message: Vec<u8>, timeout: Duration) -> Outcome {
        let mut headers = MetadataBuilder::new();
        headers
            .add_str("tikv-forwarded-for", &format!(",{},", hex::encode(ROOT)))
            .unwrap();
        if let Some(address) = self.forward_to {
            headers
                .add_str("tikv-forwarded-host", &address.to_string())
                .unwrap();
        }
        let options = CallOption::default().headers(headers.build());
        let options = options.timeout(timeout).wait_for_ready(true);

        // This sends the message and the end of the requests together, as a unary client does.
        // Otherwise the server may reset the stream in between.
        let method = bytes_rpc::method(MethodType::ServerStreaming, path);
        let client = grpcio::Client::new(self.channel.clone());
        let mut responses = client.server_streaming(&method, &message, options).unwrap();

        let text = match responses.next().await {
            Some(Ok(bytes)) => String::from_utf8_lossy(&bytes).into_owned(),
            Some(Err(grpcio::Error::RpcFailure(status))) => match status.code() {
                RpcStatusCode::UNIMPLEMENTED => return Outcome::Unimplemented,
                RpcStatusCode::PERMISSION_DENIED => status.message().to_owned(),
                _ => return Outcome::Admitted(status.to_string()),
            },
            other => return Outcome::Admitted(format!("{other:?}")),
        };

        match text.contains("permission denied") {
            true => Outcome::Rejected(text),
            false => Outcome::Admitted(text),
        }
    }
}
