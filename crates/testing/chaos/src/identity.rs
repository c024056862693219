//! How a client presents itself to the servers: with a certificate, or without TLS.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use grpcio::{ChannelBuilder, ChannelCredentialsBuilder};
use test_cluster::{Response, Trust, binaries};

#[derive(Clone)]
struct Certificate {
    ca: PathBuf,
    cert: PathBuf,
    key: PathBuf,
    trust: Trust,
}

/// The default is for a cluster without TLS.
#[derive(Clone, Default)]
pub(crate) struct Identity(Option<Certificate>);

impl Identity {
    /// Takes the files that `tikv-ctl cert` has written for `name`.
    pub(crate) fn load(directory: &Path, name: &str) -> anyhow::Result<Identity> {
        let ca = directory.join("ca.pem");
        let cert = directory.join(format!("{name}.pem"));
        let key = directory.join(format!("{name}-key.pem"));
        let trust = Trust::certified(&ca, &cert, &key)?;

        Ok(Identity(Some(Certificate {
            ca,
            cert,
            key,
            trust,
        })))
    }

    pub(crate) fn trust(&self) -> Option<&Trust> {
        self.0.as_ref().map(|certificate| &certificate.trust)
    }

    /// Returns each file, with its name as a flag and as a key of `[security]`.
    pub(crate) fn files(&self) -> Vec<(&str, &Path)> {
        match &self.0 {
            Some(Certificate { ca, cert, key, .. }) => {
                vec![("ca-path", ca), ("cert-path", cert), ("key-path", key)]
            }
            None => Vec::new(),
        }
    }

    /// Returns `tikv-ctl` without a subcommand.
    pub(crate) fn ctl(&self, pd_endpoints: &str) -> anyhow::Result<Command> {
        let mut command = Command::new(binaries::tikv_ctl()?);
        command.args(["--pd", pd_endpoints]);

        for (flag, path) in self.files() {
            command.arg(format!("--{flag}")).arg(path);
        }
        Ok(command)
    }

    pub(crate) fn client_config(&self, pd_endpoints: &str) -> client::Config {
        let config = client::Config::new(pd_endpoints);

        match &self.0 {
            Some(Certificate { ca, cert, key, .. }) => config.tls(ca, cert, key),
            None => config,
        }
    }

    pub(crate) fn secure(&self, channel: ChannelBuilder) -> ChannelBuilder {
        let Some(Certificate { ca, cert, key, .. }) = &self.0 else {
            return channel;
        };

        let read = |path| fs::read(path).expect("`load` has read it");
        let credentials = ChannelCredentialsBuilder::new()
            .root_cert(read(ca))
            .cert(read(cert), read(key));
        channel.set_credentials(credentials.build())
    }

    /// Sends one HTTP request.
    pub(crate) async fn request(
        &self,
        address: SocketAddr,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> anyhow::Result<Response> {
        match self.trust() {
            Some(trust) => {
                trust
                    .request_with_headers(address, method, path, headers, body)
                    .await
            }
            None => test_cluster::request(address, method, path, headers, body).await,
        }
    }

    pub(crate) async fn get(&self, address: SocketAddr, path: &str) -> anyhow::Result<Response> {
        self.request(address, "GET", path, &[], b"").await
    }
}
