//! Writing a file for [`KvEngine::ingest`](crate::KvEngine::ingest), one entry at a time.

use crate::Result;

/// The compression of a file. An engine without compression ignores it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    /// Fast and weak.
    #[default]
    Lz4,
    /// Like LZ4.
    Snappy,
    /// Slower and stronger, at this level. Level 0 is the library's default.
    Zstd(i32),
}

/// A file that is being written. Keys must ascend strictly, and there must be at least one.
///
/// The caller removes the file unless [`finish`](Self::finish) succeeds.
pub trait FileWriter: Send {
    /// Appends an entry.
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()>;

    /// Appends the deletion of a key.
    fn delete(&mut self, key: &[u8]) -> Result<()>;

    /// Completes the file and syncs it.
    fn finish(self: Box<Self>) -> Result<()>;
}

/// Receives a key and its value, and returns whether to continue.
pub type EntryVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> bool + 'a;
