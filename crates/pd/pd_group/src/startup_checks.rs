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
    if let Ok(theirs) = find_cluster(&join, &channels, &timer).await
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

#[cfg(test)]
mod tests {
    use cluster_control::rpc;
    use engine_mem::MemEngine;
    use futures::executor::block_on;
    use futures::future::{FutureExt as _, ready};
    use grpcio::{Environment, ServerBuilder, ServerCredentials};
    use kvproto::pdpb::Member;
    use pd_etcd::meta_store::{MetaBatch, MetaStore as _};
    use security::Security;

    use super::*;
    use crate::hello;

    const ORIGINAL: Identity = Identity {
        cluster_id: 7,
        member_id: 1,
    };
    const OTHER_MEMBER: Identity = Identity {
        cluster_id: 7,
        member_id: 2,
    };

    /// Starts a server that responds to `Hello` as [`ORIGINAL`]. Returns it with its URL.
    fn start_original(env: &Arc<Environment>) -> (grpcio::Server, String) {
        let service = rpc::service(hello::PATH, |_request: Hello| {
            let response = Hello {
                cluster_id: ORIGINAL.cluster_id,
                member_id: ORIGINAL.member_id,
                ..Hello::default()
            };
            ready(Ok(response)).boxed()
        });

        let mut server = ServerBuilder::new(Arc::clone(env))
            .register_service(service)
            .build()
            .unwrap();
        let port = server
            .add_listening_port("127.0.0.1:0", ServerCredentials::insecure())
            .unwrap();
        server.start();

        (server, format!("http://127.0.0.1:{port}"))
    }

    fn record_member(engine: &MemEngine, identity: Identity, url: &str) {
        let mut member = Member::default();
        member.set_member_id(identity.member_id);
        member.mut_client_urls().push(url.to_owned());

        let mut batch = MetaBatch::default();
        records::put(&mut batch, &member).unwrap();
        records::store(engine).write(batch).unwrap();
    }

    #[test]
    fn copy_of_a_running_member_is_rejected() {
        let env = Arc::new(Environment::new(1));
        let (_original, url) = start_original(&env);
        let channels = Channels::new(&env, Security::disabled());

        // A copy of the only member is a separate cluster.
        let engine = MemEngine::new();
        record_member(&engine, ORIGINAL, &url);
        block_on(reject_copy(&engine, ORIGINAL, &channels)).unwrap();

        // A member is no copy just because a different member now has its address.
        record_member(&engine, OTHER_MEMBER, &url);
        block_on(reject_copy(&engine, OTHER_MEMBER, &channels)).unwrap();

        let result = block_on(reject_copy(&engine, ORIGINAL, &channels));
        assert!(
            matches!(&result, Err(Error::Refused(reason)) if reason.contains(&url)),
            "{result:?}"
        );
    }
}
