//! Three servers and a TiDB with its default configuration, without a proxy between them.

use std::time::Duration;

use test_cluster::{Cluster, TikvServer, pd_api};

use crate::blocking::{block_on, wait_until};
use crate::tidb::Tidb;

const SERVERS: usize = 3;

/// Each server has a PD member and a replica of every region.
pub(crate) struct ReplicatedCluster {
    pub(crate) tidb: Tidb,
    pub(crate) servers: Vec<TikvServer>,
}

impl ReplicatedCluster {
    /// Starts the servers with the TOML in `server_config`, and waits until the cluster tolerates
    /// the failure of any one. Returns `None` if there is no TiDB to start.
    pub(crate) fn start(server_config: &str) -> Option<ReplicatedCluster> {
        let program = test_tools::skip::program("TIDB_SERVER")?;

        let builder = || TikvServer::builder().config(server_config);
        let cluster = block_on(Cluster::start_from(builder)).unwrap();
        let mut tidb = Tidb::start(&program, &cluster.pd_endpoints(), "");

        // TiDB has split regions for its own tables.
        let mut sql = tidb.connect();
        let under_replicated_regions = format!(
            "select region_id from information_schema.tikv_region_peers where not is_learner \
             group by region_id having count(distinct store_id) < {SERVERS}"
        );
        wait_until("every region has a voter on each server", || {
            sql.run(&under_replicated_regions).is_empty()
        });

        Some(ReplicatedCluster {
            tidb,
            servers: cluster.servers,
        })
    }

    /// Kills a server with SIGKILL. Fails if it has exited by itself, which a restart would hide.
    pub(crate) fn kill(&mut self, server_index: usize) {
        let server = &mut self.servers[server_index];
        if let Ok(status) = block_on(server.wait(Duration::ZERO)) {
            panic!("server {server_index} has exited by itself: {status}");
        }

        server.kill().unwrap();
    }

    /// Starts a killed server on its data, and waits until it is ready.
    pub(crate) fn restart(&mut self, server_index: usize) {
        let server = &mut self.servers[server_index];
        block_on(server.restart()).unwrap();
    }

    pub(crate) fn pd_endpoints(&self) -> Vec<String> {
        self.servers
            .iter()
            .flat_map(TikvServer::pd_endpoints)
            .collect()
    }

    /// Changes the settings of PD that a JSON object names.
    pub(crate) fn configure_pd(&self, settings: &str) {
        let settings = serde_json::from_str(settings).unwrap();
        let change = pd_api::post(self.servers[0].pd_address(), "config", &settings);

        block_on(change).unwrap();
    }

    /// Returns the body of a response from PD's HTTP API.
    pub(crate) fn get_from_pd(&self, path: &str) -> String {
        let address = self.servers[0].pd_address();
        let response = block_on(test_cluster::get(address, path));

        response.unwrap().body
    }

    /// Fails if a server has exited or has ever logged an error.
    pub(crate) fn assert_healthy(&mut self) {
        for server in &mut self.servers {
            server.check_healthy().unwrap();
        }
    }
}
