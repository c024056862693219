//! Metadata that is started where it does not belong: beside the member whose copy it is, or with the address of another cluster.

use std::sync::Arc;

use engine_traits::KvEngine;
use pd::{Error, Result};
use runtime::Timer;

use crate::channels::Channels;
use crate::directory::Identity;
use crate::greeting::find_cluster;
use crate::records;

/// Fails when this member runs already, where its record says. Two of it would vote twice. To be asked before it listens.
pub(crate) async fn refuse_copy(
    engine: &impl KvEngine,
    identity: Identity,
    channels: &Channels,
) -> Result<()> {
    let members = records::all(engine)?;
    let me = members
        .iter()
        .find(|it| it.get_member_id() == identity.member_id);
    // The copy of the only one is a cluster of its own.
    let Some(me) = me.filter(|_| members.len() > 1) else {
        return Ok(());
    };
    for url in me.get_client_urls() {
        let Ok(told) = channels.members_if_there(url).await else {
            continue;
        };
        let mut there = told
            .get_members()
            .iter()
            .filter(|it| it.get_client_urls().contains(url));
        if told.get_header().get_cluster_id() == identity.cluster_id
            && there.any(|it| it.get_member_id() == identity.member_id)
        {
            return Err(Error::Refused(format!(
                "the data directory is a copy of that of member {:?}, which runs at {url}; to add a server, start it with an \
                 empty data directory",
                me.get_name()
            )));
        }
    }
    Ok(())
}

/// Tells the log when those that a driver with metadata was told to join are another cluster. It stays in its own.
pub(crate) async fn notice_other_cluster(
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
