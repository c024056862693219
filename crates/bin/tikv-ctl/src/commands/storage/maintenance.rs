//! `tikv-ctl compact`, which reclaims disk space manually, and the prompt of destructive commands.
//!
//! A compaction addresses stores rather than regions: each store gets its own request. Its duration
//! depends on the amount of data, so `--timeout` does not apply.

use std::io::{BufRead, Write};
use std::ops::Range;

use anyhow::bail;
use grpcio::CallOption;
use kvproto::debugpb::{CompactRequest, DB, DebugClient};
use kvproto::metapb::Store;
use txn_types::Key;

use crate::connect::cluster::Cluster;
use crate::text::key::prefix_end;
use crate::text::output::Output;

/// A range of user keys.
#[derive(Debug)]
pub(crate) struct CompactionRange {
    pub(crate) start: Vec<u8>,
    /// `None` if unbounded.
    pub(crate) end: Option<Vec<u8>>,
    /// Whether the bounds are raw keys.
    pub(crate) raw: bool,
}

impl CompactionRange {
    /// Adds the keyspace prefix to both bounds.
    async fn within(
        self,
        cluster: &Cluster,
        keyspace: Option<&str>,
    ) -> anyhow::Result<CompactionRange> {
        let Some(name) = keyspace else {
            return Ok(self);
        };
        let mode = if self.raw { b'r' } else { b'x' };
        let prefix = cluster.keyspace_prefix(mode, name).await?;
        let prefixed = |key: Vec<u8>| [prefix.as_slice(), &key].concat();
        Ok(CompactionRange {
            start: prefixed(self.start),
            end: self.end.map(prefixed).or_else(|| prefix_end(&prefix)),
            // In API V2, raw keys are encoded too.
            raw: false,
        })
    }

    /// Returns the bounds as engine keys. An empty key is unbounded.
    fn stored(&self) -> (Vec<u8>, Vec<u8>) {
        let stored = |key: &[u8]| match (key, self.raw) {
            (b"", _) => Vec::new(),
            (key, true) => keys::data_key(key),
            (key, false) => keys::data_key(Key::from_raw(key).as_encoded()),
        };
        let end = self.end.as_deref().unwrap_or_default();
        (stored(&self.start), stored(end))
    }
}

/// Compacts the range on every store, also after one has failed: when all disks are full, each
/// store may fail and yet free some space.
pub(crate) async fn compact(
    cluster: &Cluster,
    keyspace: Option<&str>,
    (range, cf): (CompactionRange, String),
) -> anyhow::Result<Output> {
    let (start, end) = range.within(cluster, keyspace).await?.stored();

    let mut failures = Vec::new();
    for store in cluster.stores().await? {
        if let Err(error) = compact_store(cluster, &store, &cf, &start..&end).await {
            failures.push(format!("store {}: {error}", store.get_id()));
        }
    }

    if !failures.is_empty() {
        bail!("{}", failures.join("\n"));
    }
    Ok(Output::done("compacted"))
}

/// Compacts a range of engine keys on one store. An empty key is unbounded, and an empty `cf` means
/// all column families with user data.
pub(crate) async fn compact_store(
    cluster: &Cluster,
    store: &Store,
    cf: &str,
    range: Range<&[u8]>,
) -> grpcio::Result<()> {
    let mut request = CompactRequest::default();
    request.set_db(DB::KV);
    request.set_cf(cf.to_owned());
    request.set_from_key(range.start.to_vec());
    request.set_to_key(range.end.to_vec());

    let client = DebugClient::new(cluster.channel(store));
    client
        .compact_async_opt(&request, CallOption::default())?
        .await?;
    Ok(())
}

/// Prompts for confirmation, and returns whether the user has typed `yes`.
pub(crate) fn is_confirmed(
    input: &mut impl BufRead,
    output: &mut impl Write,
) -> std::io::Result<bool> {
    write!(output, "Type yes to continue: ")?;
    output.flush()?;
    let mut reply = String::new();
    input.read_line(&mut reply)?;
    Ok(reply.trim() == "yes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_yes_confirms() {
        for (reply, agreed) in [
            ("yes\n", true),
            ("", false),
            ("y\n", false),
            ("no\n", false),
        ] {
            let confirmed = is_confirmed(&mut reply.as_bytes(), &mut Vec::new());
            assert_eq!(confirmed.unwrap(), agreed, "{reply:?}");
        }
    }

    #[test]
    fn bounds_are_encoded_like_engine_keys() {
        let range = |raw| CompactionRange {
            start: b"a".to_vec(),
            end: None,
            raw,
        };
        assert_eq!(range(true).stored(), (b"za".to_vec(), Vec::new()));
        let encoded = b"za\0\0\0\0\0\0\0\xf8".to_vec();
        assert_eq!(range(false).stored(), (encoded, Vec::new()));
    }
}
