//! Loads a key range by SST ingest: region by region, it stages files on every replica and then
//! asks the leader to ingest them. After any change of the region it stages new files.

use std::time::Duration;

use api_version::ApiVersion;
use futures::executor::block_on;
use grpcio::Channel;
use kvproto::import_sstpb::{ImportSstClient, MultiIngestRequest, SSTMeta};
use txn_types::{KeyRange, TimeStamp};

use super::scope::Scope;
use super::session::{Route, Session, check_region_error};
use super::totals::Totals;
use crate::print_notice;

/// A new region starts after about this many bytes of keys and values.
pub(super) const REGION_BYTES: u64 = 48 << 20;
const SPLITS_PER_CALL: usize = 256;
/// A store may take this long for one file, including the wait for a thread.
pub(super) const STAGING_TIME_MAX: Duration = Duration::from_secs(600);
/// A store may ask for this many pauses before one ingest, while it compacts.
const BUSY_PAUSES: usize = 3000;
const BUSY_PAUSE: Duration = Duration::from_millis(200);
/// How long a store may use timestamps that it has fetched for raw writes, and a margin.
const CACHED_TIMESTAMPS_TIME: Duration = Duration::from_millis(3500);

/// Stages the encoded keys of a range on one store, with the given identity. Returns the files.
pub(super) type Stage<'a> =
    dyn Fn(Channel, &SSTMeta, &KeyRange) -> anyhow::Result<Vec<SSTMeta>> + 'a;

impl Session {
    /// Splits the regions at user keys, and spreads them over the stores.
    pub(super) fn split_at<'a>(
        &self,
        scope: &Scope,
        keys: impl Iterator<Item = &'a Vec<u8>>,
    ) -> anyhow::Result<()> {
        let keys = Vec::from_iter(keys.map(|key| scope.encode(&KeyRange::new(key, b"")).start));
        for keys in keys.chunks(SPLITS_PER_CALL) {
            self.check_stop()?;
            if let Err(error) = block_on(self.pd().split_and_scatter(keys.to_vec())) {
                print_notice(&format!(
                    "warning: failed to split regions in advance: {error}"
                ));
            }
        }
        Ok(())
    }

    /// Sends a message of a client stream. Returns `false` if the call has ended: its response then
    /// says why.
    pub(super) fn send(
        &self,
        sending: impl Future<Output = grpcio::Result<()>>,
    ) -> anyhow::Result<bool> {
        match self.wait(STAGING_TIME_MAX, sending) {
            Err(error) if error.is::<grpcio::Error>() => Ok(false),
            sent => sent.map(|()| true),
        }
    }

    /// Loads a range of encoded keys.
    pub(super) fn load(&self, range: &KeyRange, stage: &Stage<'_>) -> anyhow::Result<()> {
        let mut rest = range.clone();
        loop {
            rest.start = self.retry(|| {
                let route = self.route(&rest.start)?;
                let piece = route.part_of(&rest)?;
                let (mut sst, mut staged) = (SSTMeta::default(), Vec::new());
                sst.set_uuid(vec![0; 16]);
                self.runtime.rng.fill(sst.mut_uuid());
                sst.set_region_id(route.region.get_id());
                sst.set_region_epoch(route.region.get_region_epoch().clone());
                sst.set_api_version(self.api_version.into());
                for peer in route.region.get_peers() {
                    staged =
                        self.on_store(peer.get_store_id(), |channel| stage(channel, &sst, &piece))?;
                }
                self.ingest(route, staged)?;
                Ok(piece.end)
            })?;
            if rest.start == rest.end {
                return Ok(());
            }
        }
    }

    fn ingest(&self, mut route: Route, ssts: Vec<SSTMeta>) -> anyhow::Result<()> {
        if ssts.is_empty() {
            return Ok(());
        }
        let (mut request, mut error) = (MultiIngestRequest::default(), None);
        request.set_ssts(ssts.into());
        for _ in 0..BUSY_PAUSES {
            request.set_context(route.context());
            error = self.on_store(route.leader.get_store_id(), |channel| {
                let client = ImportSstClient::new(channel);
                let response =
                    self.wait(self.stall_timeout(), client.multi_ingest_async(&request)?)?;
                Ok(response.error.into_option())
            })?;
            match &error {
                Some(it) if it.get_not_leader().has_leader() => {
                    route.leader = it.get_not_leader().get_leader().clone()
                }
                Some(it) if it.has_server_is_busy() => {}
                _ => break,
            }
            self.sleep(BUSY_PAUSE);
        }
        check_region_error(error.as_ref())
    }

    /// Compares what was loaded at `ts` with what the cluster has now. Returns what that has shown.
    pub(super) fn check_loaded(
        &self,
        scope: &Scope,
        (ts, expected): (TimeStamp, Totals),
        comparison: Comparison,
        renew: &dyn Fn() -> anyhow::Result<()>,
    ) -> anyhow::Result<&'static str> {
        if scope.is_raw && scope.api_version == ApiVersion::V2 {
            // Until then a client's write could get an older timestamp, and stay hidden.
            self.sleep(CACHED_TIMESTAMPS_TIME);
        }
        if scope.is_raw && comparison.has_other_keys {
            return Ok("the checksum was not compared, because the range may have other raw keys");
        }
        let found = self.checksum(scope, ts, renew)?;
        if found == expected {
            Ok("the checksum matches")
        } else if comparison.has_new_prefix
            && (found.pairs, found.bytes) == (expected.pairs, expected.bytes)
        {
            Ok("the pairs and bytes match; the checksum differs with the id of the keyspace")
        } else if found.pairs < expected.pairs && comparison.may_expire {
            Ok(
                "the cluster has fewer pairs, as is expected if some have expired; the checksum was not compared",
            )
        } else {
            anyhow::bail!("the cluster has {found}, but should have {expected}")
        }
    }
}

/// The reasons why the checksum of loaded data may differ.
#[derive(Clone, Copy, Default)]
pub(super) struct Comparison {
    pub(super) has_other_keys: bool,
    pub(super) has_new_prefix: bool,
    pub(super) may_expire: bool,
}
