//! Three PD members with the metadata of a large cluster: their memory, and a failover.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use futures::SinkExt as _;
use futures::executor::block_on;
use futures::future::try_join_all;
use grpcio::WriteFlags;
use integration_tests::PdServer;
use kvproto::metapb::{Peer, Region, Store};
use kvproto::pdpb::{self, PdClient, RequestHeader};

use super::cluster::timestamp;
use super::line::{Line, Target};
use crate::client::connect;
use crate::lab::Lab;
use crate::target::until;

const SCENARIO: &str = "pd-scale";
const REGIONS: u64 = 1_000_000;
const STORES: u64 = 100;
/// The regions that are reported before PD has to catch up. A multiple of `STORES`.
const PAGE: u64 = 2_000;
const NAMES: [&str; 3] = ["a", "b", "c"];
/// A region that PD does not know this long after the last report was lost with a leader.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(300);

pub(super) fn pd_scale(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let regions = lab.settings.amount(REGIONS);
    let (bytes, outage, loaded) = lab.progress.during(
        "pd-scale: report regions to three PD members, then kill their leader",
        || measure(lab, regions),
        |(_, outage, _)| format!("timestamps after {outage:.1?}"),
    )?;
    let bytes = bytes.context("the PD leader has changed under load")?;
    let line = |what: &str| Line::new(SCENARIO, format!("{what}, with {regions} regions"));
    let per_region = bytes as f64 / regions as f64 / 1024.0;
    Ok(vec![
        line("TSO outage after a kill of the PD leader")
            .value(outage.as_secs_f64(), "s")
            .target(Target::AtMost(2.0))
            .remark(format!("region lookups after {loaded:.1?}")),
        line("memory of the PD leader per region")
            .value(per_region, "KiB")
            .target(Target::AtMost(1.0)),
    ])
}

/// Returns the leader's memory growth, unless the leader has changed, and the times from its kill
/// until a timestamp and until a region lookup.
fn measure(lab: &Lab, regions: u64) -> anyhow::Result<(Option<u64>, Duration, Duration)> {
    let failover = fail_over(lab, regions)?;

    until_known(&failover.survivor, &failover.header, regions, TIMEOUT)?;
    let loaded = failover.killed_at.elapsed();

    Ok((failover.leader_growth_bytes, failover.tso_outage, loaded))
}

/// A PD group whose new leader has just served its first timestamp.
struct Failover {
    /// The processes, which end when they are dropped.
    _members: Vec<PdServer>,
    /// A client of a member that is still running.
    survivor: PdClient,
    header: RequestHeader,
    /// The memory that the old leader took for the regions, unless the leader changed meanwhile.
    leader_growth_bytes: Option<u64>,
    killed_at: Instant,
    tso_outage: Duration,
}

/// Reports `regions` to a new PD group, kills its leader, and waits for a timestamp.
fn fail_over(lab: &Lab, regions: u64) -> anyhow::Result<Failover> {
    let mut members: Vec<PdServer> = Vec::new();
    for name in NAMES {
        let mut arguments = vec![
            format!("--name={name}"),
            "--peer-urls=http://127.0.0.1:0".to_owned(),
            "--gc-life-time=0s".to_owned(),
        ];
        arguments.extend(
            members
                .first()
                .map(|it| format!("--join=http://{}", it.address())),
        );
        members.push(lab.tokio.block_on(PdServer::start_with(arguments))?);
    }
    let client =
        |member: &PdServer| PdClient::new(connect(&lab.env, &member.address().to_string()));
    let first = client(&members[0]);
    let next_timestamp =
        |pd: &PdClient| until(TIMEOUT, || Ok(timestamp(pd).map_err(|it| it.to_string())));
    next_timestamp(&client(&members[2]))?;
    let known = first.get_members(&pdpb::GetMembersRequest::default())?;
    let mut header = RequestHeader::default();
    header.set_cluster_id(known.get_header().get_cluster_id());
    let before = members[0].resident_bytes()?;
    register_stores(&first, &header)?;
    for start in (0..regions).step_by(PAGE as usize) {
        // On a starved machine the leader may change. Stores then report their regions again.
        until(TIMEOUT, || {
            let page = start..regions.min(start + PAGE);
            Ok(report_regions(&first, &header, page).map_err(|it| it.to_string()))
        })?;
    }
    let bytes = members[0].resident_bytes()?.saturating_sub(before);
    let leader = until(TIMEOUT, || {
        let known = first.get_members(&pdpb::GetMembersRequest::default())?;
        let leader = NAMES
            .iter()
            .position(|it| *it == known.get_leader().get_name());
        Ok(leader.ok_or_else(|| "PD has no leader".to_owned()))
    })?;
    let survivor = client(&members[(leader + 2) % NAMES.len()]);

    let killed_at = Instant::now();
    members[leader].kill()?;
    next_timestamp(&survivor)?;

    Ok(Failover {
        _members: members,
        survivor,
        header,
        leader_growth_bytes: (leader == 0).then_some(bytes),
        killed_at,
        tso_outage: killed_at.elapsed(),
    })
}

fn store(id: u64) -> Store {
    let mut store = Store::default();
    store.set_id(id);
    // GC is off, so PD never connects to a store.
    store.set_address(format!("store-{id}.invalid:20160"));
    store.set_version("8.5.5".to_owned());
    store
}

/// Returns region `number`, from 1, with `replicas` peers.
fn region(number: u64, replicas: u64) -> Region {
    let key = |number: u64| format!("t-a-table-and-its-row-{number:012}").into_bytes();
    let mut region = Region::default();
    region.set_id(1_000 + number * 4);
    region.set_start_key(key(number));
    region.set_end_key(key(number + 1));
    region.mut_region_epoch().set_version(replicas);
    region.mut_region_epoch().set_conf_ver(replicas);
    for replica in 1..=replicas {
        let mut peer = Peer::default();
        peer.set_id(region.get_id() + replica);
        peer.set_store_id(1 + (number + replica - 2) % STORES);
        region.mut_peers().push(peer);
    }
    region
}

fn register_stores(pd: &PdClient, header: &RequestHeader) -> anyhow::Result<()> {
    let mut request = pdpb::BootstrapRequest::default();
    request.set_header(header.clone());
    request.set_store(store(1));
    request.set_region(region(1, 1));
    request.mut_region().clear_start_key();
    request.mut_region().clear_end_key();
    let response = pd.bootstrap(&request)?;
    ensure!(!response.get_header().has_error(), "{response:?}");
    for id in 2..=STORES {
        let mut request = pdpb::PutStoreRequest::default();
        request.set_header(header.clone());
        request.set_store(store(id));
        let response = pd.put_store(&request)?;
        ensure!(!response.get_header().has_error(), "{response:?}");
    }
    Ok(())
}

/// Reports the regions after `page.start` up to `page.end` on one stream for each store, as their
/// leaders would.
fn report_regions(pd: &PdClient, header: &RequestHeader, page: Range<u64>) -> anyhow::Result<()> {
    let streams = (1..=STORES).map(async |store_id| {
        let (mut sink, responses) = pd.region_heartbeat()?;
        for number in (page.start + store_id..=page.end).step_by(STORES as usize) {
            let mut heartbeat = pdpb::RegionHeartbeatRequest::default();
            heartbeat.set_header(header.clone());
            heartbeat.set_region(region(number, 3));
            let leader = heartbeat.get_region().get_peers().first().cloned();
            heartbeat.set_leader(leader.context("no peers")?);
            sink.send((heartbeat, WriteFlags::default())).await?;
        }
        anyhow::Ok((sink, responses))
    });
    let _open = block_on(try_join_all(streams))?;
    (page.end.saturating_sub(STORES) + 1..=page.end)
        .try_for_each(|number| until_known(pd, header, number, REPORT_TIMEOUT))
}

fn until_known(
    pd: &PdClient,
    header: &RequestHeader,
    number: u64,
    timeout: Duration,
) -> anyhow::Result<()> {
    let mut request = pdpb::GetRegionByIDRequest::default();
    request.set_header(header.clone());
    request.set_region_id(region(number, 3).get_id());
    until(timeout, || {
        Ok(match pd.get_region_by_id(&request) {
            Ok(found) if found.has_region() => Ok(()),
            other => Err(format!("PD does not know the last region: {other:?}")),
        })
    })
}
