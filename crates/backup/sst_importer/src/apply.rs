//! `Apply`: replays pieces of a log backup into a region, with their old timestamps.
//!
//! The entries go through Raft as plain puts and deletes, without latches and in any order. That
//! is not atomic, but it can be repeated. GC must be off meanwhile: it could remove a deletion
//! before an older put of its key has arrived.

use engine_traits::{Cf, KvEngine};
use futures::{StreamExt as _, stream};
use kv::{Modify, WriteData, region_error};
use kvproto::import_sstpb::{ApplyRequest, ApplyResponse, KVMeta, Range, RewriteRule};
use log_format::{Error as LogError, Piece, PieceLocation, read_piece};
use txn_types::{Key, KeyRange, Write, WriteType};

use crate::error::{Error, Result};
use crate::importer::Importer;

/// A write ends after this many bytes, well below the default limit of a Raft entry.
const WRITE_BYTES: usize = 512 << 10;
const WRITES_IN_FLIGHT: usize = 8;

/// The bit of `txn_source` that keeps a change feed from replicating a record.
const SOURCE_RESTORE: u64 = 1 << 16;

/// Why a request has failed.
pub(crate) enum Failure {
    /// BR repeats the request.
    Region(kv::Error),
    Other(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Other(error)
    }
}

impl From<LogError> for Failure {
    fn from(error: LogError) -> Failure {
        Failure::Other(match error {
            LogError::Storage(error) => Error::Storage(error),
            error => Error::invalid(error),
        })
    }
}

/// Builds the response. An error that no retry can fix becomes a status, because BR retries every
/// error in a response for minutes.
pub(crate) fn response(applied: std::result::Result<Range, Failure>) -> Result<ApplyResponse> {
    let mut response = ApplyResponse::default();

    match applied {
        Ok(range) => response.set_range(range),
        Err(Failure::Region(error)) => {
            let details = response.mut_error();
            details.set_message(error.to_string());
            details.store_error = error.region_error().cloned().into();
        }
        Err(Failure::Other(error @ Error::Invalid(_))) => return Err(error),
        Err(Failure::Other(Error::Storage(error))) if !is_transient(&error) => {
            return Err(Error::invalid(error));
        }
        Err(Failure::Other(error)) => response.mut_error().set_message(error.to_string()),
    }
    Ok(response)
}

fn is_transient(error: &external_storage::Error) -> bool {
    use external_storage::Error::{Io, Stopped, Unavailable};

    matches!(error, Io(_) | Unavailable(_) | Stopped(_))
}

impl<E: KvEngine> Importer<E> {
    /// Returns the least and the greatest key that it has written.
    pub(crate) async fn apply_log(
        self,
        request: ApplyRequest,
    ) -> std::result::Result<Range, Failure> {
        let (metas, rules) = match request.get_metas() {
            [] => (
                std::slice::from_ref(request.get_meta()),
                std::slice::from_ref(request.get_rewrite_rule()),
            ),
            metas => (metas, request.get_rewrite_rules()),
        };
        if metas.len() != rules.len() {
            return Err(Error::invalid("each piece needs one rewrite rule").into());
        }

        let parts = &self.0.parts;
        let storage = self
            .storages()
            .open_for_client(&parts.policy, request.get_storage_backend());
        let storage = storage.map_err(Error::Storage)?;

        let mut modifies = Vec::new();
        for (meta, rule) in metas.iter().zip(rules) {
            let location = PieceLocation::of_request(meta);
            let piece = read_piece(&*storage, &location, request.get_cipher_info())?;
            select_entries(&piece, meta, rule, &mut modifies)?;
        }

        let keys = || modifies.iter().map(|modify| modify.key().as_encoded());
        let Some((least, greatest)) = keys().min().zip(keys().max()) else {
            return Ok(Range::default());
        };
        let mut written = Range::default();
        written.set_start(least.to_vec());
        written.set_end(greatest.to_vec());

        // A range deletion that has read the region already would not spare these entries.
        let ctx = request.get_context();
        let Some(_guard) = (parts.admit_ingest)(ctx.get_region_id()) else {
            let busy = region_error::server_is_busy("a range deletion is in progress");
            return Err(Failure::Region(busy.into()));
        };

        let range = KeyRange::new(least, &[greatest, &[0]].concat());
        let announced = parts.engine.announce_gap(ctx, range).await;
        let (term, announcement) = announced.map_err(Failure::Region)?;

        let writes = stream::iter(into_batches(modifies)).map(|modifies| {
            let mut data = WriteData::new(modifies);
            data.term = Some(term);
            kv::write(&parts.engine, ctx.clone(), data)
        });

        // All writes must have ended before the announcement does.
        let results: Vec<kv::Result<()>> =
            writes.buffer_unordered(WRITES_IN_FLIGHT).collect().await;
        announcement.await;

        results
            .into_iter()
            .collect::<kv::Result<()>>()
            .map_err(Failure::Region)?;
        Ok(written)
    }
}

fn into_batches(modifies: Vec<Modify>) -> Vec<Vec<Modify>> {
    let mut batches = Vec::new();
    let mut batch = Vec::new();
    let mut bytes = 0;

    for modify in modifies {
        // A large value gets a write of its own, which fits as it did in the source.
        if bytes + modify.size() > WRITE_BYTES && !batch.is_empty() {
            batches.push(std::mem::take(&mut batch));
            bytes = 0;
        }

        bytes += modify.size();
        batch.push(modify);
    }
    batches.push(batch);
    batches
}

/// Adds the entries of a piece that `meta` asks for, under their new keys.
fn select_entries(
    piece: &Piece,
    meta: &KVMeta,
    rule: &RewriteRule,
    modifies: &mut Vec<Modify>,
) -> Result<()> {
    let cf = match meta.get_cf() {
        "" | "default" => Cf::Default,
        "write" => Cf::Write,
        other => {
            return Err(Error::invalid(format!(
                "a log has no column family {other:?}"
            )));
        }
    };
    let keys = KeyRange::new(meta.get_start_key(), meta.get_end_key());
    let timestamps = meta.get_start_ts()..=meta.get_restore_ts();

    for (old_key, value) in piece.entries() {
        // Unlike that of a download, this rule is about the encoded bytes.
        let suffix = old_key.strip_prefix(rule.get_old_key_prefix());
        let suffix = suffix.ok_or_else(|| Error::invalid("a key lacks the prefix of its rule"))?;
        let key = Key::from_encoded([rule.get_new_key_prefix(), suffix].concat());

        let ts = key.decode_ts().map_err(Error::invalid)?;
        if !keys.contains(key.as_encoded()) || !timestamps.contains(&ts.into_inner()) {
            continue;
        }

        match (meta.get_is_delete(), cf) {
            (true, _) => modifies.push(Modify::Delete(cf, key)),
            (false, Cf::Write) => {
                let record = restored_record(value)?;
                modifies.extend(record.map(|record| Modify::Put(cf, key, record)));
            }
            (false, _) => modifies.push(Modify::Put(cf, key, value.to_vec())),
        }
    }
    Ok(())
}

/// Returns the record to write, or `None` if it changes no data.
fn restored_record(logged: &[u8]) -> Result<Option<Vec<u8>>> {
    let logged = Write::parse(logged).map_err(Error::invalid)?;
    if !matches!(logged.write_type, WriteType::Put | WriteType::Delete) {
        return Ok(None);
    }

    // A GC fence names a later commit. If that lies beyond the restored time, the fence would hide
    // this version for good.
    let mut record = Write::new(logged.write_type, logged.start_ts, logged.short_value);
    record.txn_source = logged.txn_source | SOURCE_RESTORE;
    Ok(Some(record.to_bytes()))
}
