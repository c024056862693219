//! `resource_manager.ResourceManager`: resource groups, and the token stream of their clients.
//! The messages carry no header, so no cluster id is checked; errors are returned in the responses.

use futures::future::{Either, select};
use futures::{FutureExt as _, SinkExt as _, StreamExt as _};
use grpcio::{DuplexSink, RequestStream, RpcContext, UnarySink, WriteFlags};
use kvproto::resource_manager::{
    DeleteResourceGroupRequest, DeleteResourceGroupResponse, Error as GroupError,
    GetResourceGroupRequest, GetResourceGroupResponse, KeyspaceIDValue, ListResourceGroupsRequest,
    ListResourceGroupsResponse, PutResourceGroupRequest, PutResourceGroupResponse, ResourceManager,
    TokenBucketsRequest, TokenBucketsResponse,
};
use pd_core::change::Change;
use pd_core::gc::NULL_KEYSPACE;
use pd_core::resource_groups::{self, Put};
use pd_core::state::PdState;
use protobuf::Message;

use super::Service;
use super::keyspace::no_identity;
use super::reply::Rejection;
use super::streams::{malformed, stopped};
use crate::Result;

/// The response body of a successful change.
const DONE: &str = "Success!";
/// Ids of keyspaces have 24 bits. Above, a number means the null keyspace.
const KEYSPACE_ID_MAX: u32 = (1 << 24) - 1;

/// A response with an error field.
trait GroupReply: Message + Default {
    fn put_error(&mut self, error: GroupError);
}

macro_rules! replies {
    ($($message:ty),*) => {
        $(impl GroupReply for $message {
            fn put_error(&mut self, error: GroupError) {
                self.set_error(error);
            }
        })*
    };
}

replies!(
    ListResourceGroupsResponse,
    GetResourceGroupResponse,
    PutResourceGroupResponse,
    DeleteResourceGroupResponse
);

impl ResourceManager for Service {
    fn list_resource_groups(
        &mut self,
        ctx: RpcContext<'_>,
        req: ListResourceGroupsRequest,
        sink: UnarySink<ListResourceGroupsResponse>,
    ) {
        let service = self.clone();
        self.respond_group(&ctx, sink, async move {
            let keyspace_id = keyspace_of(req.get_keyspace_id())?;
            let look = |state: &PdState| resource_groups::list(state.etcd(), keyspace_id);
            let mut response = ListResourceGroupsResponse::default();
            response.set_groups(service.read_groups(look).await?.into());
            for group in response.groups.iter_mut().filter(|_| req.with_ru_stats) {
                service.shared.request_units.fill_stats(keyspace_id, group);
            }
            Ok(response)
        });
    }

    fn get_resource_group(
        &mut self,
        ctx: RpcContext<'_>,
        req: GetResourceGroupRequest,
        sink: UnarySink<GetResourceGroupResponse>,
    ) {
        let service = self.clone();
        self.respond_group(&ctx, sink, async move {
            let keyspace_id = keyspace_of(req.get_keyspace_id())?;
            let name = req.get_resource_group_name();
            let look = |state: &PdState| resource_groups::get(state.etcd(), keyspace_id, name);
            let mut response = GetResourceGroupResponse::default();
            response.set_group(service.read_groups(look).await?);
            if req.with_ru_stats {
                service
                    .shared
                    .request_units
                    .fill_stats(keyspace_id, response.mut_group());
            }
            Ok(response)
        });
    }

    fn add_resource_group(
        &mut self,
        ctx: RpcContext<'_>,
        req: PutResourceGroupRequest,
        sink: UnarySink<PutResourceGroupResponse>,
    ) {
        let service = self.clone();
        self.respond_group(
            &ctx,
            sink,
            async move { service.put_group(req, Put::Add).await },
        );
    }

    fn modify_resource_group(
        &mut self,
        ctx: RpcContext<'_>,
        req: PutResourceGroupRequest,
        sink: UnarySink<PutResourceGroupResponse>,
    ) {
        let service = self.clone();
        self.respond_group(&ctx, sink, async move {
            service.put_group(req, Put::Modify).await
        });
    }

    fn delete_resource_group(
        &mut self,
        ctx: RpcContext<'_>,
        req: DeleteResourceGroupRequest,
        sink: UnarySink<DeleteResourceGroupResponse>,
    ) {
        let service = self.clone();
        self.respond_group(&ctx, sink, async move {
            let keyspace_id = keyspace_of(req.get_keyspace_id())?;
            let bytes = req.compute_size();
            let name = req.get_resource_group_name().to_owned();
            let plan = move |state: &PdState| {
                resource_groups::plan_delete(state.etcd(), keyspace_id, &name)
            };
            service.change_groups(bytes, plan).await?;
            service
                .shared
                .request_units
                .forget(keyspace_id, req.resource_group_name);
            let mut response = DeleteResourceGroupResponse::default();
            response.set_body(DONE.to_owned());
            Ok(response)
        });
    }

    fn acquire_token_buckets(
        &mut self,
        ctx: RpcContext<'_>,
        mut stream: RequestStream<TokenBucketsRequest>,
        mut sink: DuplexSink<TokenBucketsResponse>,
    ) {
        let (shared, stop) = (self.shared.clone(), self.shared.stop.clone());
        ctx.spawn(async move {
            let sent = loop {
                let next = select(stream.next(), stop.wait()).await;
                let Either::Left((next, _)) = next else {
                    break sink.fail(stopped()).await;
                };
                let Some(request) = next else {
                    break sink.close().await;
                };
                let request = match request {
                    Ok(request) => request,
                    Err(error) => match malformed(&error) {
                        Some(status) => break sink.fail(status).await,
                        None => return,
                    },
                };
                let resp = (shared.grant_tokens(request), WriteFlags::default());
                if sink.send(resp).await.is_err() {
                    return;
                }
            };
            drop(sent);
        });
    }
}

impl Service {
    async fn put_group(
        &self,
        mut req: PutResourceGroupRequest,
        put: Put,
    ) -> Result<PutResourceGroupResponse> {
        let bytes = req.compute_size();
        let group = req.take_group();
        let keyspace_id = keyspace_of(group.get_keyspace_id())?;
        let plan =
            move |state: &PdState| resource_groups::plan_put(state.etcd(), keyspace_id, group, put);
        self.change_groups(bytes, plan).await?;
        let mut response = PutResourceGroupResponse::default();
        response.set_body(DONE.to_owned());
        Ok(response)
    }

    async fn read_groups<R>(&self, look: impl FnOnce(&PdState) -> Result<R>) -> Result<R> {
        self.shared.check_running()?;
        self.shared.cluster.read_durable(look).await
    }

    async fn change_groups(
        &self,
        bytes: u32,
        plan: impl FnOnce(&PdState) -> Result<Vec<Change>> + Send + 'static,
    ) -> Result<()> {
        self.shared.check_running()?;
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        let plan = move |state: &PdState| Ok((plan(state)?, ()));
        self.shared.cluster.mutate_sized(bytes, plan).await
    }

    fn respond_group<R: GroupReply>(
        &self,
        ctx: &RpcContext<'_>,
        sink: UnarySink<R>,
        work: impl Future<Output = Result<R>> + Send + 'static,
    ) {
        let complete = |result: Result<R>| match result.map_err(Rejection::from) {
            Ok(response) => Ok(response),
            Err(Rejection::Status(status)) => Err(status),
            Err(Rejection::Header(_, text)) => {
                let mut error = GroupError::default();
                error.set_message(text);
                let mut response = R::default();
                response.put_error(error);
                Ok(response)
            }
        };
        self.shared.deliver(ctx, sink, work.map(complete));
    }
}

pub(super) fn keyspace_of(value: &KeyspaceIDValue) -> Result<u32> {
    no_identity(value.has_keyspace_identity())?;

    Ok(match value.get_value() {
        id if value.has_value() && id <= KEYSPACE_ID_MAX => id,
        _ => NULL_KEYSPACE,
    })
}
