//! Detects misplaced data directories: a copy of a running member's directory, or a directory that
//! is configured to join another cluster.

use std::sync::Arc;

use engine_traits::KvEngine;
use pd::{Error, Result};
use runtime::Timer;

use crate::announcement::find_cluster;
use crate::channels::Channels;
use crate::directory::Identity;
use crate::hello::Hello;
use crate::records;

/// Fails if this member is already running at the URLs in its record, because two instances would
/// vote twice. Must be called before this instance listens.
pub(crate) async fn reject_copy(
    engine: &impl KvEngine,
    identity: Identity,
    channels: &Channels,
) -> Result<()> {
    let members = records::all(engine)?;
    let me = members
        .iter()
        .find(|it| it.get_member_id() == identity.member_id);
    // A copy of the only member is a separate cluster.
    let Some(me) = me.filter(|_| members.len() > 1) else {
        return Ok(());
    };
    for url in me.get_client_urls() {
        if responder(url, channels).await == Some(identity) {
            return Err(Error::Refused(format!(
                "the data directory is a copy of that of member {:?}, which runs at {url}; to add a server, start it with an \
                 empty data directory",
                me.get_name()
            )));
        }
    }
    Ok(())
}

/// Returns the member that responds at `url`.
async fn responder(url: &String, channels: &Channels) -> Option<Identity> {
    let (cluster_id, member_id) = match Hello::default().send(channels, url).await {
        Ok(hello) => (hello.cluster_id, hello.member_id),
        // An earlier version tells only which member is listed there.
        Err(cluster_control::Error::Unimplemented) => {
            let response = channels.members_if_reachable(url).await.ok()?;
            let mut members = response.get_members().iter();
            let listed = members.find(|it| it.get_client_urls().contains(url))?;
            (
                response.get_header().get_cluster_id(),
                listed.get_member_id(),
            )
        }
        Err(_) => return None,
    };
    Some(Identity {
        cluster_id,
        member_id,
    })
}

/// Logs a warning if the `join` URLs belong to another cluster than the existing metadata. The
/// member stays in its own cluster.
pub(crate) async fn warn_if_other_cluster(
    ours: u64,
    join: Vec<String>,
    channels: Arc<Channels>,
    timer: Timer,
) {
    if let Ok((theirs, _)) = find_cluster(&join, &channels, &timer).await
        && theirs != ours
    {
        tracing::warn!(
            ours,
            theirs,
            ?join,
            "the data directory belongs to another cluster than the one to join, and stays there; to join, start with an empty data directory"
        );
    }
}
