//! The 22 queries of TPC-H at scale factor 1 through TiDB, against the last release. `TIDB_SERVER`,
//! `GO_TPC` and `TIKV_RELEASED_SERVER` name the programs.
//!
//! One server runs the last release, and is then upgraded under the same TiDB. So both builds read
//! the same files for the same plans. A server is not downgraded, so there is one round.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use integration_tests::{ServerBuilder, TikvServer};

use super::line::{Line, Target};
use super::rivals;
use crate::lab::Lab;
use crate::load::tpch::Tpch;
use crate::procfs;
use crate::target::Tidb;

const SCENARIO: &str = "tpch";

/// The tables fit the block cache.
const STORE_CONFIG: &str = "storage.block-cache.capacity = '4GiB'";
/// With its result cache, TiDB would not ask the second build at all.
const TIDB_CONFIG: &str = "[tikv-client.copr-cache]\ncapacity-mb = 0.0";

fn programs() -> Result<[PathBuf; 3], String> {
    Ok([
        rivals::program("TIDB_SERVER")?,
        rivals::program("GO_TPC")?,
        rivals::program("TIKV_RELEASED_SERVER")?,
    ])
}

fn this_build() -> ServerBuilder {
    TikvServer::builder()
        .any_pd_peer_port()
        .config(STORE_CONFIG)
}

/// Restarts the server as `build`, and returns its CPU time for the queries. The files are in the
/// page cache by then, and the queries fill the block cache.
fn store_cpu(
    lab: &Lab,
    server: &mut TikvServer,
    build: ServerBuilder,
    tpch: &Tpch<'_>,
) -> anyhow::Result<Duration> {
    lab.tokio.block_on(server.stop())?;
    lab.tokio.block_on(server.restart_as(build))?;
    procfs::until_compactions_end(&[server.pid()])?;
    tpch.read_all_tables()?;

    let cpu_before = procfs::cpu_time(server.pid())?;
    tpch.run()?;
    Ok(procfs::cpu_time(server.pid())? - cpu_before)
}

pub(super) fn tpch(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let line = Line::new(
        SCENARIO,
        "store CPU of the 22 TPC-H queries ÷ the last release",
    );
    let line = line.target(Target::AtMost(0.75));
    let [tidb_program, go_tpc, released_program] = match programs() {
        Ok(programs) => programs,
        Err(reason) => return Ok(vec![line.remark(reason)]),
    };

    let released = || this_build().installed(released_program.clone());
    let mut server = lab.tokio.block_on(released().start())?;
    let endpoints = server.pd_endpoints();
    let pd = endpoints.first().context("no PD endpoint")?.parse()?;
    let tidb = Tidb::start_with(&tidb_program, pd, TIDB_CONFIG)?;

    let tpch = Tpch {
        program: &go_tpc,
        tidb: &tidb,
    };
    lab.progress.during(
        "tpch: load the tables",
        || tpch.load(),
        |()| "loaded".to_owned(),
    )?;

    let mut measure = |name: &str, build| {
        let run = || store_cpu(lab, &mut server, build, &tpch);
        lab.progress.during(&format!("tpch: {name}"), run, |cpu| {
            format!("{cpu:.1?} of CPU")
        })
    };
    let theirs = measure("the last release", released())?;
    let ours = measure("this build", this_build())?;

    let line = line.value(ours.div_duration_f64(theirs), "");
    Ok(vec![
        line.remark(format!("{ours:.1?} against {theirs:.1?}")),
    ])
}
