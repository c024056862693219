//! `tikv-ctl backup`. A checkpoint in the destination lists the finished parts, and a GC barrier
//! keeps the snapshot readable, so that the same command can resume.

use anyhow::{Context as _, bail, ensure};
use cluster_control::last_backup;
use external_storage::ExternalStorage;
use futures::executor::block_on;
use kvproto::brpb::{BackupMeta, BackupRange, BackupResponse, CompressionType, RawRange};
use parking_lot::Mutex;
use pd_client::PdClient as _;
use txn_types::{KeyRange, TimeStamp};

use super::archive::{Archive, META, Manifest, WRITER};
use super::scan::Scan;
use super::scope::Scope;
use super::session::{BARRIER_TTL, Session, advise};
use super::workers::Phase;
use crate::flags::bulk::{BackupArgs, Compression};
use crate::output::Output;
use crate::print_notice;

/// The metadata of an unfinished backup. Its `ranges` are the finished parts.
const CHECKPOINT: &str = "backup.checkpoint";

/// Compression takes most of the time of a backup.
const ZSTD_LEVEL: i32 = 1;

/// The barrier of a running backup.
fn barrier_of(meta: &BackupMeta) -> String {
    format!("tikv-ctl-backup-{}", meta.get_end_version())
}

/// The barrier that the backup at `ts` leaves for the next one.
fn kept_barrier(ts: u64) -> String {
    format!("tikv-ctl-since-{ts}")
}

/// Returns the metadata of a new backup, without its timestamp and its files.
fn plan(session: &Session, args: &BackupArgs, scope: &Scope) -> anyhow::Result<BackupMeta> {
    let mut meta = BackupMeta::default();
    meta.set_cluster_id(session.pd().cluster_id());
    meta.set_br_version(format!("{WRITER} {}", env!("CARGO_PKG_VERSION")));
    meta.set_api_version(scope.api_version.into());
    (meta.is_raw_kv, meta.is_txn_kv) = (scope.is_raw, !scope.is_raw);
    let KeyRange { start, end } = scope.range.clone();
    if scope.is_raw {
        let mut range = RawRange::default();
        (range.start_key, range.end_key, range.cf) = (start.clone(), end.clone(), "default".into());
        meta.mut_raw_ranges().push(range);
    }
    let keyspace = session
        .target
        .keyspace
        .clone()
        .map(|name| (name, scope.prefix.clone()));
    let manifest = Manifest {
        start,
        end,
        keyspace,
    };
    meta.set_backup_result(serde_json::to_string(&manifest)?);
    if let Some(url) = &args.since {
        let earlier = Archive::open(&session.storages, url, &args.key)?.read_meta()?;
        ensure!(
            earlier.cluster_id == meta.cluster_id,
            "the backup of --since is of another cluster"
        );
        ensure!(
            earlier.is_txn_kv && Manifest::of(&earlier)? == manifest,
            "the backup of --since is of other keys; pass the same --keyspace, --prefix, --from and --to"
        );
        meta.set_start_version(earlier.get_end_version());
    }
    Ok(meta)
}

/// Returns the metadata with which the backup starts or resumes.
fn begin(session: &Session, archive: &Archive, mut meta: BackupMeta) -> anyhow::Result<BackupMeta> {
    let name = &archive.name;
    for taken in [META, "backup.lock"] {
        ensure!(
            archive.storage.read_all(taken)?.is_none(),
            "{name} holds a backup already; choose another destination"
        );
    }
    let Some(checkpoint) = archive.storage.read_all(CHECKPOINT)? else {
        if meta.is_txn_kv {
            meta.set_end_version(session.timestamp()?.into_inner());
        }
        let version = block_on(session.cluster.stores())?
            .into_iter()
            .map(|it| it.version)
            .min();
        let version = version.unwrap_or_default();
        meta.set_cluster_version(version.split('+').next().unwrap_or_default().to_owned());
        return Ok(meta);
    };
    let saved = archive.unseal(&checkpoint)?;
    let identity = |it: &BackupMeta| {
        (
            it.cluster_id,
            it.is_raw_kv,
            it.start_version,
            it.backup_result.clone(),
        )
    };
    if identity(&saved) != identity(&meta) {
        bail!(
            "{name} holds an unfinished backup of other keys or another cluster; choose another destination"
        );
    }
    print_notice(&format!(
        "resuming the backup in {name} after {} parts",
        saved.ranges.len()
    ));
    Ok(saved)
}

/// Returns the keys of `range` that are in none of the parts `done`.
fn gaps(range: &KeyRange, done: &[BackupRange]) -> Vec<KeyRange> {
    let mut done = Vec::from_iter(done);
    done.sort_by_key(|it| &it.start_key);
    let (mut gaps, mut next) = (Vec::new(), &range.start);
    for part in done {
        if part.start_key > *next {
            gaps.push(KeyRange::new(next, &part.start_key));
        }
        if part.end_key == range.end {
            return gaps;
        }
        next = &part.end_key;
    }
    gaps.push(KeyRange::new(next, &range.end));
    gaps
}

pub(super) fn run(session: &Session, args: &BackupArgs) -> anyhow::Result<Output> {
    let (url, scope) = (
        args.destination.as_deref().unwrap_or_default(),
        Scope::of(session, &args.scope)?,
    );
    let (planned, backend) = (
        plan(session, args, &scope)?,
        external_storage::parse_url(url)?,
    );
    if backend.has_local() {
        let path = backend.get_local().get_path();
        std::fs::create_dir_all(path).with_context(|| format!("failed to create {path}"))?;
    }
    let archive = Archive::open(&session.storages, url, &args.key)?;
    let mut meta = begin(session, &archive, planned)?;
    let (since, at, barrier) = (meta.start_version, meta.end_version, barrier_of(&meta));
    let hold_gc = || match scope.is_raw {
        true => Ok(()),
        false => session.hold_gc(
            &barrier,
            TimeStamp::new(if since == 0 { at } else { since }),
            BARRIER_TTL,
        ),
    };
    hold_gc().context("the old versions are gone: take a full backup into an empty destination, with --keep-barrier if an incremental one is to follow")?;
    copy(session, args, (&archive, &scope), &mut meta, &hold_gc)
        .map_err(|error| advise("backup", error))?;

    let mut files: Vec<_> = meta
        .take_ranges()
        .into_iter()
        .flat_map(|it| it.files.into_vec())
        .collect();
    files.sort_by(|a, b| a.start_key.cmp(&b.start_key));
    meta.set_backup_size(files.iter().map(|it| it.size).sum());
    meta.set_files(files.into());
    if let Some(time) = args.keep_barrier {
        session.hold_gc(&kept_barrier(at), at.into(), time.0)?;
    }
    archive.write_meta(&meta, &session.runtime.rng)?;
    if let Err(error) = archive.optional_storage.delete(CHECKPOINT) {
        print_notice(&format!(
            "warning: the backup is complete, but its checkpoint stays: {error}"
        ));
    }
    if !scope.is_raw {
        [barrier, kept_barrier(since)]
            .iter()
            .for_each(|id| session.release_gc(id));
    }
    record_success(session, scope.is_raw);
    if meta.get_files().is_empty() && since == 0 {
        print_notice(&format!(
            "warning: the range has no {} keys; see --raw",
            scope.kind()
        ));
    }
    Ok(archive.describe("backed up to", &meta))
}

/// Tells PD the time, for its metric.
fn record_success(session: &Session, is_raw: bool) {
    let name = last_backup::config_name(last_backup::KINDS[usize::from(is_raw)]);
    let recorded = session.timestamp().and_then(|now| {
        let seconds = (now.physical() / 1000).to_string().into_bytes();
        Ok(block_on(
            session.pd().set_global_config(&name, Some(seconds)),
        )?)
    });
    if let Err(error) = recorded {
        print_notice(&format!(
            "warning: the backup is complete, but PD has not recorded it: {error:#}"
        ));
    }
}

/// Adds the missing parts to the `ranges` of `meta`.
fn copy(
    session: &Session,
    args: &BackupArgs,
    (archive, scope): (&Archive, &Scope),
    meta: &mut BackupMeta,
    hold_gc: &dyn Fn() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let missing = gaps(&scope.range, meta.get_ranges());
    let mut request = scope.request(meta.start_version, meta.end_version);
    request.set_cluster_id(meta.cluster_id);
    request.set_cipher_info(archive.cipher.clone());
    request.set_compression_type(match args.compression {
        Compression::Zstd => CompressionType::ZSTD,
        Compression::Lz4 => CompressionType::LZ4,
        Compression::Snappy => CompressionType::SNAPPY,
    });
    request.set_compression_level(ZSTD_LEVEL);
    let rate = args.rate_limit.map_or(0, |it| it.0);
    request.set_rate_limit(rate.div_ceil(session.worker_count() as u64));
    if archive.local().is_none() {
        request.set_storage_backend(archive.backend.clone());
    }
    let meta = Mutex::new(meta);
    let save = |storage: &dyn ExternalStorage| {
        let bytes = archive.seal(&meta.lock(), &session.runtime.rng)?;
        anyhow::Ok(storage.write_all(CHECKPOINT, &bytes)?)
    };
    // An older checkpoint serves too: a resumed backup then copies some parts again.
    let try_save = || {
        if let Err(error) = save(&*archive.optional_storage) {
            let warnings = &session.storages.warnings;
            warnings.print(&format!("failed to save the progress: {error:#}"));
        }
    };
    let take = |part: BackupResponse| {
        let mut done = BackupRange::default();
        (done.start_key, done.end_key, done.files) = (part.start_key, part.end_key, part.files);
        meta.lock().mut_ranges().push(done);
        Ok(())
    };

    // The first checkpoint reserves the destination, and shows that it is writable.
    save(&*archive.storage)?;

    let scan = Scan {
        session,
        scope,
        request,
        local: archive.local(),
        take: &take,
    };
    let phase = Phase {
        name: "backup",
        renew: &|| hold_gc().map(|()| try_save()),
    };
    scan.run(&phase, &missing).inspect_err(|_| try_save())
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case("b-", "", "b-")]
    #[test_case("b-", "d-e b-c", "c-d e-")]
    #[test_case("b-", "c-", "b-c")]
    #[test_case("-x", "c-x -c", "")]
    fn gaps_are_what_no_finished_part_covers(range: &str, done: &str, expected: &str) {
        let parse = |text: &str| {
            let bounds = text
                .split_whitespace()
                .map(|it| it.split_once('-').unwrap());
            Vec::from_iter(
                bounds.map(|(start, end)| KeyRange::new(start.as_bytes(), end.as_bytes())),
            )
        };
        let done = parse(done).into_iter().map(|range| {
            let mut part = BackupRange::default();
            (part.start_key, part.end_key) = (range.start, range.end);
            part
        });
        assert_eq!(
            gaps(&parse(range)[0], &Vec::from_iter(done)),
            parse(expected)
        );
    }
}
