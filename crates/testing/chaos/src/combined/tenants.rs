//! The certificates and the roles of a seed with TLS.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use test_cluster::binaries;

use super::layout::{Api, COUNTER_PREFIX, KeyMode, Layout};
use crate::cluster::Cluster;
use crate::identity::Identity;

/// A new cluster grants this name the role `admin`.
const ADMIN: &str = "admin";
const APPLICATION: &str = "application";
const CARELESS: &str = "careless";

/// The exit code of a change of the policy that PD is still sending to some server.
const UNCONFIRMED: i32 = 3;

/// The default is for a seed without TLS.
#[derive(Default)]
pub(super) struct Tenants {
    pub(super) node: Identity,
    /// Runs `tikv-ctl` and the test's own client.
    pub(super) admin: Identity,
    /// Writes and watches the tables through the `client` crate and the HTTP API.
    pub(super) application: Identity,
    /// Writes its own keys, which lie between the tables.
    pub(super) careless: Identity,
}

fn run(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output()?;

    let is_done = output.status.success() || output.status.code() == Some(UNCONFIRMED);
    ensure!(is_done, "{command:?}: {output:?}");
    Ok(())
}

impl Tenants {
    pub(super) fn with_certificates(directory: &Path) -> anyhow::Result<Tenants> {
        let create = |words: &[&str]| {
            let mut command = Command::new(binaries::tikv_ctl()?);
            run(command.arg("cert").args(words).arg("--dir").arg(directory))
        };
        let client = |name| {
            create(&["create-client", name])?;
            Identity::load(directory, name)
        };

        create(&["create-ca"])?;
        create(&["create-node", "127.0.0.1"])?;

        Ok(Tenants {
            node: Identity::load(directory, "node")?,
            admin: client(ADMIN)?,
            application: client(APPLICATION)?,
            careless: client(CARELESS)?,
        })
    }

    /// Returns the lines that a server's configuration needs.
    pub(super) fn config(&self) -> String {
        let line = |(key, path): (&str, &Path)| format!("security.{key} = '{}'\n", path.display());
        self.node.files().into_iter().map(line).collect()
    }
}

/// Grants each tenant its prefixes, and sets the mode `enforce`.
pub(super) fn enforce_roles(cluster: &Cluster, layout: &Layout) -> anyhow::Result<()> {
    let grant = |name, role, prefix: &str, mode| {
        let mut command =
            cluster.ctl_command(&["access", "grant", name, role, "--prefix", prefix])?;
        command.args(layout.api.keyspace_flag());
        run(command.args((mode == KeyMode::Raw).then_some("--raw")))
    };

    grant(APPLICATION, "write", COUNTER_PREFIX, KeyMode::Txn)?;

    for table in layout.tables() {
        if table.mode == KeyMode::Txn {
            grant(APPLICATION, "write", &table.prefix(), table.mode)?;
            grant(CARELESS, "write", &table.careless_prefix(), table.mode)?;
        }
        if table.mode == KeyMode::Txn || layout.api == Api::V2 {
            grant(APPLICATION, "feed", &table.prefix(), table.mode)?;
        }
    }

    run(&mut cluster.ctl_command(&["access", "grant", ADMIN, "admin"])?)?;
    run(&mut cluster.ctl_command(&["access", "mode", "enforce"])?)
}
