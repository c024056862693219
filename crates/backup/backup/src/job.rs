//! Runs one backup request: region by region, and part by part within a region.

use std::time::Duration;

use api_version::ApiVersion;
use cluster_control::encryption::{BACKUP_NEEDS_KEY, is_plaintext};
use cluster_control::extension::Extension as _;
use cluster_control::transfer::Frame;
use cluster_control::{DigestRequest, PartDigests};
use concurrency_manager::KeySpan;
use engine_traits::{Cf, Compression, KvEngine};
use external_storage::{Cipher, IV_BYTES, Opener, RateLimiter, sha256};
use kv::{Engine as _, Snapshot, SnapshotContext};
use kvproto::brpb::{BackupRequest, BackupResponse, CompressionType, File};
use pd_client::{GcScope, PdClient as _};
use raftkv::Replica;
use runtime::Instant;
use txn_types::{KeyRange, TsSet, first_key_from};

use crate::digest::{Copied, TxnDigest};
use crate::error::{Error, Result};
use crate::output::{Output, Responses};
use crate::part::Part;
use crate::scan::{DEFAULT_RAW_PREFIX, Entries as _, RawKeys, RawScan, Scan, TxnScan, bound};
use crate::service::BackupParts;

/// BR sets no GC barrier for `backup txn`, so the store holds one until this long after a request.
const BARRIER_TTL: Duration = Duration::from_secs(300);
const BARRIER_RENEWAL: Duration = Duration::from_secs(60);

pub(crate) struct Job<'a, E: KvEngine> {
    store: &'a BackupParts<E>,
    request: &'a BackupRequest,
    scan: Scan,
    digests: Option<DigestRequest>,
    output: Output<'a>,
    barrier_due: Instant,
}

/// Returns the ranges of user keys that a request names.
pub(crate) fn ranges_of(request: &BackupRequest) -> Vec<KeyRange> {
    match request.get_sub_ranges() {
        [] => vec![KeyRange::new(
            request.get_start_key(),
            request.get_end_key(),
        )],
        ranges => Vec::from_iter(
            ranges
                .iter()
                .map(|it| KeyRange::new(&it.start_key, &it.end_key)),
        ),
    }
}

/// Returns whether the store writes the files itself, instead of streaming or discarding them.
pub(crate) fn has_storage(request: &BackupRequest, responses: &Responses) -> bool {
    matches!(responses, Responses::Plain(_)) && !request.get_storage_backend().has_noop()
}

fn scan_of(request: &BackupRequest, from: ApiVersion, now_secs: u64) -> Result<Scan> {
    let (start_ts, end_ts) = (request.get_start_version(), request.get_end_version());
    if !request.get_is_raw_kv() {
        if start_ts >= end_ts {
            return Err(Error::failed("end_version must be above start_version"));
        }
        let resolved = TsSet::from_u64s(request.get_context().get_resolved_locks());
        let raw_keys = match DigestRequest::of(request) {
            Some(digests) if digests.rejects_raw_keys => RawKeys::Rejected,
            _ => RawKeys::Skipped,
        };

        return Ok(Scan::Txn(TxnScan {
            start_ts: start_ts.into(),
            end_ts: end_ts.into(),
            resolved,
            raw_keys,
        }));
    }
    let cf = match request.get_cf() {
        "" | "default" => Cf::Default,
        "write" if from == ApiVersion::V1 => Cf::Write,
        name => {
            return Err(Error::Failed(format!(
                "the column family {name:?} cannot be backed up"
            )));
        }
    };
    if start_ts != 0 {
        return Err(Error::failed("a raw backup cannot be incremental"));
    }
    let to = ApiVersion::from(request.get_dst_api_version());
    let is_raw = |it: &KeyRange| KeyRange::with_prefix(b"r").intersection(it).as_ref() == Some(it);
    if (to != from && to != ApiVersion::V2)
        || (from == ApiVersion::V2 && !ranges_of(request).iter().all(is_raw))
    {
        return Err(Error::Failed(format!(
            "invalid backup version: a store of API {from:?} cannot back up this raw range as {to:?}"
        )));
    }
    Ok(Scan::Raw(RawScan {
        cf,
        from,
        to,
        now_secs,
        digests: DigestRequest::of(request),
    }))
}

/// Returns the keys of `range` below `next`, or all of them without one.
fn up_to(range: &KeyRange, next: Option<Vec<u8>>) -> KeyRange {
    KeyRange {
        start: range.start.clone(),
        end: next.unwrap_or_else(|| range.end.clone()),
    }
}

/// Returns whether a range between region boundaries is too narrow for any encoded key.
fn has_no_encoded_key(range: &KeyRange) -> bool {
    !range.end.is_empty() && first_key_from(&range.end) <= first_key_from(&range.start)
}

impl<'a, E: KvEngine> Job<'a, E> {
    pub(crate) fn new(
        store: &'a BackupParts<E>,
        storages: &Opener,
        request: &'a BackupRequest,
        responses: &'a mut Responses,
    ) -> Result<Self> {
        let (current, runtime) = (store.pd.cluster_id(), &store.runtime);
        if ![0, current].contains(&request.get_cluster_id()) {
            let request = request.get_cluster_id();
            return Err(Error::ClusterId { current, request });
        }
        Cipher::new(request.get_cipher_info(), &[0; IV_BYTES])?;
        let backend = request.get_storage_backend();

        // With the `noop` backend the store returns only totals and digests.
        if store.needs_key && !backend.has_noop() && is_plaintext(request.get_cipher_info()) {
            return Err(Error::failed(BACKUP_NEEDS_KEY));
        }

        let has_storage = has_storage(request, responses);
        Ok(Job {
            scan: scan_of(
                request,
                store.api_version,
                runtime.clock.unix_millis() / 1000,
            )?,
            digests: DigestRequest::of(request),
            output: Output {
                responses,
                storage: has_storage
                    .then(|| storages.open_for_client(&store.policy, backend))
                    .transpose()?,
                limiter: RateLimiter::new(runtime),
                data_files: store.temp.data_files().clone(),
            },
            store,
            request,
            barrier_due: runtime.clock.now(),
        })
    }

    pub(crate) async fn run(mut self) -> Result<()> {
        let mut replicas = self.store.engine.replicas();
        replicas.retain(|it| it.is_leader || self.request.get_replica_read());
        let range_of = |it: &Replica| KeyRange::new(&it.region.start_key, &it.region.end_key);
        for range in ranges_of(self.request) {
            let range = if self.scan.encodes_keys() {
                range.encoded()
            } else {
                range
            };
            let first = replicas.partition_point(|it| !range_of(it).ends_after(&range.start));
            for replica in &replicas[first..] {
                let Some(range) = range.intersection(&range_of(replica)) else {
                    break;
                };
                if self.scan.encodes_keys() && has_no_encoded_key(&range) {
                    continue;
                }

                match self.back_up_region(replica, range).await {
                    Err(error @ (Error::Region(_) | Error::Locked(_))) => {
                        self.output
                            .responses
                            .send(Frame::Message(error.response()))
                            .await?;
                    }
                    done => done?,
                }
            }
        }
        Ok(())
    }

    /// Takes a snapshot in which no transaction can still commit at or below the backup.
    async fn snapshot(
        &mut self,
        replica: &Replica,
        range: &KeyRange,
    ) -> Result<impl Snapshot + use<E>> {
        let mut context = SnapshotContext::new(replica.ctx.clone());
        context.ctx.set_replica_read(!replica.is_leader);
        let Scan::Txn(scan) = &self.scan else {
            return Ok(self.store.engine.async_snapshot(context).await?);
        };
        let (concurrency, start, end) = (
            &self.store.concurrency,
            bound(&range.start),
            bound(&range.end),
        );
        concurrency.renew_limit_for(scan.end_ts).await;
        concurrency
            .update_max_ts(scan.end_ts, "backup")
            .map_err(Error::failed)?;
        concurrency.check_range(start.as_ref(), end.as_ref(), |key, it| {
            scan.check_lock(key, &it.lock)
        })?;
        context.start_ts = scan.end_ts;
        if !replica.is_leader {
            context.key_ranges = vec![(start.unwrap_or_default(), end.unwrap_or_default())];
        }
        let snapshot = self.store.engine.async_snapshot(context).await?;
        scan.check_locks(&snapshot, range)?;
        Ok(snapshot)
    }

    async fn back_up_region(&mut self, replica: &Replica, mut rest: KeyRange) -> Result<()> {
        let store = self.store;
        let snapshot = self.snapshot(replica, &rest).await?;

        loop {
            self.hold_gc_back().await;

            let engine = store.engine.kv_engine();
            let mut part = Part::new(engine, &store.temp, self.compression(), store.part_bytes);
            part.is_throttled = self.request.get_rate_limit() > 0;

            let read = self.read_part(&snapshot, &rest, &mut part);
            // GC may be the cause of a failed scan, too.
            self.check_safe_point(&rest)?;
            let (covered, digests) = read?;

            let range = self.user_range(&covered);
            let name = self.base_name(replica, &range);
            let mut response = BackupResponse::default();
            for (mut file, sst) in part.finish()? {
                self.describe(&mut file, &name, &range);
                if let Some(sst) = sst {
                    self.output
                        .store(self.request, sst.path(), &mut file)
                        .await?;
                }
                response.mut_files().push(file);
            }

            response.set_api_version(self.request.get_dst_api_version());
            response.set_start_key(range.start);
            response.set_end_key(range.end);
            if let Some(digests) = digests {
                digests.attach(&mut response);
            }
            self.output.responses.send(Frame::Message(response)).await?;

            if covered.end == rest.end {
                return Ok(());
            }
            rest.start = covered.end;
        }
    }

    /// Fills `part` from the start of `rest`. Returns the range that it covers, with its digests if
    /// the request asks for them.
    fn read_part(
        &self,
        snapshot: &impl Snapshot,
        rest: &KeyRange,
        part: &mut Part<'_, E>,
    ) -> Result<(KeyRange, Option<PartDigests>)> {
        let scan = match &self.scan {
            Scan::Txn(scan) => return self.read_txn_part(scan, snapshot, rest, part),
            Scan::Raw(scan) => scan,
        };

        let next = scan.fill(snapshot, rest, part)?;
        let digests = self.digests.as_ref().map(|_| PartDigests {
            at_start: None,
            at_end: std::mem::take(part.contents()),
            now_secs: scan.now_secs,
        });
        Ok((up_to(rest, next), digests))
    }

    fn read_txn_part(
        &self,
        scan: &TxnScan,
        snapshot: &impl Snapshot,
        rest: &KeyRange,
        part: &mut Part<'_, E>,
    ) -> Result<(KeyRange, Option<PartDigests>)> {
        let Some(request) = &self.digests else {
            let next = scan.fill(snapshot, rest, part, &mut |_, _| Ok(()))?;
            return Ok((up_to(rest, next), None));
        };

        let has_files = self.compression().is_some();
        let mut copied = Copied::new(snapshot, request, scan.start_ts);
        let next = match has_files {
            true => scan.fill(snapshot, rest, part, &mut |key, value| {
                copied.add(key, value)
            })?,
            false => None,
        };

        let covered = up_to(rest, next);
        let digest = TxnDigest {
            snapshot,
            range: &covered,
            request,
            is_throttled: part.is_throttled,
        };
        let is_incremental = !scan.start_ts.is_zero();
        let mut at_start = is_incremental
            .then(|| digest.at(scan.start_ts))
            .transpose()?;
        let at_end = digest.at(scan.end_ts)?;

        if has_files && !copied.leads(&at_start.clone().unwrap_or_default(), &at_end) {
            if !is_incremental {
                let reason = "the files of a part differ from what a client reads";
                return Err(Error::failed(reason));
            }

            // Without a base for the changes, the client asks for the range whole.
            at_start = None;
        }

        let digests = PartDigests {
            at_start,
            at_end,
            now_secs: 0,
        };
        Ok((covered, Some(digests)))
    }

    fn compression(&self) -> Option<Compression> {
        let compression = match self.request.get_compression_type() {
            CompressionType::UNKNOWN | CompressionType::LZ4 => Compression::Lz4,
            CompressionType::SNAPPY => Compression::Snappy,
            CompressionType::ZSTD => Compression::Zstd(self.request.get_compression_level()),
        };
        (!self.request.get_storage_backend().has_noop()).then_some(compression)
    }

    async fn hold_gc_back(&mut self) {
        let now = self.store.runtime.clock.now();
        let Scan::Txn(scan) = &self.scan else {
            return;
        };
        if now < self.barrier_due || self.compression().is_none() {
            return;
        }
        self.barrier_due = now + BARRIER_RENEWAL;

        // PD rejects the global barrier if the safe point of any keyspace is past it, although that
        // may be a keyspace outside the backup.
        let scopes = match self.store.api_version {
            ApiVersion::V2 => &[GcScope::Common, GcScope::Global][..],
            _ => &[GcScope::Common],
        };

        let ts = scan.oldest_ts();
        let id = format!("backup-{ts}");
        for scope in scopes {
            // Without the barrier, the check of the safe point may fail the backup.
            let set = self.store.pd.set_gc_barrier(*scope, &id, ts, BARRIER_TTL);
            if let Err(error) = set.await {
                tracing::warn!(%error, "failed to set the GC barrier of a backup");
            }
        }
    }

    fn check_safe_point(&self, range: &KeyRange) -> Result<()> {
        let Scan::Txn(scan) = &self.scan else {
            return Ok(());
        };
        let span = KeySpan::of_range(bound(&range.start).as_ref(), bound(&range.end).as_ref());
        let safe_point = self.store.concurrency.safe_point();
        safe_point
            .check_within(span, scan.oldest_ts())
            .map_err(Error::failed)
    }

    fn user_range(&self, range: &KeyRange) -> KeyRange {
        match self.scan.encodes_keys() {
            true => KeyRange {
                start: first_key_from(&range.start),
                end: first_key_from(&range.end),
            },
            false => range.clone(),
        }
    }

    /// Returns a name that no other part has. BR takes the column family from its end.
    fn base_name(&self, replica: &Replica, range: &KeyRange) -> String {
        let (store_id, region) = (replica.ctx.get_peer().get_store_id(), &replica.region);
        let (region_id, version) = (region.get_id(), region.get_region_epoch().get_version());
        let (hash, now) = (
            hex::encode(sha256(&range.start)),
            self.store.runtime.clock.unix_millis(),
        );

        // Two runs of one backup may ask for the same range within a millisecond.
        let nonce = self.store.runtime.rng.u64();
        format!("{store_id}/{region_id}_{version}_{hash}_{now}-{nonce:016x}")
    }

    fn describe(&self, file: &mut File, base_name: &str, range: &KeyRange) {
        file.set_name(format!("{base_name}_{}.sst", file.get_cf()));
        (file.start_key, file.end_key) = (range.start.clone(), range.end.clone());
        if matches!(&self.scan, Scan::Raw(scan) if scan.converts()) {
            file.start_key = [DEFAULT_RAW_PREFIX, &range.start].concat();
            file.end_key = match range.end.is_empty() {
                true => KeyRange::with_prefix(DEFAULT_RAW_PREFIX).end,
                false => [DEFAULT_RAW_PREFIX, &range.end].concat(),
            };
        }
        file.set_start_version(self.request.get_start_version());
        file.set_end_version(self.request.get_end_version());
        file.set_cipher_iv(vec![0; IV_BYTES]);
        self.store.runtime.rng.fill(file.mut_cipher_iv());
    }
}
