//! Blocking calls to the etcd API of one PD member, of either kind.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use grpcio::{CallOption, Channel, EnvBuilder, RpcStatusCode};
use kvproto::etcdserverpb::{
    Compare, Compare_CompareTarget, KvClient, LeaseClient, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
};
use kvproto::mvccpb::KeyValue;
use security::{Dial, Recipient, Security};
use txn_types::KeyRange;

use crate::connect::cluster::certificates;
use crate::connect::pd_http::addr_of;
use crate::flags::Target;

const MESSAGE_BYTES_MAX: i32 = 256 << 20;
const KEYS_PER_PAGE: i64 = 1000;

const ELECTION_POLL: Duration = Duration::from_millis(200);
const ELECTION_POLLS: usize = 50;

/// In a range of etcd, this key stands for both the first key and no end.
const UNBOUNDED: &[u8] = b"\0";

/// A connection to one member.
pub(crate) struct Etcd {
    channel: Channel,
    timeout: Duration,
}

impl Etcd {
    /// Connects to the first member of `--pd` that can read.
    pub(crate) fn connect(target: &Target) -> anyhow::Result<Etcd> {
        let env = Arc::new(EnvBuilder::new().name_prefix("etcd").cq_count(1).build());
        let security = Security::new(&certificates(target))?;
        let mut failure = anyhow!("no address is given");

        for url in &target.pd {
            let dial = Dial::new(env.clone(), Recipient::ANY).message_bytes_max(MESSAGE_BYTES_MAX);
            let etcd = Etcd {
                channel: dial.open(&security, addr_of(url)),
                timeout: target.timeout.0,
            };

            match etcd.get("health") {
                Ok(_) => return Ok(etcd),
                Err(error) => failure = error,
            }
        }
        Err(failure.context(format!("failed to reach PD at {}", target.pd.join(","))))
    }

    /// Makes a call, and repeats it while the members elect a leader of etcd.
    pub(crate) fn call<T>(
        &self,
        send: impl Fn(Channel, CallOption) -> grpcio::Result<T>,
    ) -> grpcio::Result<T> {
        let attempt = || {
            send(
                self.channel.clone(),
                CallOption::default().timeout(self.timeout),
            )
        };

        for _ in 0..ELECTION_POLLS {
            match attempt() {
                #[expect(clippy::disallowed_methods, reason = "the calls block too")]
                Err(error) if is_election(&error) => std::thread::sleep(ELECTION_POLL),
                response => return response,
            }
        }
        attempt()
    }

    fn range(&self, request: &RangeRequest) -> anyhow::Result<RangeResponse> {
        self.call(|channel, options| KvClient::new(channel).range_opt(request, options))
            .context("failed to read from etcd")
    }

    pub(crate) fn get(&self, key: &str) -> anyhow::Result<Option<KeyValue>> {
        let mut request = RangeRequest::default();
        request.set_key(key.into());

        Ok(self.range(&request)?.kvs.pop())
    }

    /// Returns the keys with a prefix at one revision, and that revision. `None` means the newest.
    pub(crate) fn scan(
        &self,
        prefix: &str,
        mut revision: Option<i64>,
    ) -> anyhow::Result<(Vec<KeyValue>, i64)> {
        let or_unbounded = |key: Vec<u8>| {
            if key.is_empty() {
                UNBOUNDED.to_vec()
            } else {
                key
            }
        };
        let range = KeyRange::with_prefix(prefix.as_bytes());

        let mut request = RangeRequest::default();
        request.set_key(or_unbounded(range.start));
        request.set_range_end(or_unbounded(range.end));
        request.set_limit(KEYS_PER_PAGE);

        let mut entries = Vec::new();
        loop {
            request.set_revision(revision.unwrap_or(0));
            let page = self.range(&request)?;

            let revision = *revision.get_or_insert(page.get_header().get_revision());
            entries.extend(page.kvs);

            match entries.last() {
                Some(last) if page.more => request.set_key([last.get_key(), b"\0"].concat()),
                _ => return Ok((entries, revision)),
            }
        }
    }

    /// Writes if all conditions hold. Returns the new revision, or `None` if one does not hold.
    pub(crate) fn write(
        &self,
        conditions: Vec<Compare>,
        writes: Vec<RequestOp>,
    ) -> anyhow::Result<Option<i64>> {
        let mut request = TxnRequest::default();
        request.set_compare(conditions.into());
        request.set_success(writes.into());

        let response = self
            .call(|channel, options| KvClient::new(channel).txn_opt(&request, options))
            .context("failed to write to etcd")?;
        Ok(response
            .succeeded
            .then(|| response.get_header().get_revision()))
    }

    /// Returns the TTL in seconds with which a lease was granted, or 0 if it has ended.
    pub(crate) fn lease_seconds(&self, lease_id: i64) -> anyhow::Result<u64> {
        let mut request = LeaseTimeToLiveRequest::default();
        request.set_ID(lease_id);

        let response = self
            .call(|channel, options| {
                LeaseClient::new(channel).lease_time_to_live_opt(&request, options)
            })
            .context("failed to read a lease")?;
        Ok(response.get_grantedTTL().unsigned_abs())
    }

    /// Ends a lease, unless it has ended.
    pub(crate) fn revoke(&self, lease_id: i64) -> anyhow::Result<()> {
        let mut request = LeaseRevokeRequest::default();
        request.set_ID(lease_id);

        let send = |channel, options| LeaseClient::new(channel).lease_revoke_opt(&request, options);

        match self.call(send) {
            Err(grpcio::Error::RpcFailure(status)) if status.code() == RpcStatusCode::NOT_FOUND => {
                Ok(())
            }
            response => response.map(drop).context("failed to revoke a lease"),
        }
    }
}

/// Returns whether etcd itself, and not the connection to it, is unavailable.
fn is_election(error: &grpcio::Error) -> bool {
    let grpcio::Error::RpcFailure(status) = error else {
        return false;
    };

    status.code() == RpcStatusCode::UNAVAILABLE && status.message().starts_with("etcdserver:")
}

/// Returns whether a read has failed because etcd has discarded its revision.
pub(crate) fn is_compacted(error: &anyhow::Error) -> bool {
    let Some(grpcio::Error::RpcFailure(status)) = error.downcast_ref() else {
        return false;
    };

    // A future revision has the same status code.
    status.message().contains("compacted")
}

/// Returns the condition that a key was last written at `revision`, or is absent if that is 0.
pub(crate) fn written_at(key: &str, revision: i64) -> Compare {
    let mut condition = Compare::default();
    condition.set_key(key.into());
    condition.set_target(Compare_CompareTarget::MOD);
    condition.set_mod_revision(revision);
    condition
}

pub(crate) fn put(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> RequestOp {
    let mut operation = RequestOp::default();
    operation.mut_request_put().set_key(key.into());
    operation.mut_request_put().set_value(value.into());
    operation
}

pub(crate) fn delete(key: impl Into<Vec<u8>>) -> RequestOp {
    let mut operation = RequestOp::default();
    operation.mut_request_delete_range().set_key(key.into());
    operation
}

pub(crate) fn delete_prefix(prefix: &str) -> RequestOp {
    let range = KeyRange::with_prefix(prefix.as_bytes());

    let mut operation = delete(range.start);
    operation
        .mut_request_delete_range()
        .set_range_end(range.end);
    operation
}
