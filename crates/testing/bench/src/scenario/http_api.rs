//! The HTTP API: gets and puts beside etcd's HTTP gateway, and what an idle watch costs.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::json;
use test_cluster::{Cluster, EventStream, TikvServer, anonymous_bytes, request};

use super::line::{Line, Target};
use crate::lab::Lab;
use crate::load::http;
use crate::procfs;
use crate::random::Random;
use crate::sample::Sample;
use crate::target::{Etcd, VALUE_BYTES};

const THROUGHPUT: &str = "http-api";
const WATCHES: &str = "http-watches";

const NODES: usize = 3;
const IN_FLIGHT: usize = 256;
const RECORDS: u64 = 10_000;
const THROUGHPUT_GOAL: f64 = 2.0;

const IDLE_WATCHES: u64 = 10_000;
const WATCH_KIB_GOAL: f64 = 32.0;
const WATCH_CPU_PERCENT_GOAL: f64 = 5.0;
/// Two heartbeats of each watch.
const IDLE_TIME_MS: u64 = 60_000;
/// The watches that are being opened at once.
const OPENING_MAX: usize = 64;

#[derive(Clone, Copy)]
enum Api {
    Ours,
    Etcd,
}

#[derive(Clone, Copy)]
enum Kind {
    Put,
    Get,
}

/// Returns the bytes of a request for each record.
fn requests(api: Api, kind: Kind, records: u64) -> Vec<Vec<u8>> {
    let request_for = |record| {
        let key = format!("record/{record:08}");
        let value = Random::new(record).bytes(VALUE_BYTES);
        let base64_key = STANDARD.encode(&key);

        match (api, kind) {
            (Api::Ours, Kind::Put) => http::request("PUT", &format!("/v1/kv/{key}"), &value),
            (Api::Ours, Kind::Get) => http::request("GET", &format!("/v1/kv/{key}"), b""),
            (Api::Etcd, Kind::Put) => {
                let body = json!({ "key": base64_key, "value": STANDARD.encode(value) });
                http::request("POST", "/v3/kv/put", body.to_string().as_bytes())
            }
            (Api::Etcd, Kind::Get) => {
                let body = json!({ "key": base64_key });
                http::request("POST", "/v3/kv/range", body.to_string().as_bytes())
            }
        }
    };
    (0..records).map(request_for).collect()
}

/// The connections go to all nodes in turn, as from a load balancer. Both sides read linearizably.
pub(super) fn throughput(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let records = lab.settings.amount(RECORDS);

    let cluster = lab.tokio.block_on(Cluster::start_with_api())?;
    let addresses = cluster.servers.iter().map(TikvServer::api_address);
    let ours = http::Client::new(addresses.collect(), None)?;

    let program = lab.etcd.as_ref();
    let etcd = program.map(|program| Etcd::start(lab, program, NODES));
    let etcd = etcd.transpose()?;

    let mut lines = Vec::new();
    for (name, kind) in [("puts", Kind::Put), ("gets", Kind::Get)] {
        // A get of a missing key would be cheaper, so each side gets its records first.
        ours.send_each(&requests(Api::Ours, Kind::Put, records))?;
        let our_requests = requests(Api::Ours, kind, records);
        let our_load = ours.load(&format!("HTTP API, {name}"), our_requests, IN_FLIGHT);

        let what = format!("HTTP {name} on three nodes, {IN_FLIGHT} in flight");
        let Some(etcd) = &etcd else {
            let sample = lab.once(THROUGHPUT, &our_load, "A")?;
            let line = Line::new(THROUGHPUT, what).value(sample.ops_per_second(), "/s");
            lines.push(line.remark("no etcd to compare with"));
            continue;
        };

        let gateway = http::Client::new(etcd.client_addresses.clone(), None)?;
        gateway.send_each(&requests(Api::Etcd, Kind::Put, records))?;
        let etcd_requests = requests(Api::Etcd, kind, records);
        let etcd_load = gateway.load(&format!("etcd's gateway, {name}"), etcd_requests, IN_FLIGHT);

        let line = Line::new(THROUGHPUT, format!("{what}, ÷ etcd's gateway"));
        let line = line.target(Target::AtLeast(THROUGHPUT_GOAL));
        lines.push(lab.compare(line, &our_load, &etcd_load, Sample::ops_per_second)?);
    }
    Ok(lines)
}

async fn open_watch(address: SocketAddr, number: u64) -> anyhow::Result<EventStream> {
    let path = format!("/v1/watch?prefix=watched/{number:08}/");
    let mut stream = EventStream::open(address, &path, None).await?;

    stream.next_event().await?.context("the watch has ended")?;
    Ok(stream)
}

/// The CPU is that of the whole server, and the memory what the watches have added to it.
pub(super) fn idle_watches(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let count = lab.settings.amount(IDLE_WATCHES);
    let idle_time = Duration::from_millis(lab.settings.amount(IDLE_TIME_MS));

    // RocksDB would reserve most of the open files that a small limit allows.
    let builder = TikvServer::builder().with_api();
    let builder = builder.config("rocksdb.max-open-files = 1000");
    let server = lab.tokio.block_on(builder.start())?;
    let address = server.api_address();

    let bytes_before = anonymous_bytes(server.pid())?;
    let watches = stream::iter(0..count).map(|number| open_watch(address, number));
    let mut watches: Vec<_> = lab
        .tokio
        .block_on(watches.buffered(OPENING_MAX).try_collect())?;

    let cpu_before = procfs::cpu_time(server.pid())?;
    let began = Instant::now();
    std::thread::sleep(idle_time);

    let cpu_time = procfs::cpu_time_since(server.pid(), cpu_before)?;
    let cpu_percent = 100.0 * cpu_time.as_secs_f64() / began.elapsed().as_secs_f64();
    let added_bytes = anonymous_bytes(server.pid())?.saturating_sub(bytes_before);

    // A watch that has ended would be cheap too.
    lab.tokio.block_on(async {
        let response = request(address, "PUT", "/v1/kv/watched/00000000/key", &[], b"").await?;
        ensure!(response.status == 200, "{}", response.body);

        let mut name = String::new();
        while name != "changes" {
            name = watches[0]
                .next_event()
                .await?
                .context("the watch has ended")?
                .name;
        }

        let metrics = request(server.status_address(), "GET", "/metrics", &[], b"").await?;
        ensure!(
            metrics
                .body
                .contains(&format!("\ntikv_api_watches {count}\n")),
            "some watches have ended"
        );
        Ok(())
    })?;

    let memory = Line::new(
        WATCHES,
        format!("memory of each of {count} idle HTTP watches"),
    );
    let cpu = Line::new(
        WATCHES,
        format!("CPU of a server with {count} idle HTTP watches"),
    );
    Ok(vec![
        memory
            .target(Target::AtMost(WATCH_KIB_GOAL))
            .value(added_bytes as f64 / count as f64 / 1024.0, "KiB"),
        cpu.target(Target::AtMost(WATCH_CPU_PERCENT_GOAL))
            .value(cpu_percent, "% of a core"),
    ])
}
