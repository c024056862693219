//! The RPCs of `keyspacepb.Keyspace`. Keyspaces are created through the HTTP API.

use futures::future::{Either, select};
use futures::{FutureExt as _, SinkExt as _};
use grpcio::{RpcContext, RpcStatus, ServerStreamingSink, UnarySink, WriteFlags};
use kvproto::keyspacepb::{
    GetAllKeyspacesRequest, GetAllKeyspacesResponse, Keyspace, KeyspaceMeta,
    LoadKeyspaceByIDRequest, LoadKeyspaceRequest, LoadKeyspaceResponse, LookupKeyspaceRequest,
    LookupKeyspaceResponse, UpdateKeyspaceStateRequest, UpdateKeyspaceStateResponse,
    WatchKeyspacesRequest, WatchKeyspacesResponse,
};
use kvproto::pdpb::RequestHeader;
use pd_core::Cluster;
use pd_core::keyspaces::{ConfigChange, Keyspaces};
use pd_core::state::PdState;

use super::Service;
use crate::{Error, Result};

impl Keyspace for Service {
    fn load_keyspace(
        &mut self,
        ctx: RpcContext<'_>,
        req: LoadKeyspaceRequest,
        sink: UnarySink<LoadKeyspaceResponse>,
    ) {
        let service = self.clone();
        self.respond(&ctx, sink, async move {
            no_namespace(req.has_namespace())?;
            let look = |keyspaces: &Keyspaces| keyspaces.by_name(req.get_name()).cloned();
            let mut response = LoadKeyspaceResponse::default();
            response.set_keyspace(service.look_up(req.get_header(), look).await?);
            Ok(response)
        });
    }

    fn lookup_keyspace(
        &mut self,
        ctx: RpcContext<'_>,
        req: LookupKeyspaceRequest,
        sink: UnarySink<LookupKeyspaceResponse>,
    ) {
        let service = self.clone();
        self.respond(&ctx, sink, async move {
            let look = |keyspaces: &Keyspaces| keyspaces.by_name(req.get_name()).cloned();
            let found = service.look_up(req.get_header(), look).await?;
            let mut response = LookupKeyspaceResponse::default();
            response.mut_keyspaces().push(found);
            Ok(response)
        });
    }

    fn load_keyspace_by_id(
        &mut self,
        ctx: RpcContext<'_>,
        req: LoadKeyspaceByIDRequest,
        sink: UnarySink<LoadKeyspaceResponse>,
    ) {
        let service = self.clone();
        self.respond(&ctx, sink, async move {
            let look = |keyspaces: &Keyspaces| {
                no_identity(req.has_keyspace_identity())?;
                keyspaces.by_id(req.get_id()).cloned()
            };
            let mut response = LoadKeyspaceResponse::default();
            response.set_keyspace(service.look_up(req.get_header(), look).await?);
            Ok(response)
        });
    }

    fn get_all_keyspaces(
        &mut self,
        ctx: RpcContext<'_>,
        req: GetAllKeyspacesRequest,
        sink: UnarySink<GetAllKeyspacesResponse>,
    ) {
        let service = self.clone();
        self.respond(&ctx, sink, async move {
            let look = |keyspaces: &Keyspaces| {
                no_namespace(req.has_namespace())?;
                no_identity(req.has_start_keyspace_identity())?;
                let page = keyspaces.page(req.get_start_id(), req.get_limit());
                Ok(page.cloned().collect::<Vec<_>>())
            };
            let mut response = GetAllKeyspacesResponse::default();
            response.set_keyspaces(service.look_up(req.get_header(), look).await?.into());
            Ok(response)
        });
    }

    fn update_keyspace_state(
        &mut self,
        ctx: RpcContext<'_>,
        req: UpdateKeyspaceStateRequest,
        sink: UnarySink<UpdateKeyspaceStateResponse>,
    ) {
        let service = self.clone();
        self.respond(&ctx, sink, async move {
            service.shared.check_header(req.get_header())?;
            let unix_seconds = service.unix_nanos() / 1_000_000_000;
            let plan = move |state: &PdState| {
                state.check_bootstrapped()?;
                no_identity(req.has_keyspace_identity())?;
                let keyspaces = state.keyspaces();
                keyspaces.plan_state(req.get_id(), req.get_state(), unix_seconds)
            };
            let mut response = UpdateKeyspaceStateResponse::default();
            response.set_keyspace(service.shared.cluster.mutate(plan).await?);
            Ok(response)
        });
    }

    fn watch_keyspaces(
        &mut self,
        ctx: RpcContext<'_>,
        req: WatchKeyspacesRequest,
        sink: ServerStreamingSink<WatchKeyspacesResponse>,
    ) {
        let watching = watch(self.clone(), req, sink);
        ctx.spawn(watching.map(drop));
    }
}

/// Keyspaces as they are, then as they change. A client that reads slowly skips what happened in
/// between, and nothing is kept for it.
async fn watch(
    service: Service,
    req: WatchKeyspacesRequest,
    mut sink: ServerStreamingSink<WatchKeyspacesResponse>,
) -> grpcio::Result<()> {
    let shared = &service.shared;
    let mut groups = shared.cluster.groups();
    let mut cursor = 0;
    let end: RpcStatus = loop {
        let look = |keyspaces: &Keyspaces| Ok(keyspaces.changed_after(cursor));
        let (changed, next) = match service.look_up(req.get_header(), look).await {
            Ok(found) => found,
            // The error is sent in the header of a single, final response, or ends the stream.
            Err(error) => match service.complete::<WatchKeyspacesResponse>(Err(error)) {
                Ok(response) => {
                    sink.send((response, WriteFlags::default())).await?;
                    return sink.close().await;
                }
                Err(status) => break status,
            },
        };
        if changed.is_empty() {
            let next_group = Box::pin(Cluster::next_group(&mut groups));
            match select(next_group, shared.stop.wait()).await {
                Either::Left((Ok(()), _)) => continue,
                Either::Left((Err(_), _)) | Either::Right(_) => break super::streams::stopped(),
            }
        }
        cursor = next;
        let mut response = WatchKeyspacesResponse::default();
        response.set_keyspaces(changed.into());
        response.set_header(shared.header());
        sink.send((response, WriteFlags::default())).await?;
    };
    sink.fail(end).await
}

/// Operations of the HTTP API.
impl Service {
    /// Changes entries of a keyspace's configuration, all or none.
    pub(crate) async fn configure_keyspace(
        &self,
        name: String,
        config: Vec<ConfigChange>,
    ) -> Result<KeyspaceMeta> {
        let plan = move |state: &PdState| {
            state.check_bootstrapped()?;
            state.keyspaces().plan_config(&name, config)
        };
        self.shared.cluster.mutate(plan).await
    }

    async fn look_up<R>(
        &self,
        header: &RequestHeader,
        look: impl FnOnce(&Keyspaces) -> Result<R>,
    ) -> Result<R> {
        self.shared.check_header(header)?;
        let look = |state: &PdState| {
            state.check_bootstrapped()?;
            look(state.keyspaces())
        };
        self.shared.cluster.read_durable(look).await
    }
}

pub(super) fn no_identity(named: bool) -> Result<()> {
    if named {
        let text = "keyspace identities are not supported: name the keyspace by its id";
        return Err(Error::Refused(text.to_owned()));
    }
    Ok(())
}

fn no_namespace(named: bool) -> Result<()> {
    if named {
        let text = "there are no namespaces of keyspaces";
        return Err(Error::Refused(text.to_owned()));
    }
    Ok(())
}
