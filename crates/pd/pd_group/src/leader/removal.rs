//! The request with which a former PD leader asks its successor to remove it from the group.
//!
//! The request arrives just as the successor replaces its handlers, so gRPC may cancel it.

use std::time::Duration;

use grpcio::{CallOption, Channel};
use kvproto::etcdserverpb::{ClusterClient, MemberListRequest, MemberRemoveRequest};
use runtime::Runtime;

use super::POLL_INTERVAL;
use crate::channels::is_interrupted;
use crate::directory::Identity;

/// Asks the PD leader behind `channel` to remove a member. `timeout` limits each call, and the time
/// in which an interrupted request is sent again.
pub(super) async fn request(
    channel: Channel,
    member: Identity,
    timeout: Duration,
    runtime: &Runtime,
) -> grpcio::Result<()> {
    let leader = ClusterClient::new(channel);
    let deadline = runtime.clock.now() + timeout;

    loop {
        match attempt(&leader, member, timeout).await {
            Err(error) if is_interrupted(&error) && runtime.clock.now() < deadline => {
                runtime.timer.sleep(POLL_INTERVAL).await;
            }
            outcome => return outcome,
        }
    }
}

async fn attempt(
    leader: &ClusterClient,
    member: Identity,
    timeout: Duration,
) -> grpcio::Result<()> {
    let option = CallOption::default().timeout(timeout).wait_for_ready(true);

    let mut request = MemberRemoveRequest::default();
    request.set_ID(member.member_id);

    let removal = leader.member_remove_async_opt(&request, option.clone())?;
    let Err(error) = removal.await else {
        return Ok(());
    };

    // This request or an earlier one may have taken effect without a response.
    let listing = leader.member_list_async_opt(&MemberListRequest::default(), option)?;
    let listing = listing.await?;

    // A server of another cluster may have taken the address over. Its list proves nothing.
    let is_foreign = listing.get_header().get_cluster_id() != member.cluster_id;
    let mut members = listing.get_members().iter();

    if is_foreign || members.any(|listed| listed.get_ID() == member.member_id) {
        return Err(error);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt as _;
    use futures::executor::block_on;
    use grpcio::{
        Environment, RpcContext, RpcStatus, RpcStatusCode, ServerBuilder, ServerCredentials,
        UnarySink,
    };
    use kvproto::etcdserverpb::{
        Cluster, MemberListResponse, MemberRemoveResponse, create_cluster,
    };
    use parking_lot::Mutex;
    use security::{Recipient, Security};
    use test_case::test_case;

    use super::*;
    use crate::channels::Channels;

    const CLUSTER_ID: u64 = 3;
    const MEMBER_ID: u64 = 7;
    const TIMEOUT: Duration = Duration::from_secs(300);

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Membership {
        Kept,
        Removed,
    }

    /// A PD leader that fails the first removal.
    #[derive(Clone)]
    struct Successor {
        failure: Arc<Mutex<Option<RpcStatusCode>>>,
        after_failure: Membership,
        membership: Arc<Mutex<Membership>>,
    }

    impl Cluster for Successor {
        fn member_remove(
            &mut self,
            ctx: RpcContext<'_>,
            request: MemberRemoveRequest,
            sink: UnarySink<MemberRemoveResponse>,
        ) {
            let mut membership = self.membership.lock();

            let response = if let Some(code) = self.failure.lock().take() {
                *membership = self.after_failure;
                sink.fail(RpcStatus::new(code))
            } else if *membership == Membership::Kept && request.get_ID() == MEMBER_ID {
                *membership = Membership::Removed;
                sink.success(MemberRemoveResponse::default())
            } else {
                // PD's code for a member that it does not know.
                sink.fail(RpcStatus::new(RpcStatusCode::UNKNOWN))
            };

            ctx.spawn(response.map(drop));
        }

        fn member_list(
            &mut self,
            ctx: RpcContext<'_>,
            _: MemberListRequest,
            sink: UnarySink<MemberListResponse>,
        ) {
            let mut response = MemberListResponse::default();
            response.mut_header().set_cluster_id(CLUSTER_ID);
            if *self.membership.lock() == Membership::Kept {
                response.mut_members().push_default().set_ID(MEMBER_ID);
            }

            ctx.spawn(sink.success(response).map(drop));
        }
    }

    #[test_case(RpcStatusCode::CANCELLED, Membership::Kept => Membership::Removed; "cancelled")]
    #[test_case(RpcStatusCode::UNAVAILABLE, Membership::Kept => Membership::Removed; "no leader")]
    #[test_case(RpcStatusCode::CANCELLED, Membership::Removed => Membership::Removed; "no reply")]
    #[test_case(RpcStatusCode::UNKNOWN, Membership::Kept => Membership::Kept; "rejected")]
    fn only_a_rejection_fails_the_removal(
        failure: RpcStatusCode,
        after_failure: Membership,
    ) -> Membership {
        let successor = Successor {
            failure: Arc::new(Mutex::new(Some(failure))),
            after_failure,
            membership: Arc::new(Mutex::new(Membership::Kept)),
        };

        let outcome = request_from(CLUSTER_ID, &successor);

        let membership = *successor.membership.lock();
        assert_eq!(outcome.is_ok(), membership == Membership::Removed);
        membership
    }

    #[test]
    fn absence_from_another_cluster_is_no_removal() {
        let successor = Successor {
            failure: Arc::default(),
            after_failure: Membership::Removed,
            membership: Arc::new(Mutex::new(Membership::Removed)),
        };

        request_from(CLUSTER_ID, &successor).unwrap();
        request_from(CLUSTER_ID + 1, &successor).unwrap_err();
    }

    fn request_from(cluster_id: u64, successor: &Successor) -> grpcio::Result<()> {
        let env = Arc::new(Environment::new(1));
        let mut server = ServerBuilder::new(Arc::clone(&env))
            .register_service(create_cluster(successor.clone()))
            .build()
            .unwrap();
        let port = server
            .add_listening_port("127.0.0.1:0", ServerCredentials::insecure())
            .unwrap();
        server.start();

        let runtime = Runtime::system("pd", 1).unwrap();
        let channels = Channels::new(&env, Security::disabled());
        let channel = channels
            .to(Recipient::ANY, &format!("127.0.0.1:{port}"))
            .unwrap();

        let member = Identity {
            cluster_id,
            member_id: MEMBER_ID,
        };
        block_on(request(channel, member, TIMEOUT, &runtime))
    }
}
