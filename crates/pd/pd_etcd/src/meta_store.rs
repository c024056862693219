//! Durable storage for metadata: keys under one prefix, atomic synced writes, checksummed values.
//!
//! A value on disk is a version byte, the CRC-32 of key and payload (4 bytes, big-endian) and the
//! payload. The checksum covers the key, so a value under the wrong key is detected too. A version
//! above [`VERSION`] means that another implementation owns the metadata, and an
//! [`EngineMetaStore`] rejects it.

use engine_traits::{Cf, EngineIterator as _, IterOptions, KvEngine, WriteBatch, WriteOptions};
use futures::future::{BoxFuture, FutureExt as _, ready};

use crate::{Error, Result};

/// The prefix of all PD keys.
pub const PREFIX: &[u8] = b"pd/";
/// The exclusive end key of the range of [`PREFIX`].
pub const PREFIX_END: &[u8] = b"pd0";
/// The version of values that an [`EngineMetaStore`] reads and writes.
pub const VERSION: u8 = 1;
const HEADER_LEN: usize = 5;

/// The maximum [size](MetaBatch::bytes) of the writes that one request makes atomically.
///
/// A replicated PD commits them as one Raft entry, which its members copy several times, and behind
/// which their heartbeats wait. The limit is twice that of a gRPC message, so that any put fits. A
/// standalone PD has it too, so that programs behave alike when a cluster grows.
pub const CHANGE_BYTES_MAX: usize = 32 << 20;
/// PD's writer adds no further request to a batch that has reached this size.
pub const GROUP_BYTES_MAX: usize = 4 << 20;
/// The maximum size of a batch that PD's writer commits: a full group, and its last request.
pub const BATCH_BYTES_MAX: usize = GROUP_BYTES_MAX + CHANGE_BYTES_MAX;
/// An upper bound of what a write adds to a Raft entry beyond its key and value: [`PREFIX`], the
/// header of the value, and the framing of a command.
pub(crate) const WRITE_OVERHEAD_BYTES: usize = PREFIX.len() + HEADER_LEN + 32;

/// One write: a key without prefix, and its new value or none to delete it.
type MetaWrite = (Vec<u8>, Option<Vec<u8>>);

/// Writes that become durable atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetaBatch {
    writes: Vec<MetaWrite>,
    bytes: usize,
}

impl MetaBatch {
    /// Sets a value.
    pub fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.push((key, Some(value)));
    }

    /// Removes a value.
    pub fn delete(&mut self, key: Vec<u8>) {
        self.push((key, None));
    }

    fn push(&mut self, write: MetaWrite) {
        self.bytes += size_of_write(&write);
        self.writes.push(write);
    }

    /// Appends the writes of another batch.
    pub fn append(&mut self, mut other: MetaBatch) {
        self.bytes += other.bytes;
        self.writes.append(&mut other.writes);
    }

    /// Returns the size of the batch: its keys and values, and a fixed overhead for each write.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Splits the batch into batches of up to `bytes_max`, in the order of its writes. A write that
    /// is larger gets a batch of its own.
    pub fn split(self, bytes_max: usize) -> Vec<MetaBatch> {
        let mut parts = Vec::new();
        let mut part = MetaBatch::default();

        for write in self.writes {
            if !part.is_empty() && part.bytes + size_of_write(&write) > bytes_max {
                parts.push(std::mem::take(&mut part));
            }
            part.push(write);
        }

        if !part.is_empty() {
            parts.push(part);
        }
        parts
    }

    /// Returns whether the batch has no writes.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Returns the writes as [`EngineMetaStore`] stores them: engine keys with sealed values, or
    /// `None` for a delete.
    pub fn entries(&self) -> impl Iterator<Item = (Vec<u8>, Option<Vec<u8>>)> {
        self.writes.iter().map(|(key, value)| {
            let value = value.as_ref().map(|payload| seal(VERSION, key, payload));
            (engine_key(key), value)
        })
    }
}

/// Storage for PD's metadata. Calls block on IO, so only PD's own tasks make them.
pub trait MetaStore: Send + Sync + 'static {
    /// Returns the value of a key.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>>;

    /// Returns every key that starts with `prefix` and its value, in key order.
    fn scan(&self, prefix: &[u8]) -> Result<Vec<(Vec<u8>, Vec<u8>)>>;

    /// Returns the first `limit` keys that are not less than `from` and their values, in key order.
    fn scan_page(&self, from: &[u8], limit: usize) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let entries = self.scan(b"")?.into_iter();
        let entries = entries.skip_while(|(key, _)| key.as_slice() < from);
        Ok(entries.take(limit).collect())
    }

    /// Applies the batch. When it returns, the batch is on stable storage.
    fn write(&self, batch: MetaBatch) -> Result<()>;

    /// Applies the batch without a sync. It is on stable storage once a later [`MetaStore::write`]
    /// returns. Until then a crash may lose it, but nothing that was written before it.
    fn write_later(&self, batch: MetaBatch) -> Result<()>;

    /// Like [`MetaStore::write`], but does not block its thread while it waits for other members.
    fn commit(&self, batch: MetaBatch) -> BoxFuture<'static, Result<()>> {
        ready(self.write(batch)).boxed()
    }

    /// Like [`MetaStore::write_later`], but does not block its thread while it waits for other
    /// members.
    fn commit_later(&self, batch: MetaBatch) -> BoxFuture<'static, Result<()>> {
        ready(self.write_later(batch)).boxed()
    }

    /// Returns whether it is known locally that no other member can have written yet. Always true
    /// with a single writer.
    fn is_sole(&self) -> bool {
        true
    }

    /// Confirms with the other members that this one is the only writer, when
    /// [`MetaStore::is_sole`] is false. An error means that another member may write.
    fn confirm_sole(&self) -> BoxFuture<'static, Result<()>> {
        ready(Ok(())).boxed()
    }
}

/// A [`MetaStore`] in the default column family of an engine, which may also hold other keys.
pub struct EngineMetaStore<E> {
    engine: E,
    /// An additional prefix of all keys.
    outer: &'static [u8],
}

impl<E: KvEngine> EngineMetaStore<E> {
    /// Creates a store on `engine`.
    pub fn new(engine: E) -> Self {
        EngineMetaStore::with_prefix(engine, b"")
    }

    /// Creates a store whose keys have the additional prefix `outer`.
    pub fn with_prefix(engine: E, outer: &'static [u8]) -> Self {
        EngineMetaStore { engine, outer }
    }

    fn engine_key(&self, key: &[u8]) -> Vec<u8> {
        [self.outer, PREFIX, key].concat()
    }
}

impl<E: KvEngine> MetaStore for EngineMetaStore<E> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let value = self.engine.get(Cf::Default, &self.engine_key(key))?;
        value.map(|value| open(VERSION, key, &value)).transpose()
    }

    fn scan(&self, prefix: &[u8]) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.scan_within(prefix, prefix, usize::MAX)
    }

    fn scan_page(&self, from: &[u8], limit: usize) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.scan_within(b"", from, limit)
    }

    fn write(&self, batch: MetaBatch) -> Result<()> {
        self.write_with(&batch, &WriteOptions::SYNCED)
    }

    fn write_later(&self, batch: MetaBatch) -> Result<()> {
        self.write_with(&batch, &WriteOptions::default())
    }
}

impl<E: KvEngine> EngineMetaStore<E> {
    fn scan_within(
        &self,
        prefix: &[u8],
        from: &[u8],
        limit: usize,
    ) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let (prefix, start) = (self.engine_key(prefix), self.engine_key(from));
        let end = [self.outer, PREFIX_END].concat();
        let options = IterOptions::between(start.clone(), end);
        let mut iterator = self.engine.iter(Cf::Default, options)?;
        let mut entries = Vec::new();
        let mut valid = iterator.seek(&start)?;
        while valid && entries.len() < limit && iterator.key().starts_with(&prefix) {
            let key = iterator.key()[self.outer.len() + PREFIX.len()..].to_vec();
            let value = open(VERSION, &key, iterator.value())?;
            entries.push((key, value));
            valid = iterator.next()?;
        }
        Ok(entries)
    }

    fn write_with(&self, batch: &MetaBatch, options: &WriteOptions) -> Result<()> {
        let mut engine_batch = self.engine.write_batch();
        for (key, value) in batch.entries() {
            let key = [self.outer, &key].concat();
            match value {
                Some(value) => engine_batch.put(Cf::Default, &key, &value),
                None => engine_batch.delete(Cf::Default, &key),
            }
        }
        Ok(self.engine.write(engine_batch, options)?)
    }
}

fn size_of_write((key, value): &MetaWrite) -> usize {
    let value_bytes = value.as_ref().map_or(0, Vec::len);

    WRITE_OVERHEAD_BYTES + key.len() + value_bytes
}

fn engine_key(key: &[u8]) -> Vec<u8> {
    [PREFIX, key].concat()
}

fn checksum(key: &[u8], payload: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    hasher.update(payload);
    hasher.finalize().to_be_bytes()
}

/// Returns the on-disk value for a key without [`PREFIX`].
pub fn seal(version: u8, key: &[u8], payload: &[u8]) -> Vec<u8> {
    let mut value = Vec::with_capacity(HEADER_LEN + payload.len());
    value.push(version);
    value.extend_from_slice(&checksum(key, payload));
    value.extend_from_slice(payload);
    value
}

/// Verifies a value that [`seal`] produced and returns its payload.
pub fn open(version: u8, key: &[u8], value: &[u8]) -> Result<Vec<u8>> {
    let Some((header, payload)) = value.split_at_checked(HEADER_LEN) else {
        return Err(corrupt(key, format!("only {} bytes", value.len())));
    };
    if header[0] != version {
        let detail = format!("format {}, expected {version}", header[0]);
        return Err(corrupt(key, detail));
    }
    if header[1..] != checksum(key, payload) {
        return Err(corrupt(key, "checksum does not match".to_owned()));
    }
    Ok(payload.to_vec())
}

/// Returns the error for a corrupt value under `key`.
pub fn corrupt(key: &[u8], detail: String) -> Error {
    Error::Damaged {
        key: key.escape_ascii().to_string(),
        detail,
    }
}

/// Encodes a number as a value.
pub fn number_value(number: u64) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

/// Decodes a value as a number.
pub fn parse_number(key: &[u8], value: &[u8]) -> Result<u64> {
    value
        .try_into()
        .map(u64::from_be_bytes)
        .map_err(|_| corrupt(key, format!("{} bytes are not a number", value.len())))
}

#[cfg(test)]
mod tests {
    use engine_mem::MemEngine;
    use engine_traits::Peekable as _;

    use super::*;

    fn put(store: &impl MetaStore, key: &[u8], value: &[u8]) {
        let mut batch = MetaBatch::default();
        batch.put(key.to_vec(), value.to_vec());
        store.write(batch).unwrap();
    }

    #[test]
    fn writes_survive_a_crash_and_scans_stay_within_the_prefix() {
        let engine = MemEngine::new();
        let mut foreign = engine.write_batch();
        foreign.put(Cf::Default, b"zuser", b"data");
        foreign.put(Cf::Default, b"aaa", b"data");
        engine.write(foreign, &WriteOptions::SYNCED).unwrap();
        let store = EngineMetaStore::new(engine.clone());
        put(&store, b"s/2", b"two");
        put(&store, b"s/1", b"one");
        put(&store, b"t", b"three");
        let store = EngineMetaStore::new(engine.crash());
        let all = store.scan(b"s/").unwrap();
        assert_eq!(
            all,
            [
                (b"s/1".to_vec(), b"one".to_vec()),
                (b"s/2".to_vec(), b"two".to_vec())
            ]
        );
        assert_eq!(store.scan(b"").unwrap().len(), 3);
        let mut batch = MetaBatch::default();
        batch.delete(b"t".to_vec());
        store.write(batch).unwrap();
        assert_eq!(store.get(b"t").unwrap(), None);
    }

    #[test]
    fn split_keeps_the_order_and_gives_a_large_write_its_own_batch() {
        let mut batch = MetaBatch::default();
        batch.delete(b"a".to_vec());
        batch.delete(b"b".to_vec());
        batch.delete(b"c".to_vec());
        batch.put(b"d".to_vec(), vec![0; 1000]);
        batch.delete(b"e".to_vec());

        let parts = batch.clone().split(2 * (WRITE_OVERHEAD_BYTES + 1));

        let writes: Vec<usize> = parts.iter().map(|part| part.entries().count()).collect();
        assert_eq!(writes, [2, 1, 1, 1]);

        let mut joined = MetaBatch::default();
        for part in parts {
            joined.append(part);
        }
        assert_eq!(joined, batch);
    }

    #[test]
    fn corruption_is_detected_and_names_the_key() {
        let engine = MemEngine::new();
        let store = EngineMetaStore::new(engine.clone());
        put(&store, b"k", b"payload");
        let good = engine.get(Cf::Default, b"pd/k").unwrap().unwrap();
        let mut flipped = good.clone();
        *flipped.last_mut().unwrap() ^= 1;
        let mut newer = good.clone();
        newer[0] = 9;
        for (bad, word) in [
            (flipped, "checksum"),
            (newer, "format 9"),
            (vec![1], "bytes"),
        ] {
            let mut batch = engine.write_batch();
            batch.put(Cf::Default, b"pd/k", &bad);
            engine.write(batch, &WriteOptions::SYNCED).unwrap();
            let text = store.get(b"k").unwrap_err().to_string();
            assert!(text.contains(word) && text.contains("\"k\""), "{text}");
        }
        // The right value under a wrong key.
        let mut batch = engine.write_batch();
        batch.put(Cf::Default, b"pd/other", &good);
        engine.write(batch, &WriteOptions::SYNCED).unwrap();
        assert!(store.get(b"other").is_err());
        assert!(parse_number(b"n", b"123").is_err());
    }
}
