//! Three stores and their PD for the published clients: this build, the last release, or TiKV.
//!
//! All sides get the same block cache, and otherwise their own defaults. They are set up only
//! through PD's HTTP API, which they share. Ours run with their HTTP API on, as they are deployed.

use std::cell::Cell;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use serde_json::{Value, json};
use tempfile::TempDir;
use test_cluster::{Cluster, Process, TikvServer, free_address, pd_api};
use tokio::runtime::Runtime;

use super::ready::{ready, until};
use super::tikv::NO_LOAD_SPLITS;
use crate::procfs;

const STORES: usize = 3;

/// How long a cluster may take for each step of its set-up.
const TIMEOUT: Duration = Duration::from_secs(180);

/// What TiKV needs to run on a small machine.
const TIKV_CONFIG: &str = "
# It would reserve 5 GiB on the disk.
[storage]
reserve-space = '0MiB'

# PD would judge it by the free share of the whole disk, and might place no replicas.
[raftstore]
capacity = '16GiB'

# It would demand a limit of more than 120,000 open files.
[rocksdb]
max-open-files = 2048
[raftdb]
max-open-files = 2048
";

/// TiKV has no value that turns the first two thresholds off.
const TIKV_NO_LOAD_SPLITS: &str = "[split]\nqps-threshold = 1000000000\n\
    byte-threshold = 1000000000000\nregion-cpu-overload-threshold-ratio = 0.0\n";

const TIKV_PD_CONFIG: &str = "[dashboard]\nenable-telemetry = false\n";

/// The programs of a cluster.
#[derive(Clone, Debug)]
pub(crate) enum Build {
    Ours,
    Released(PathBuf),
    Tikv { server: PathBuf, pd: PathBuf },
}

/// How the regions get their boundaries and leaders.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Layout<'a> {
    /// The stores and PD, with their default settings.
    Automatic,
    /// The regions start at these keys, the stores lead them in turn, and nothing changes that.
    Fixed(&'a [Vec<u8>]),
}

/// The processes of a cluster. Dropping them kills them and removes their data.
enum Servers {
    WithEmbeddedPd(Cluster),
    // The processes come first: they must be dead before their directory is removed.
    WithSeparatePd {
        processes: Vec<Process>,
        _home: TempDir,
    },
}

/// A running cluster with three replicas of each region.
pub(crate) struct Stores {
    servers: Servers,
    pd: SocketAddr,
    /// The sum of what [`Stores::take_background_cpu`] has returned.
    taken_background_cpu: Cell<Duration>,
}

impl Stores {
    pub(crate) fn start(
        tokio: &Runtime,
        build: &Build,
        layout: Layout<'_>,
        block_cache_mib: u64,
    ) -> anyhow::Result<Stores> {
        let mut config = match (layout, build) {
            (Layout::Automatic, _) => String::new(),
            (Layout::Fixed(_), Build::Tikv { .. }) => TIKV_NO_LOAD_SPLITS.to_owned(),
            (Layout::Fixed(_), _) => format!("{NO_LOAD_SPLITS}\n"),
        };
        config += &format!("[storage.block-cache]\ncapacity = '{block_cache_mib}MiB'\n");

        let stores = match build {
            Build::Ours => start_ours(tokio, None, &config)?,
            Build::Released(program) => start_ours(tokio, Some(program), &config)?,
            Build::Tikv { server, pd } => start_tikv(tokio, server, pd, &config)?,
        };

        tokio.block_on(pd_api::until_replicated(stores.pd, STORES))?;

        if let Layout::Fixed(split_keys) = layout {
            stores.split(tokio, split_keys)?;
            stores.spread_leaders(tokio)?;
        }
        Ok(stores)
    }

    /// Returns the address of a PD member.
    pub(crate) fn pd(&self) -> SocketAddr {
        self.pd
    }

    /// Returns the CPU time of the flushes and compactions since the last call.
    pub(crate) fn take_background_cpu(&self) -> anyhow::Result<Duration> {
        let total = procfs::rocksdb_cpu_time(&self.pids())?;

        Ok(total.saturating_sub(self.taken_background_cpu.replace(total)))
    }

    /// Returns the process ids of the stores and of PD.
    pub(crate) fn pids(&self) -> Vec<u32> {
        match &self.servers {
            Servers::WithEmbeddedPd(cluster) => {
                cluster.servers.iter().map(TikvServer::pid).collect()
            }
            Servers::WithSeparatePd { processes, .. } => {
                processes.iter().map(Process::pid).collect()
            }
        }
    }

    /// Returns the regions in key order.
    fn regions(&self, tokio: &Runtime) -> anyhow::Result<Vec<Value>> {
        let response = tokio.block_on(pd_api::get(self.pd, "regions"))?;

        let mut regions = response["regions"].as_array().cloned().unwrap_or_default();
        regions.sort_by_key(|region| region["start_key"].as_str().map(str::to_owned));
        Ok(regions)
    }

    fn split(&self, tokio: &Runtime, split_keys: &[Vec<u8>]) -> anyhow::Result<()> {
        let no_scheduling = json!({
            "merge-schedule-limit": 0,
            "leader-schedule-limit": 0,
            "hot-region-schedule-limit": 0,
        });
        tokio.block_on(pd_api::post(self.pd, "config", &no_scheduling))?;

        let hex_keys: Vec<String> = split_keys.iter().map(hex::encode_upper).collect();
        let split = json!({ "split_keys": hex_keys, "retry_limit": 5 });
        tokio.block_on(pd_api::post(self.pd, "regions/split", &split))?;

        tokio.block_on(pd_api::until(self.pd, "regions", |listing| {
            let regions = listing["regions"].as_array()?;
            let starts_region =
                |key: &String| regions.iter().any(|region| region["start_key"] == *key);

            hex_keys.iter().all(starts_region).then_some(())
        }))
    }

    fn spread_leaders(&self, tokio: &Runtime) -> anyhow::Result<()> {
        let response = tokio.block_on(pd_api::get(self.pd, "stores"))?;
        let stores = response["stores"]
            .as_array()
            .context("PD lists no stores")?;
        let store_ids: Vec<&Value> = stores.iter().map(|entry| &entry["store"]["id"]).collect();

        until(TIMEOUT, || {
            let mut misplaced = 0;

            for (region, store_id) in self.regions(tokio)?.iter().zip(store_ids.iter().cycle()) {
                if region["leader"]["store_id"] == **store_id {
                    continue;
                }
                misplaced += 1;

                // PD rejects the operator while the region has one, and the next poll tries again.
                let transfer = json!({
                    "name": "transfer-leader",
                    "region_id": region["id"],
                    "to_store_id": store_id,
                });
                let _ = tokio.block_on(pd_api::post(self.pd, "operators", &transfer));
            }

            Ok(match misplaced {
                0 => Ok(()),
                _ => Err(format!("{misplaced} leaders have not moved")),
            })
        })
    }
}

fn start_ours(tokio: &Runtime, program: Option<&Path>, config: &str) -> anyhow::Result<Stores> {
    let builder = || {
        let mut builder = TikvServer::builder().with_api().config(config);
        if let Some(program) = program {
            builder = builder.installed(program.to_owned());
        }
        builder
    };

    let cluster = tokio.block_on(Cluster::start_from(builder))?;

    Ok(Stores {
        pd: cluster.pd(),
        servers: Servers::WithEmbeddedPd(cluster),
        taken_background_cpu: Cell::default(),
    })
}

fn start_tikv(
    tokio: &Runtime,
    server_program: &Path,
    pd_program: &Path,
    config: &str,
) -> anyhow::Result<Stores> {
    let home = TempDir::with_prefix("bench-tikv-")?;
    fs::write(home.path().join("pd.toml"), TIKV_PD_CONFIG)?;
    fs::write(
        home.path().join("tikv.toml"),
        format!("{TIKV_CONFIG}{config}"),
    )?;

    let pd = free_address();
    let mut command = Command::new(pd_program);
    command.current_dir(&home);
    command.args(["--config=pd.toml", "--data-dir=pd", "--name=pd"]);
    command.arg(format!("--client-urls=http://{pd}"));
    command.arg(format!("--peer-urls=http://{}", free_address()));

    let mut pd_process = Process::spawn_command("PD", command, &home.path().join("pd.log"))?;
    ready("PD", &mut pd_process, TIMEOUT, || {
        tokio.block_on(pd_api::get(pd, "leader"))
    })?;

    let mut processes = vec![pd_process];
    for number in 0..STORES {
        let status = free_address();

        let mut command = Command::new(server_program);
        command.current_dir(&home);
        command.arg("--config=tikv.toml");
        command.arg(format!("--data-dir=store-{number}"));
        command.arg(format!("--pd-endpoints={pd}"));
        command.arg(format!("--addr={}", free_address()));
        command.arg(format!("--status-addr={status}"));

        let log = home.path().join(format!("store-{number}.log"));
        let mut process = Process::spawn_command("TiKV", command, &log)?;
        ready("TiKV", &mut process, TIMEOUT, || {
            tokio.block_on(test_cluster::get(status, "/status"))
        })?;
        processes.push(process);
    }

    Ok(Stores {
        servers: Servers::WithSeparatePd {
            processes,
            _home: home,
        },
        pd,
        taken_background_cpu: Cell::default(),
    })
}
