//! Sends requests to the leader of one key's region, and retries region errors as clients do.

use std::cell::RefCell;

use anyhow::{bail, ensure};
use grpcio::ClientUnaryReceiver;
use kvproto::kvrpcpb::{self, APIVersion, Context};
use kvproto::pdpb::{GetRegionRequest, GetStoreRequest};
use kvproto::tikvpb::TikvClient;
use kvproto::{coprocessor, errorpb};

use super::Target;
use super::target::{TIMEOUT, call_option};
use crate::Wait;

/// The API that a key belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// RawKV.
    Raw,
    /// Transactions.
    Txn,
}

/// A unary request of `tikvpb.Tikv`.
pub trait StoreRequest {
    /// The type of its response.
    type Response: Unpin;

    /// Sends the request with a context.
    fn start(
        &mut self,
        client: &TikvClient,
        context: Context,
    ) -> grpcio::Result<ClientUnaryReceiver<Self::Response>>;

    /// Takes the region error out of a response.
    fn take_region_error(response: &mut Self::Response) -> Option<errorpb::Error>;
}

macro_rules! store_requests {
    ($($method:ident($request:ty) -> $response:ty;)*) => {$(
        impl StoreRequest for $request {
            type Response = $response;

            fn start(
                &mut self,
                client: &TikvClient,
                context: Context,
            ) -> grpcio::Result<ClientUnaryReceiver<Self::Response>> {
                self.set_context(context);
                client.$method(self, call_option())
            }

            fn take_region_error(response: &mut Self::Response) -> Option<errorpb::Error> {
                response.region_error.take()
            }
        }
    )*};
}

store_requests! {
    coprocessor_async_opt(coprocessor::Request) -> coprocessor::Response;
    kv_batch_rollback_async_opt(kvrpcpb::BatchRollbackRequest) -> kvrpcpb::BatchRollbackResponse;
    kv_pessimistic_lock_async_opt(kvrpcpb::PessimisticLockRequest)
        -> kvrpcpb::PessimisticLockResponse;
    kv_pessimistic_rollback_async_opt(kvrpcpb::PessimisticRollbackRequest)
        -> kvrpcpb::PessimisticRollbackResponse;
    kv_prewrite_async_opt(kvrpcpb::PrewriteRequest) -> kvrpcpb::PrewriteResponse;
    raw_delete_range_async_opt(kvrpcpb::RawDeleteRangeRequest) -> kvrpcpb::RawDeleteRangeResponse;
    raw_get_async_opt(kvrpcpb::RawGetRequest) -> kvrpcpb::RawGetResponse;
    raw_put_async_opt(kvrpcpb::RawPutRequest) -> kvrpcpb::RawPutResponse;
    split_region_async_opt(kvrpcpb::SplitRegionRequest) -> kvrpcpb::SplitRegionResponse;
}

/// The leader of a region, as PD knew it.
#[derive(Clone)]
pub(super) struct Leader {
    pub(super) address: String,
    pub(super) context: Context,
    client: TikvClient,
}

/// The region that has a key, through splits and changes of its leader.
pub struct Region<'a> {
    target: &'a Target,
    /// The key, in the form of region boundaries.
    region_key: Vec<u8>,
    /// `None` before the first request, and after a region error.
    leader: RefCell<Option<Leader>>,
}

impl<'a> Region<'a> {
    /// Returns the region of `key`. The first request locates it.
    #[must_use]
    pub fn of(target: &'a Target, kind: KeyKind, key: &[u8]) -> Region<'a> {
        // Only the raw keys of API V1 are compared with region boundaries as they are.
        let mut region_key = Vec::new();
        if kind == KeyKind::Raw && target.api_version != APIVersion::V2 {
            region_key.extend_from_slice(key);
        } else {
            codec::bytes::encode_bytes(&mut region_key, key);
        }

        Region {
            target,
            region_key,
            leader: RefCell::new(None),
        }
    }

    /// Sends a request until its response has no region error.
    ///
    /// # Errors
    ///
    /// Fails on a gRPC error, on a request that is too large, and if region errors persist.
    pub async fn call<R: StoreRequest>(&self, mut request: R) -> anyhow::Result<R::Response> {
        let mut wait = Wait::up_to(TIMEOUT);

        loop {
            let leader = self.leader().await?;
            let mut response = request.start(&leader.client, leader.context)?.await?;

            let Some(error) = R::take_region_error(&mut response) else {
                return Ok(response);
            };
            if error.has_raft_entry_too_large() || wait.is_over() {
                bail!("{error:?}");
            }

            if !error.has_server_is_busy() {
                self.leader.take();
            }
            wait.until_next_poll().await;
        }
    }

    /// Returns the cached leader, or waits until PD knows one.
    pub(super) async fn leader(&self) -> anyhow::Result<Leader> {
        let mut wait = Wait::up_to(TIMEOUT);

        loop {
            let cached = self.leader.borrow().clone();
            if let Some(leader) = cached {
                return Ok(leader);
            }

            match self.ask_pd().await? {
                Some(leader) => *self.leader.borrow_mut() = Some(leader),
                None => {
                    ensure!(!wait.is_over(), "PD knows no leader of the region");
                    wait.until_next_poll().await;
                }
            }
        }
    }

    /// Returns `None` while PD lacks the region or its leader, as it does right after a split.
    async fn ask_pd(&self) -> anyhow::Result<Option<Leader>> {
        let (pd, header) = self.target.pd_client().await?;

        let mut request = GetRegionRequest::default();
        request.set_header(header.clone());
        request.set_region_key(self.region_key.clone());
        let located = pd.get_region_async_opt(&request, call_option())?.await?;

        let peer = located.get_leader();
        if peer.get_store_id() == 0 {
            return Ok(None);
        }

        let mut request = GetStoreRequest::default();
        request.set_header(header);
        request.set_store_id(peer.get_store_id());
        let store = pd.get_store_async_opt(&request, call_option())?.await?;
        ensure!(store.has_store(), "{store:?}");

        let mut context = Context::default();
        context.set_api_version(self.target.api_version);
        context.set_region_id(located.get_region().get_id());
        context.set_region_epoch(located.get_region().get_region_epoch().clone());
        context.set_peer(peer.clone());

        let address = store.get_store().get_address().to_owned();
        Ok(Some(Leader {
            client: TikvClient::new(self.target.connect(&address)),
            address,
            context,
        }))
    }

    /// Splits the region at transactional keys.
    pub async fn split_at(&self, keys: Vec<Vec<u8>>) -> anyhow::Result<()> {
        let mut request = kvrpcpb::SplitRegionRequest::default();
        request.set_split_keys(keys.into());

        let response = self.call(request).await?;
        ensure!(
            response.errors.is_empty(),
            "{:.500}",
            format!("{:?}", response.errors)
        );
        Ok(())
    }
}
