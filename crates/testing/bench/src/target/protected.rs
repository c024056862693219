//! One server with TLS, roles or encryption at rest, and a client of it.

use std::path::{Path, PathBuf};
use std::process::Command;

use client::Client;
use tempfile::TempDir;
use test_cluster::{ServerBuilder, TikvServer, Trust, binaries};
use tokio::runtime::Runtime;

use super::tikv::NO_LOAD_SPLITS;
use crate::load::program;

/// The family of [`key`](super::key) that the client may use under [`Protection::Roles`].
pub(crate) const GRANTED_FAMILY: u8 = b'y';

const AS_NODE: &str =
    " --ca-path certs/ca.pem --cert-path certs/node.pem --key-path certs/node-key.pem";

/// The security features of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protection {
    None,
    Tls,
    /// TLS and the mode `enforce`. The client may write one prefix, so every key is checked.
    Roles,
    Encryption,
}

/// A running server. Dropping it kills it, and removes its data and its keys.
pub(crate) struct Protected {
    pub(crate) client: Client,
    server: TikvServer,
    keys: TempDir,
    /// The flags with which `tikv-ctl` reaches the server.
    ctl_flags: String,
}

impl Protected {
    /// Starts the server of `builder`. The client runs on `runtime`.
    pub(crate) fn start(
        runtime: &Runtime,
        builder: ServerBuilder,
        protection: Protection,
    ) -> anyhow::Result<Protected> {
        let keys = TempDir::with_prefix("bench-keys-")?;
        let builder = builder.config(NO_LOAD_SPLITS);

        let builder = match protection {
            Protection::None => builder,
            Protection::Tls | Protection::Roles => {
                create_certificates(keys.path())?;
                with_tls(builder, keys.path())?
            }
            Protection::Encryption => with_encryption(builder, keys.path())?,
        };
        let server = runtime.block_on(builder.start())?;
        let pd = server.pd_endpoints().join(",");

        let mut config = client::Config::new(&pd);
        let mut ctl_flags = format!("--pd {pd}");
        if matches!(protection, Protection::Tls | Protection::Roles) {
            let [ca, cert, key] = certificate_files(keys.path(), "app");
            config = config.tls(ca, cert, key);
            ctl_flags += AS_NODE;
        }

        match protection {
            Protection::Tls => run_ctl(keys.path(), &format!("{ctl_flags} access mode off"))?,
            Protection::Roles => enforce_roles(&ctl_flags, keys.path())?,
            Protection::None | Protection::Encryption => {}
        }

        Ok(Protected {
            client: runtime.block_on(Client::connect_with(config))?,
            server,
            keys,
            ctl_flags,
        })
    }

    /// Flushes the memtables, and compacts all SSTs into one level.
    pub(crate) fn compact(&self) -> anyhow::Result<()> {
        let words = format!("{} --timeout 5m compact", self.ctl_flags);
        run_ctl(self.keys.path(), &words)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.server.pid()
    }
}

/// Creates a CA, and the certificates `node` and `app`.
pub(crate) fn create_certificates(keys: &Path) -> anyhow::Result<()> {
    run_ctl(keys, "cert create-ca")?;
    run_ctl(keys, "cert create-node 127.0.0.1")?;
    run_ctl(keys, "cert create-client app")
}

/// Gives a server the certificate `node`.
pub(crate) fn with_tls(builder: ServerBuilder, keys: &Path) -> anyhow::Result<ServerBuilder> {
    let files = certificate_files(keys, "node");
    let trust = Trust::anonymous(&files[0])?;

    let [ca, cert, key] = files.map(|path| path.display().to_string());
    let config = format!("[security]\nca-path = {ca:?}\ncert-path = {cert:?}\nkey-path = {key:?}");
    Ok(builder.config(&config).trust(trust))
}

fn with_encryption(builder: ServerBuilder, keys: &Path) -> anyhow::Result<ServerBuilder> {
    run_ctl(keys, "encryption create-key master.key")?;

    let path = keys.join("master.key").display().to_string();
    Ok(builder.config(&format!(
        "[security.encryption]\ndata-encryption-method = 'aes256-ctr'\n\
         master-key = {{ type = 'file', path = {path:?} }}"
    )))
}

fn enforce_roles(ctl_flags: &str, keys: &Path) -> anyhow::Result<()> {
    let grant = format!("grant app write --prefix s{}", char::from(GRANTED_FAMILY));

    for change in ["grant root admin", &grant, "mode enforce"] {
        run_ctl(keys, &format!("{ctl_flags} access {change}"))?;
    }
    Ok(())
}

/// Returns the CA, the certificate of `name` and its key.
fn certificate_files(keys: &Path, name: &str) -> [PathBuf; 3] {
    let stems = ["ca", name, &format!("{name}-key")];
    stems.map(|stem| keys.join(format!("certs/{stem}.pem")))
}

fn run_ctl(directory: &Path, words: &str) -> anyhow::Result<()> {
    let mut command = Command::new(binaries::tikv_ctl()?);
    command.current_dir(directory).args(words.split(' '));

    program::run(&mut command, |_| Ok(()))
}
