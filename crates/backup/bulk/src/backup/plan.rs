//! Decides what a backup covers: its kinds of keys, their ranges, and what it leaves out.

use api_version::ApiVersion;
use client::{ColumnFamily, Gateway, PassedLocks, Scan};
use cluster_control::KeyspaceDefinition;
use futures::TryStreamExt as _;
use txn_types::{Key, KeyRange};

use super::BackupOptions;
use crate::keys::{Keys, span_of};
use crate::manifest::{Manifest, Section};
use crate::session::Session;
use crate::{Error, KeyKind, Result};

/// Returns the manifest of a new backup, without its keyspaces and its segments.
pub(super) fn manifest_for(
    session: &Session<'_>,
    options: &BackupOptions,
    keyspace: Option<&KeyspaceDefinition>,
) -> Result<Manifest> {
    let cluster = session.cluster;
    let keyspace_id = keyspace.map(|keyspace| keyspace.id);

    let mut left_out = Vec::new();
    let kinds = kinds_for(session, options, &mut left_out)?;
    let skips_txn_values = cluster.api_version == ApiVersion::V1 && cluster.computes_digests();

    let mut sections = Vec::new();
    for kind in kinds {
        let range = cluster.keys(kind)?.select(keyspace_id, &options.range);

        sections.extend(range.map(|range| Section {
            kind,
            range,
            skips_txn_values: skips_txn_values && kind == KeyKind::Raw,
            origin_secs: 0,
            segments: Vec::new(),
        }));
    }
    if sections.is_empty() {
        return Err(Error::Invalid("the range can have no keys".to_owned()));
    }

    let mut manifest = Manifest::new(sections);
    manifest.keyspace = keyspace.map(|keyspace| keyspace.name.clone());
    manifest.left_out = left_out;
    Ok(manifest)
}

/// Returns the kinds of keys to back up. Adds what that leaves out to `left_out`.
fn kinds_for(
    session: &Session<'_>,
    options: &BackupOptions,
    left_out: &mut Vec<String>,
) -> Result<Vec<KeyKind>> {
    let cluster = session.cluster;
    if cluster.api_version == ApiVersion::V1ttl {
        return Ok(vec![options.kind.unwrap_or(KeyKind::Raw)]);
    }

    // Only under API V1 can raw keys be in the column families of transactions.
    let wants_raw_keys = options.kind != Some(KeyKind::Txn);
    let may_have_raw_keys_there = cluster.api_version == ApiVersion::V1 && wants_raw_keys;

    // A raw scan passes over the entries of transactions, so it would read all that follow.
    let mut has_txn_keys = may_have_raw_keys_there && finds_txn_key(session, &options.range);

    if may_have_raw_keys_there && !has_txn_keys {
        for (cf, name) in [(ColumnFamily::Write, "write"), (ColumnFamily::Lock, "lock")] {
            let first_kind = match first_kind_in(session, cf, &options.range) {
                Err(Error::PermissionDenied(_)) => None,
                found => found?,
            };

            match first_kind {
                None => {}
                Some(KeyKind::Txn) => has_txn_keys = true,
                Some(KeyKind::Raw) if options.kind == Some(KeyKind::Raw) => {
                    left_out.push(format!("the raw keys in the column family {name}"));
                }
                Some(KeyKind::Raw) => {
                    return Err(Error::Invalid(format!(
                        "the column family {name} has raw keys, which no backup can hold; move \
                         them to the default column family, or leave them out with one backup of \
                         only transactional keys and one of only raw keys"
                    )));
                }
            }
        }
    }

    // An earlier version would copy the long values of transactions as raw keys.
    let tells_kinds_apart = cluster.api_version == ApiVersion::V2 || cluster.computes_digests();
    let only_kind = match options.kind {
        Some(kind) => kind,
        None if tells_kinds_apart => return Ok(vec![KeyKind::Txn, KeyKind::Raw]),
        None if has_txn_keys => KeyKind::Txn,
        None => KeyKind::Raw,
    };

    let other_kind = match only_kind {
        KeyKind::Txn => KeyKind::Raw,
        KeyKind::Raw => KeyKind::Txn,
    };
    left_out.push(format!("any {other_kind} keys"));
    Ok(vec![only_kind])
}

/// Returns whether a transactional scan of a range finds a key or a lock. A raw key among the write
/// records then ends a backup of both kinds only when the store meets it.
fn finds_txn_key(session: &Session<'_>, range: &KeyRange) -> bool {
    let client = session.client().in_keyspace(None);
    let passed_locks = PassedLocks::default();

    // The scan resolves no lock, because the backup does that later in far fewer requests. It has
    // no limit, so that its pages grow while it finds only locks.
    let first = session.wait(async {
        let ts = client.timestamp().await?;
        let snapshot = Gateway(client.clone()).snapshot_passing_locks(ts, &passed_locks);
        let mut pairs = snapshot.scan(Scan::from(span_of(range)).keys_only());

        pairs.try_next().await
    });
    matches!(first, Ok(Some(_))) || !passed_locks.is_empty()
}

/// Returns the kind of the first entry that a raw scan of a range finds in the column family
/// `write` or `lock`. Only TiKV and release 0.1.4 return those of transactions.
fn first_kind_in(
    session: &Session<'_>,
    cf: ColumnFamily,
    range: &KeyRange,
) -> Result<Option<KeyKind>> {
    let raw = session.client().in_keyspace(None).raw().with_cf(cf);

    let first = session.retry(|| {
        let mut entries = raw.scan(Scan::from(span_of(range)).keys_only().limit(1));
        session.wait(entries.try_next())
    })?;

    Ok(first.map(|(stored_key, _)| {
        let encoded = match cf {
            ColumnFamily::Write => Key::truncate_ts_for(&stored_key),
            _ => Ok(stored_key.as_slice()),
        };

        match encoded.and_then(Key::raw_from_encoded) {
            Ok(_) => KeyKind::Txn,
            Err(_) => KeyKind::Raw,
        }
    }))
}

/// Returns the sorted keys that no segment may cross, so that a restore can move each keyspace.
pub(super) fn keyspace_bounds(keys: Keys, keyspaces: &[KeyspaceDefinition]) -> Vec<Vec<u8>> {
    if keys.api_version != ApiVersion::V2 {
        return Vec::new();
    }

    let range_of =
        |keyspace: &KeyspaceDefinition| KeyRange::with_prefix(&keys.kind.prefix(keyspace.id));
    let ranges = keyspaces
        .iter()
        .map(range_of)
        .chain([keys.kind.in_all_keyspaces()]);

    let mut bounds: Vec<Vec<u8>> = ranges.flat_map(|range| [range.start, range.end]).collect();
    bounds.sort_unstable();
    bounds.dedup();
    bounds
}
