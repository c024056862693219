//! Loads a key range by SST ingest: region by region, it stages files on the replicas and then asks
//! the leader to ingest them.
//!
//! 1. Staged files are bound to an epoch of their region. While that lasts, a repeated attempt
//!    stages them only on the stores that lack them.
//! 2. A store that stays unreachable is left out if a quorum remains. Its replica stops at the
//!    entry of the ingest, and gets a snapshot.
//! 3. Files whose ingest is in doubt are never named again: replicas delete them when they apply
//!    that entry, and would lack them for a second one. Nor are they discarded.
//! 4. All other files are discarded when the load gives them up.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api_version::ApiVersion;
use client::Located;
use cluster_control::{DISCARD, RegionGroup};
use grpcio::{CallOption, Channel};
use kvproto::errorpb;
use kvproto::import_sstpb::{ImportSstClient, MultiIngestRequest, SSTMeta};
use parking_lot::Mutex;
use runtime::Instant;
use txn_types::KeyRange;

use crate::error::{Attempt, Failure};
use crate::keys::Keys;
use crate::session::Session;
use crate::{Error, KeyKind, Result};

/// A new region starts after about this many bytes of keys and values.
pub(crate) const REGION_BYTES: u64 = 48 << 20;
const SPLITS_PER_CALL: usize = 256;

/// A store may take this long for one file, including the wait for a thread.
pub(crate) const STAGING_TIME_MAX: Duration = Duration::from_secs(600);

/// A store may ask for this many pauses before one ingest, while it compacts.
const BUSY_PAUSES: usize = 3000;
/// After this many, the user gets the reason.
const SILENT_BUSY_PAUSES: usize = 25;
const BUSY_PAUSE: Duration = Duration::from_millis(200);

/// A store is left out after it has been unreachable for this long, which outlasts a restart.
const LEFT_OUT_AFTER: Duration = Duration::from_secs(5);
/// It is tried again after this time.
const LEFT_OUT_FOR: Duration = Duration::from_secs(60);

/// Bounds the copies that ingests in doubt can leave on a store, for one part of a range.
const DOUBTFUL_INGESTS_MAX: usize = 8;

const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a store may use timestamps that it has fetched for raw writes, and a margin.
const CACHED_TIMESTAMPS_TIME: Duration = Duration::from_millis(3500);

const UUID_BYTES: usize = 16;

/// Stages the keys of a range on one store, with the given identity. Returns the files.
pub(crate) type Stage<'a> = dyn Fn(&Channel, &SSTMeta, &KeyRange) -> Attempt<Vec<SSTMeta>> + 'a;

/// The files for one epoch of one region.
struct Staged {
    /// Their uuid, region and epoch.
    identity: SSTMeta,
    /// They are the same on each store.
    files: Vec<SSTMeta>,
    /// The stores that have all files.
    complete: BTreeSet<u64>,
    /// The stores that may have any.
    tried: BTreeSet<u64>,
}

impl Staged {
    fn is_for(&self, located: &Located) -> bool {
        self.identity.get_region_id() == located.region().get_id()
            && self.identity.get_region_epoch() == located.region().get_region_epoch()
    }
}

/// What has become of a request to ingest.
enum Ingest {
    Done,
    /// It has not been proposed.
    Rejected(Failure),
    InDoubt(Failure),
}

/// Loads ranges for the workers of one job.
pub(crate) struct Loader<'a> {
    session: &'a Session<'a>,
    /// Since when each store has been unreachable.
    unreachable: Mutex<BTreeMap<u64, Instant>>,
}

impl<'a> Loader<'a> {
    pub(crate) fn new(session: &'a Session<'a>) -> Loader<'a> {
        Loader {
            session,
            unreachable: Mutex::default(),
        }
    }

    /// Splits the regions at `starts`, and spreads them over the stores.
    pub(crate) fn split_at(&self, keys: Keys, starts: &[Vec<u8>]) -> Result<()> {
        let session = self.session;
        let encode = |key: &Vec<u8>| keys.encode(&KeyRange::new(key, b"")).start;

        for starts in starts.chunks(SPLITS_PER_CALL) {
            let split = session
                .pd()
                .split_and_scatter(starts.iter().map(encode).collect());

            if let Some(Err(error)) = session.wait_up_to(STAGING_TIME_MAX, split)? {
                let warning = format!("failed to split regions in advance: {error}");
                session.monitor().warn(&warning);
            }
        }
        Ok(())
    }

    /// Waits until a client's write is sure to replace a pair that has been loaded.
    pub(crate) fn until_writable(&self, keys: Keys) {
        // A store of an earlier version goes on using the timestamps that it has cached.
        if keys.kind == KeyKind::Raw && keys.api_version == ApiVersion::V2 {
            self.session.sleep(CACHED_TIMESTAMPS_TIME);
        }
    }

    pub(crate) fn load(&self, keys: Keys, range: &KeyRange, stage: &Stage<'_>) -> Result<()> {
        let mut rest = range.clone();

        loop {
            let end = self.load_first_region(keys, &rest, stage)?;
            if end == rest.end {
                return Ok(());
            }
            rest.start = end;
        }
    }

    /// Loads the keys of `range` that are in the region of its start, and returns their end.
    fn load_first_region(
        &self,
        keys: Keys,
        range: &KeyRange,
        stage: &Stage<'_>,
    ) -> Result<Vec<u8>> {
        let session = self.session;
        let mut kept: Option<Staged> = None;
        let mut doubtful_ingests = 0;

        let result = session.retry(|| {
            let located = session.locate(keys, range)?;
            if let Some(outdated) = kept.take_if(|staged| !staged.is_for(&located)) {
                self.discard(&outdated);
            }

            let staged = kept.get_or_insert_with(|| self.nothing_staged(&located));
            if let Err(failure) = self.stage_on_replicas(&located, staged, stage) {
                session.client().invalidate(&located);
                return Err(failure);
            }

            match self.ingest(&located, &staged.files) {
                Ingest::Done => {
                    kept = None;
                    Ok(located.keys().end.clone())
                }
                Ingest::Rejected(failure) => Err(failure),
                Ingest::InDoubt(failure) => {
                    kept = None;
                    doubtful_ingests += 1;
                    Err(unless_too_often(failure, doubtful_ingests))
                }
            }
        });

        if let Some(abandoned) = kept {
            self.discard(&abandoned);
        }
        result
    }

    fn nothing_staged(&self, located: &Located) -> Staged {
        let mut identity = SSTMeta::default();
        identity.set_uuid(vec![0; UUID_BYTES]);
        self.session.runtime().rng.fill(identity.mut_uuid());
        identity.set_region_id(located.region().get_id());
        identity.set_region_epoch(located.region().get_region_epoch().clone());
        identity.set_api_version(self.session.cluster.api_version.into());

        Staged {
            identity,
            files: Vec::new(),
            complete: BTreeSet::new(),
            tried: BTreeSet::new(),
        }
    }

    fn stage_on_replicas(
        &self,
        located: &Located,
        staged: &mut Staged,
        stage: &Stage<'_>,
    ) -> Attempt<()> {
        let left_out = self.left_out_of(located);

        for peer in located.region().get_peers() {
            let store_id = peer.get_store_id();
            if staged.complete.contains(&store_id) || left_out.contains(&store_id) {
                continue;
            }
            staged.tried.insert(store_id);

            let call = |channel: &Channel| stage(channel, &staged.identity, located.keys());
            let result = self.session.on_store(store_id, call);
            self.record_reach(store_id, &result);

            staged.files = result?;
            staged.complete.insert(store_id);
        }
        Ok(())
    }

    fn record_reach<T>(&self, store_id: u64, result: &Attempt<T>) {
        let mut unreachable = self.unreachable.lock();

        match result {
            Err(Failure::Disconnected(_)) => {
                unreachable.entry(store_id).or_insert(self.session.now());
            }
            _ => {
                unreachable.remove(&store_id);
            }
        }
    }

    /// Returns the unreachable stores of a region, if it can do without them.
    fn left_out_of(&self, located: &Located) -> BTreeSet<u64> {
        let session = self.session;
        let now = session.now();

        let mut unreachable = self.unreachable.lock();
        unreachable.retain(|_, since| now - *since < LEFT_OUT_AFTER + LEFT_OUT_FOR);

        let peers = located.region().get_peers();
        let is_down = |store_id: &u64| {
            let since = unreachable.get(store_id);
            since.is_some_and(|since| now - *since >= LEFT_OUT_AFTER)
        };
        let down: BTreeSet<u64> = peers
            .iter()
            .map(|peer| peer.store_id)
            .filter(is_down)
            .collect();

        let group = RegionGroup::of(peers.iter().map(|peer| (peer.store_id, peer.get_role())));
        let can_do_without = session.cluster.ingests_with_a_quorum()
            && group.has_quorum(|store_id| !down.contains(&store_id))
            && !down.contains(&located.leader().store_id);
        if !can_do_without {
            return BTreeSet::new();
        }

        for store_id in &down {
            session.storages.warnings.report(&format!(
                "store {store_id} is unreachable; its replicas will get the data by snapshots"
            ));
        }
        down
    }

    fn ingest(&self, located: &Located, files: &[SSTMeta]) -> Ingest {
        if files.is_empty() {
            return Ingest::Done;
        }

        let session = self.session;
        let mut request = MultiIngestRequest::default();
        request.set_context(located.context());
        request.set_ssts(files.into());

        let call = |channel: &Channel| {
            let client = ImportSstClient::new(channel.clone());
            let response = session.wait(client.multi_ingest_async(&request)?)?;
            Ok(response.error.into_option())
        };

        let mut pauses = 0;
        let error = loop {
            match session.on_store(located.leader().get_store_id(), call) {
                Ok(None) => return Ingest::Done,
                Ok(Some(error)) if error.has_server_is_busy() && pauses < BUSY_PAUSES => {
                    if pauses >= SILENT_BUSY_PAUSES {
                        let reason = error.get_server_is_busy().get_reason();
                        session
                            .storages
                            .warnings
                            .report(&format!("a store delays the ingest: {reason}"));
                    }
                }
                Ok(Some(error)) => break error,
                Err(failure) => {
                    session.client().invalidate(located);
                    return Ingest::InDoubt(failure);
                }
            }

            pauses += 1;
            session.sleep(BUSY_PAUSE);
            if let Err(error) = session.check_stop() {
                return Ingest::Rejected(error.into());
            }
        };

        match error.get_not_leader().leader.as_ref() {
            Some(leader) => session.client().set_leader(located, leader),
            None => session.client().invalidate(located),
        }

        let failure = Failure::of_region_error(&error);
        match may_have_been_proposed(&error) {
            true => Ingest::InDoubt(failure),
            false => Ingest::Rejected(failure),
        }
    }

    /// Deletes staged files, also after the job was stopped.
    fn discard(&self, staged: &Staged) {
        // A store may have one file of an attempt that has failed at the other.
        let mut request = MultiIngestRequest::default();
        for cf in ["default", "write"] {
            let mut file = staged.identity.clone();
            file.set_cf_name(cf.to_owned());
            request.mut_ssts().push(file);
        }

        let stores = staged.tried.iter();
        for channel in stores.filter_map(|store_id| self.session.open_channel(*store_id)) {
            // A file that stays is deleted when its region changes, or after a day.
            let options = CallOption::default().timeout(DISCARD_TIMEOUT);
            let _ = grpcio::Client::new(channel).unary_call(&DISCARD, &request, options);
        }
    }
}

/// `stale_command` also says that the leader lacks the files, so that they must be staged anew.
fn may_have_been_proposed(error: &errorpb::Error) -> bool {
    error.has_stale_command() || error.has_undetermined_result() || error.has_region_not_found()
}

fn unless_too_often(failure: Failure, doubtful_ingests: usize) -> Failure {
    match failure {
        Failure::Transient(cause) | Failure::Disconnected(cause)
            if doubtful_ingests >= DOUBTFUL_INGESTS_MAX =>
        {
            Error::Unavailable(format!("{doubtful_ingests} ingests have failed: {cause}")).into()
        }
        failure => failure,
    }
}

impl Session<'_> {
    /// Sends a message of a client stream. Returns `false` if the call has ended: its response then
    /// says why.
    pub(crate) fn send(&self, sending: impl Future<Output = grpcio::Result<()>>) -> Attempt<bool> {
        match self.wait_up_to(STAGING_TIME_MAX, sending)? {
            Some(result) => Ok(result.is_ok()),
            None => Err(Failure::Transient("it takes no data".to_owned())),
        }
    }
}
