//! Notices that another placement driver leads although the connection to the former one has not ended: its process hangs,
//! or the way there is cut. Until stores report to the new leader it cannot tell clients who leads their regions.
//!
//! The leader is asked at intervals who the members are. While its answer is late the others are asked whether they lead.
//! Must never: give up a leader because it is slow.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};

use crate::connection::Connection;
use crate::rpc_client::Inner;

/// Between two questions to the leader: less than the others need to elect another one.
const INTERVAL: Duration = Duration::from_millis(500);
/// The same where it is the only member, and all there is to learn is that others have joined.
const INTERVAL_ALONE: Duration = Duration::from_secs(5);
/// After this its answer is late, and as often the others are asked.
const LATE: Duration = Duration::from_millis(150);

/// Starts the task. It ends when the client is closed.
pub(crate) fn spawn(inner: &Arc<Inner>) {
    let inner = Arc::clone(inner);
    let spawner = inner.runtime.spawner.clone();
    drop(spawner.spawn(async move { while inner.unless_closed(look(&inner)).await.is_ok() {} }));
}

async fn look(inner: &Inner) {
    let interval = match inner.connection().members().get_members().len() {
        0 | 1 => INTERVAL_ALONE,
        _ => INTERVAL,
    };
    inner.runtime.timer.sleep(interval).await;
    let connection = inner.connection();
    let confirmed = async {
        if !connection.still_leads(inner.config.request_timeout).await {
            // The others get the time of an election.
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
