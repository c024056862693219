//! A rolling upgrade from the last release, whose `tikv-server` is named by `TIKV_RELEASED_SERVER`.
//! `cargo xtask test --full` builds that release, and sets the variable.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use test_cluster::{Cluster, TikvServer, binaries};

use crate::failover::restart_each_under_load;
use crate::healing::until_consistent;
use crate::replicas::until_replicated;

/// The program of some servers, as a package installs it.
pub(crate) struct Installation(TempDir);

impl Installation {
    pub(crate) fn of(program: &Path) -> Installation {
        let installation = Installation(tempfile::tempdir().unwrap());

        symlink(program, installation.program()).unwrap();
        installation
    }

    pub(crate) fn program(&self) -> PathBuf {
        self.0.path().join("tikv-server")
    }

    /// Starts three servers, and waits until each has a replica of every region.
    pub(crate) async fn start_cluster(&self) -> Cluster {
        let builder = || TikvServer::builder().installed(self.program());
        let cluster = Cluster::start_from(builder).await.unwrap();

        until_replicated(&cluster.pd().to_string()).await;
        cluster
    }

    /// Makes each server run this build from its next start on.
    pub(crate) fn upgrade(&self) {
        fs::remove_file(self.program()).unwrap();
        symlink(binaries::tikv_server().unwrap(), self.program()).unwrap();
    }
}

#[tokio::test]
async fn no_request_fails_while_each_server_is_upgraded() {
    let Some(released) = test_tools::skip::program("TIKV_RELEASED_SERVER") else {
        return;
    };
    let installation = Installation::of(&released);
    let mut cluster = installation.start_cluster().await;

    installation.upgrade();
    restart_each_under_load(&mut cluster).await;

    // Replicas of both releases have applied the same entries, and must have the same data.
    until_consistent(&cluster.pd_endpoints().remove(0)).await;
}
