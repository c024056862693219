//! Detects a new PD leader while the connection to the former one is still open, because its
//! process hangs or is partitioned. Until stores send heartbeats to the new leader, it cannot give
//! clients the leaders of their regions.
//!
//! The watcher calls `GetMembers` on the leader periodically. While the response is late, it asks
//! the other members whether one of them is the leader. It must never abandon a leader only because
//! it is slow.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};

use crate::connection::Connection;
use crate::rpc_client::Inner;

/// The interval between probes of the leader. It is shorter than an election.
const INTERVAL: Duration = Duration::from_millis(500);
/// The probe interval for a single member, where the only possible change is that others join.
const INTERVAL_ALONE: Duration = Duration::from_secs(5);
/// The time after which a response is late, and the interval at which the other members are then
/// asked.
const LATE: Duration = Duration::from_millis(150);

/// Starts the task. It ends when the client is closed.
pub(crate) fn spawn(inner: &Arc<Inner>) {
    let inner = Arc::clone(inner);
    let spawner = inner.runtime.spawner.clone();
    drop(spawner.spawn(async move { while inner.unless_closed(probe(&inner)).await.is_ok() {} }));
}

async fn probe(inner: &Inner) {
    let interval = match inner.connection().members().get_members().len() {
        0 | 1 => INTERVAL_ALONE,
        _ => INTERVAL,
    };
    inner.runtime.timer.sleep(interval).await;
    let connection = inner.connection();
    let confirmed = async {
        if !connection.still_leads(inner.config.request_timeout).await {
            // Give the other members time for an election.
            let election = inner.runtime.timer.sleep(inner.config.request_timeout);
            let _ = connection.while_leading(election).await;
        }
    };
    let found = pin!(successor(inner, &connection));
    if let Either::Right((found, _)) = select(pin!(confirmed), found).await {
        inner.replace(found);
    }
}

async fn successor(inner: &Inner, former: &Connection) -> Connection {
    loop {
        inner.runtime.timer.sleep(LATE).await;
        if let Some(found) = inner.connector.find_successor(former).await {
            return found;
        }
    }
}
