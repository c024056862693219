//! Store and region heartbeats to PD, and the operator steps in its responses.

use std::sync::Weak;
use std::time::Duration;

use futures::channel::mpsc::UnboundedReceiver;
use futures::future::{Either, select};
use futures::{FutureExt as _, StreamExt as _};
use kvproto::pdpb::{RegionHeartbeatRequest, RegionHeartbeatResponse, StoreStats};

use crate::cluster::{Cluster, Incarnation, Running};

/// Interval between full rounds of heartbeats.
const INTERVAL: Duration = Duration::from_secs(1);

/// Exchanges heartbeats with PD until the store crashes.
pub(crate) async fn run(
    cluster: Weak<Cluster>,
    store_id: u64,
    incarnation: Incarnation,
    mut reports: UnboundedReceiver<RegionHeartbeatRequest>,
) {
    let store = || {
        let cluster = cluster.upgrade().filter(|_| incarnation.is_alive())?;
        let store = cluster
            .running(store_id)
            .filter(|it| it.incarnation.is(&incarnation))?;
        Some((cluster, store))
    };
    let mut stream = None;
    loop {
        let Some((cluster, running)) = store() else {
            return;
        };
        let timer = running.runtime.timer.clone();
        if stream.is_none() {
            stream = cluster.pd.running().map(|it| it.region_heartbeats());
        }
        drop((cluster, running));
        let step = async {
            match &mut stream {
                Some(stream) => stream.next_step().await,
                None => futures::future::pending().await,
            }
        };
        let others = select(step.boxed(), timer.sleep(INTERVAL).boxed());
        let wakeup = match select(reports.next(), others).await {
            Either::Left((report, _)) => Wakeup::Heartbeats(report.into_iter().collect()),
            Either::Right((Either::Left((step, _)), _)) => Wakeup::OperatorStep(step),
            Either::Right((Either::Right(_), _)) => Wakeup::Tick,
        };
        let Some((cluster, running)) = store() else {
            return;
        };
        let reported = match wakeup {
            Wakeup::OperatorStep(step) => {
                if let Some(step) = step {
                    run_step(&cluster, &running, step);
                }
                continue;
            }
            Wakeup::Heartbeats(reported) => reported,
            Wakeup::Tick => {
                let mut stats = StoreStats::default();
                stats.set_store_id(store_id);
                let regions = running.storage.engine().region_count();
                stats.set_region_count(regions as u32);
                running.storage.engine().meta().fill_store_stats(&mut stats);
                if let Some(pd) = cluster.pd.running() {
                    // A failure is harmless: the next store heartbeat follows soon.
                    let sent = pd.store_heartbeat(stats);
                    let _ = cluster.pd.call(sent).await;
                }
                running.storage.engine().region_heartbeats(None).await
            }
        };
        for report in reported {
            cluster.pd.heartbeat(report.clone());
            let Some(sender) = &stream else {
                continue;
            };
            match cluster.pd.call(sender.send(report)).await {
                Ok(Some(step)) => run_step(&cluster, &running, step),
                Ok(None) => {}
                // This member is no longer the PD leader.
                Err(_) => stream = None,
            }
        }
    }
}

enum Wakeup {
    Heartbeats(Vec<RegionHeartbeatRequest>),
    OperatorStep(Option<RegionHeartbeatResponse>),
    Tick,
}

/// Starts an operator step and ignores its result: PD sees it in later region heartbeats.
fn run_step(cluster: &Cluster, store: &Running, step: RegionHeartbeatResponse) {
    if step.get_header().has_error() {
        return;
    }
    cluster.count("operator step received");
    let region_id = step.get_region_id();
    let what = match (step.has_change_peer_v2(), step.has_transfer_leader()) {
        (true, _) => "conf change",
        (_, true) => "leader transfer",
        _ => "split",
    };
    cluster.log_event(format!("operator step for region {region_id}: {what}"));
    let done = store.storage.engine().execute_operator_step(step);
    drop(store.runtime.spawner.spawn(done));
}
