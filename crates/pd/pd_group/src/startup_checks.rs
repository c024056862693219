//! Detects a member that must not start: a copy of a running member's directory, a member of a
//! group that still runs too old a release, or one that is configured to join another cluster.

use std::sync::Arc;

use engine_traits::KvEngine;
use futures::future::{join_all, try_join_all};
use pd::{Error, Result};
use pd_core::version::UPGRADE_STEP;
use runtime::Timer;

use crate::announcement::find_cluster;
use crate::channels::{Channels, address};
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
async fn responder(url: &str, channels: &Channels) -> Option<Identity> {
    let hello = Hello::default().send(channels, url).await.ok()?;

    Some(Identity {
        cluster_id: hello.cluster_id,
        member_id: hello.member_id,
    })
}

/// Fails if a PD of this cluster runs at a member's URL, but lacks `Hello`. This member would take
/// it for dead, and might let an operator force a new cluster beside it.
pub(crate) async fn reject_foreign_members(
    engine: &impl KvEngine,
    identity: Identity,
    channels: &Channels,
) -> Result<()> {
    let check = async |url: String| {
        let response = Hello::default().send(channels, &url).await;
        if response != Err(cluster_control::Error::Unimplemented) {
            return Ok(());
        }
        reject_foreign_pd(&url, identity.cluster_id, channels).await
    };

    let mut others = records::all(engine)?;
    others.retain(|member| member.get_member_id() != identity.member_id);

    let urls = others.into_iter().flat_map(|member| member.client_urls);
    try_join_all(urls.map(check)).await?;
    Ok(())
}

/// Fails if the server at `url`, which lacks `Hello`, is a PD of this cluster. A new server has
/// the cluster id 0, and rejects the PD of any cluster.
pub(crate) async fn reject_foreign_pd(
    url: &str,
    cluster_id: u64,
    channels: &Channels,
) -> Result<()> {
    // Any other gRPC server may have taken over the address.
    let Ok(known) = channels.members_if_reachable(url).await else {
        return Ok(());
    };
    if cluster_id != 0 && cluster_id != known.get_header().get_cluster_id() {
        return Ok(());
    }

    Err(Error::Refused(format!(
        "the PD at {url} is of a release before 0.1.2: {UPGRADE_STEP}. If it is TiKV's PD, use it \
         with --pd-endpoints, or replace it: see docs/start/coming-from-tikv.md"
    )))
}

/// Fails if the servers at the `join` URLs belong to another cluster than the metadata, which is of
/// cluster `ours` and has known PD servers at `own_urls`.
pub(crate) async fn reject_other_cluster(
    ours: u64,
    own_urls: &[String],
    join: &[String],
    channels: &Channels,
) -> Result<()> {
    let greeting = Hello::default();
    let responses = join_all(join.iter().map(|url| greeting.send(channels, url))).await;

    let mut foreign = None;
    for (url, response) in join.iter().zip(responses) {
        let Ok(theirs) = response else {
            continue;
        };
        if theirs.cluster_id == ours {
            return Ok(());
        }

        // A member of this cluster may have lost its data and founded another. This server may then
        // have the only copy, and its greetings make that member stop.
        let is_at_own_address = own_urls
            .iter()
            .any(|own| address(own) == address(url) || theirs.advertises(own));

        if theirs.cluster_id != 0 && !is_at_own_address {
            foreign = Some((url, theirs.cluster_id));
        }
    }

    let Some((url, theirs)) = foreign else {
        return Ok(());
    };
    Err(Error::Refused(format!(
        "the data directory belongs to cluster {ours}, but the server to join at {url} belongs to \
         cluster {theirs}, whose clients would find other data here; to join, keep this directory \
         and start with an empty one; to run cluster {ours}, remove that address from --join"
    )))
}

/// Logs a warning if the `join` URLs turn out to belong to another cluster after the start. A
/// server that serves is not stopped for it: any program may take over an unused address.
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
    use grpcio::{Environment, RpcContext, ServerBuilder, ServerCredentials, UnarySink};
    use kvproto::pdpb::{GetMembersRequest, GetMembersResponse, Member, Pd, create_pd};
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

        serve(env, service)
    }

    /// A PD that lacks `Hello`.
    #[derive(Clone)]
    struct OldPd {
        cluster_id: u64,
    }

    impl Pd for OldPd {
        fn get_members(
            &mut self,
            ctx: RpcContext<'_>,
            _request: GetMembersRequest,
            sink: UnarySink<GetMembersResponse>,
        ) {
            let mut response = GetMembersResponse::default();
            response.mut_header().set_cluster_id(self.cluster_id);

            ctx.spawn(sink.success(response).map(drop));
        }
    }

    fn serve(env: &Arc<Environment>, service: grpcio::Service) -> (grpcio::Server, String) {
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

    #[test]
    fn join_of_another_cluster_is_rejected_unless_it_has_the_address_of_a_member() {
        let env = Arc::new(Environment::new(1));
        let (_original, url) = start_original(&env);
        let channels = Channels::new(&env, Security::disabled());

        let join = [url];
        let start = |cluster_id, own_urls: &[String]| {
            block_on(reject_other_cluster(cluster_id, own_urls, &join, &channels))
        };
        let other_cluster = ORIGINAL.cluster_id + 1;

        start(ORIGINAL.cluster_id, &[]).unwrap();
        start(other_cluster, &join).unwrap();

        let reason = start(other_cluster, &[]).unwrap_err().to_string();
        assert!(reason.contains(&join[0]), "{reason}");
    }

    #[test]
    fn running_member_without_hello_is_rejected_by_name() {
        let env = Arc::new(Environment::new(1));
        let channels = Channels::new(&env, Security::disabled());
        let start_beside = |url: &str| {
            let engine = MemEngine::new();
            record_member(&engine, ORIGINAL, url);

            block_on(reject_foreign_members(&engine, OTHER_MEMBER, &channels))
        };

        let (_current, url) = start_original(&env);
        start_beside(&url).unwrap();

        let (_of_another_cluster, url) = serve(&env, create_pd(OldPd { cluster_id: 8 }));
        start_beside(&url).unwrap();

        let new_server_joins = block_on(reject_foreign_pd(&url, 0, &channels));
        assert!(new_server_joins.is_err());

        let (_old, url) = serve(&env, create_pd(OldPd { cluster_id: 7 }));
        let reason = start_beside(&url).unwrap_err().to_string();
        assert!(reason.contains(&url), "{reason}");
        assert!(reason.contains(UPGRADE_STEP), "{reason}");
    }
}
