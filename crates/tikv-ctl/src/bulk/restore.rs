//! `tikv-ctl restore`.
//!
//! Each backup of a chain gets a new timestamp from the target. The backed up timestamps could lie
//! ahead of its clock, or below a deletion in a range that looks empty. The timestamps and the
//! progress are kept in PD, so that the same command can resume.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use anyhow::{Context as _, bail, ensure};
use api_version::ApiVersion;
use cluster_control::internal::RESTORE_PREFIX;
use cluster_control::transfer::{Frame, PUSH};
use external_storage::{ExternalStorage, sha256};
use futures::SinkExt as _;
use futures::executor::block_on;
use grpcio::{CallOption, Channel, Client, WriteFlags};
use kvproto::brpb::{BackupMeta, File, RawRange};
use kvproto::import_sstpb::{DownloadRequest, DownloadResponse, ImportSstClient, SSTMeta};
use parking_lot::Mutex;
use protobuf::Message as _;
use serde::{Deserialize, Serialize};
use serde_json::json;
use txn_types::{KeyRange, TS_LEN, TimeStamp};

use super::archive::{Archive, Manifest, Part, parts};
use super::load::{Comparison, REGION_BYTES, STAGING_TIME_MAX};
use super::outage::store_error;
use super::scope::Scope;
use super::session::{BARRIER_TTL, Session, advise, check_region_error};
use super::totals::Totals;
use super::workers::Phase;
use crate::flags::bulk::RestoreArgs;
use crate::output::Output;
use crate::print_notice;

/// The state of an unfinished restore.
#[derive(Default, Serialize, Deserialize)]
struct Checkpoint {
    /// The new timestamp of each backup.
    timestamps: Vec<u64>,
    /// The number of the backup and of the part, for each finished part.
    done: BTreeSet<(usize, usize)>,
    overwrites: bool,
    saved_at_ms: u64,
}

struct Restore<'a> {
    session: &'a Session,
    /// The keys in the target.
    scope: Scope,
    /// The keyspace prefix in the backup.
    old_prefix: Vec<u8>,
    /// The name of the checkpoint and of the GC barrier.
    id: String,
    checkpoint: Mutex<Checkpoint>,
}

/// Reads the metadata of a chain of backups, and checks that they follow each other.
fn open_chain(session: &Session, args: &RestoreArgs) -> anyhow::Result<Vec<(Archive, BackupMeta)>> {
    let mut chain: Vec<(Archive, BackupMeta)> = Vec::new();
    for url in &args.sources {
        let archive = Archive::open(&session.storages, url, &args.key)?;
        let (meta, name) = (archive.read_meta()?, &archive.name);
        let (theirs, ours) = (
            ApiVersion::from(meta.get_api_version()),
            session.api_version,
        );
        ensure!(
            theirs == ours,
            "{name} is a backup of API {theirs:?}, but the cluster has API {ours:?}"
        );
        let is_default = |it: &RawRange| matches!(it.get_cf(), "" | "default");
        ensure!(
            meta.get_raw_ranges().iter().all(is_default),
            "{name} is not a backup of the default column family"
        );
        match chain.last() {
            None => ensure!(
                meta.start_version == 0,
                "{name} is incremental: list its full backup first"
            ),
            Some((before, earlier)) => ensure!(
                meta.start_version != 0
                    && (meta.cluster_id, meta.start_version)
                        == (earlier.cluster_id, earlier.end_version)
                    && Manifest::of(&meta)? == Manifest::of(earlier)?,
                "{name} is not the incremental backup that follows {}",
                before.name
            ),
        }
        chain.push((archive, meta));
    }
    Ok(chain)
}

pub(super) fn run(session: &Session, args: &RestoreArgs) -> anyhow::Result<Output> {
    let chain = open_chain(session, args)?;
    let restore = Restore::plan(session, &chain)?;
    for (archive, meta) in &chain {
        parts(meta)?;
        let phase = Phase {
            name: "checking the files",
            renew: &|| Ok(()),
        };
        let checked = session.run_tasks(&phase, meta.get_files(), |_, file, bytes| {
            bytes.fetch_add(file.size, Ordering::Relaxed);
            match args.skip_verify {
                true => Ok(archive.storage.open(file.get_name()).map(drop)?),
                false => archive.check_file(file),
            }
        });
        checked.with_context(|| {
            format!("failed to check {}, and nothing was changed", archive.name)
        })?;
    }
    restore.begin(chain.len(), args.overwrite)?;
    let (mut lines, mut totals) = (Vec::new(), Vec::new());
    for (number, (archive, meta)) in chain.iter().enumerate() {
        let restored = restore
            .load(number, archive, meta)
            .inspect_err(|_| drop(restore.save()));
        let check = restored.map_err(|error| advise("restore", error))?;
        totals.push(Totals::of(meta.get_files()));
        lines.push(format!(
            "restored {}: {}; {check}",
            archive.name, totals[number]
        ));
    }
    session.retry(|| Ok(block_on(session.pd().set_global_config(&restore.id, None))?))?;
    session.release_gc(&restore.id);
    let text = lines.join("\n");
    Ok(Output::both(
        text.clone(),
        json!({"result": text, "totals": totals}),
    ))
}

impl<'a> Restore<'a> {
    fn plan(session: &'a Session, chain: &[(Archive, BackupMeta)]) -> anyhow::Result<Self> {
        let (manifest, is_raw) = (Manifest::of(&chain[0].1)?, chain[0].1.get_is_raw_kv());
        let (keyspace, old_prefix) = match (&manifest.keyspace, &session.target.keyspace) {
            (Some((name, prefix)), other) => (Some(other.as_ref().unwrap_or(name)), prefix.clone()),
            (None, None) => (None, Vec::new()),
            (None, Some(_)) => {
                bail!("the backup is not of one keyspace, so --keyspace cannot apply")
            }
        };
        let scope = Scope::whole(session, is_raw, keyspace.map(String::as_str))?;
        let mut identity = scope.prefix.clone();
        for (_, meta) in chain {
            identity.extend(sha256(&meta.write_to_bytes()?));
        }
        let mut restore = Restore {
            session,
            scope,
            old_prefix,
            id: format!("{RESTORE_PREFIX}{}", hex::encode(&sha256(&identity)[..8])),
            checkpoint: Mutex::default(),
        };
        restore.scope.range = restore.moved(&manifest.range());
        Ok(restore)
    }

    /// Returns where a range of the backup lies in the target.
    fn moved(&self, range: &KeyRange) -> KeyRange {
        let new = &self.scope.prefix;
        let moved = |key: &[u8]| Some([new, key.strip_prefix(&self.old_prefix[..])?].concat());
        KeyRange {
            start: moved(&range.start).unwrap_or_else(|| new.clone()),
            end: moved(&range.end).unwrap_or_else(|| KeyRange::with_prefix(new).end),
        }
    }

    fn begin(&self, backups: usize, overwrites: bool) -> anyhow::Result<()> {
        let session = self.session;
        let saved = session.retry(|| Ok(block_on(session.pd().global_config(&self.id))?))?;
        let saved: Option<Checkpoint> = saved.and_then(|it| serde_json::from_slice(&it).ok());
        let oldest_ms = session
            .runtime
            .clock
            .unix_millis()
            .saturating_sub(BARRIER_TTL.as_millis() as u64);
        // After that, the range may be in use again.
        let saved = saved.filter(|it| it.saved_at_ms > oldest_ms && it.overwrites >= overwrites);
        *self.checkpoint.lock() = match saved {
            Some(saved) => {
                print_notice(&format!(
                    "resuming the restore after {} parts",
                    saved.done.len()
                ));
                saved
            }
            None => {
                if !overwrites {
                    session.require_empty(&self.scope)?;
                }
                let timestamps = (0..backups).map(|_| Ok(session.timestamp()?.into_inner()));
                let timestamps = timestamps.collect::<anyhow::Result<_>>()?;
                Checkpoint {
                    timestamps,
                    overwrites,
                    ..Checkpoint::default()
                }
            }
        };
        self.renew()
    }

    fn save(&self) -> anyhow::Result<()> {
        let bytes = {
            let mut checkpoint = self.checkpoint.lock();
            checkpoint.saved_at_ms = self.session.runtime.clock.unix_millis();
            serde_json::to_vec(&*checkpoint)?
        };
        Ok(block_on(
            self.session.pd().set_global_config(&self.id, Some(bytes)),
        )?)
    }

    /// The checksum reads the versions after the timestamp before the first new one.
    fn renew(&self) -> anyhow::Result<()> {
        let first = self.checkpoint.lock().timestamps[0];
        self.session
            .hold_gc(&self.id, TimeStamp::new(first - 1), BARRIER_TTL)?;
        self.session.retry(|| self.save())
    }

    /// Restores one backup of the chain. Returns the result of the comparison.
    fn load(
        &self,
        number: usize,
        archive: &Archive,
        meta: &BackupMeta,
    ) -> anyhow::Result<&'static str> {
        let (session, scope, parts) = (self.session, &self.scope, parts(meta)?);
        let (ts, has_other_keys) = {
            let checkpoint = self.checkpoint.lock();
            (checkpoint.timestamps[number], checkpoint.overwrites)
        };
        let (mut starts, mut bytes) = (Vec::new(), 0);
        for part in &parts {
            if bytes >= REGION_BYTES {
                starts.push(self.moved(&part.range).start);
                bytes = 0;
            }
            bytes += part.bytes();
        }
        session.split_at(scope, starts.iter())?;
        let phase = Phase {
            name: "restore",
            renew: &|| self.renew(),
        };
        session.run_tasks(&phase, &parts, |index, part, bytes| {
            if !self.checkpoint.lock().done.contains(&(number, index)) {
                self.load_part(archive, part, ts)?;
                self.checkpoint.lock().done.insert((number, index));
                bytes.fetch_add(part.bytes(), Ordering::Relaxed);
            }
            Ok(())
        })?;
        let comparison = Comparison {
            has_other_keys,
            has_new_prefix: self.old_prefix != scope.prefix,
            may_expire: scope.is_raw && scope.api_version != ApiVersion::V1,
        };
        session.check_loaded(
            scope,
            (ts.into(), Totals::of(meta.get_files())),
            comparison,
            phase.renew,
        )
    }

    fn load_part(&self, archive: &Archive, part: &Part<'_>, ts: u64) -> anyhow::Result<()> {
        let range = self.scope.encode(&self.moved(&part.range));
        let mut request = DownloadRequest::default();
        request.set_cipher_info(archive.cipher.clone());
        let rule = request.mut_rewrite_rule();
        // The encoding leaves the first 8 bytes of a key as they are, so this works on stored keys.
        (rule.old_key_prefix, rule.new_key_prefix) =
            (self.old_prefix.clone(), self.scope.prefix.clone());
        rule.set_new_timestamp(if self.scope.has_versions() { ts } else { 0 });
        self.session.load(&range, &|channel, sst, piece| {
            let mut request = request.clone();
            request.set_sst(sst.clone());
            request.mut_sst().set_end_key_exclusive(true);
            // A bound of the part itself may lack the prefix, and cuts nothing.
            let cut = |bound: &Vec<u8>, own: &Vec<u8>| {
                if bound == own {
                    Vec::new()
                } else {
                    bound.clone()
                }
            };
            request
                .mut_sst()
                .mut_range()
                .set_start(cut(&piece.start, &range.start));
            request
                .mut_sst()
                .mut_range()
                .set_end(cut(&piece.end, &range.end));
            let stage = |file: &&File| {
                let staged = self.stage(&channel, archive, file, request.clone());
                staged.with_context(|| file.name.clone()).transpose()
            };
            part.files.iter().filter_map(stage).collect()
        })
    }

    /// Stages one file on one store. Returns `None` if it has no keys in the request's range.
    fn stage(
        &self,
        channel: &Channel,
        archive: &Archive,
        file: &File,
        mut request: DownloadRequest,
    ) -> anyhow::Result<Option<SSTMeta>> {
        request.set_name(file.name.clone());
        let sst = request.mut_sst();
        sst.set_cf_name(
            if file.name.contains("default") {
                "default"
            } else {
                "write"
            }
            .to_owned(),
        );
        (sst.length, sst.cipher_iv) = (file.size, file.cipher_iv.clone());
        let mut sst = sst.clone();
        let mut response = match archive.local() {
            Some(storage) => self.push(channel, storage, request)?,
            None => {
                request.set_storage_backend(archive.backend.clone());
                let client = ImportSstClient::new(channel.clone());
                self.session
                    .wait(STAGING_TIME_MAX, client.download_async(&request)?)?
            }
        };
        check_region_error(response.get_error().store_error.as_ref())?;
        if response.has_error() {
            return Err(store_error(response.get_error().get_message()));
        }
        let (mut range, suffix) = (
            response.take_range(),
            if self.scope.has_versions() { TS_LEN } else { 0 },
        );
        for key in [&mut range.start, &mut range.end] {
            key.truncate(key.len().saturating_sub(suffix));
        }
        sst.set_range(range);
        sst.set_end_key_exclusive(false);
        Ok((!response.get_is_empty()).then_some(sst))
    }

    fn push(
        &self,
        channel: &Channel,
        storage: &dyn ExternalStorage,
        request: DownloadRequest,
    ) -> anyhow::Result<DownloadResponse> {
        let (mut object, client) = (
            storage.open(request.get_name())?,
            Client::new(channel.clone()),
        );
        let (mut sink, response) = client.client_streaming(&PUSH, CallOption::default())?;
        let mut next = Some(Frame::Message(request));
        while let Some(frame) = next {
            if !self
                .session
                .send(sink.send((frame, WriteFlags::default())))?
            {
                break;
            }
            next = object.next_chunk()?.map(Frame::Chunk);
        }
        self.session.send(sink.close())?;
        self.session.wait(STAGING_TIME_MAX, response)
    }
}
