//! The limits on the pairs of an import, and on the text that may hold one.
//!
//! A reader stops as soon as a line is too long for any valid pair, so its memory does not depend
//! on the file.

use anyhow::{anyhow, ensure};
use online_config::ReadableSize;

/// The default limit of the stores.
const KEY_BYTES_MAX: u64 = 8 << 10;

/// The allowance in a line for what is neither key nor value: names, separators and quotes.
const SYNTAX_BYTES_MAX: u64 = 1 << 10;

/// The size of the largest value.
#[derive(Clone, Copy, Debug)]
pub(super) struct SizeLimit(pub(super) ReadableSize);

impl SizeLimit {
    /// For text whose size is bounded already.
    pub(super) const NONE: SizeLimit = SizeLimit(ReadableSize(u64::MAX));

    pub(super) fn check_pair(self, key: &[u8], value: &[u8]) -> anyhow::Result<()> {
        ensure!(!key.is_empty(), "the key is empty");
        ensure!(
            key.len() as u64 <= KEY_BYTES_MAX,
            "the key has more than {KEY_BYTES_MAX} bytes"
        );

        if value.len() as u64 > self.value_bytes_max() {
            return Err(self.error("the value is too large"));
        }
        Ok(())
    }

    /// Returns the length of the longest valid line, in a format that writes one byte of a pair as
    /// at most `escape_bytes`.
    pub(super) fn line_bytes_max(self, escape_bytes: u64) -> u64 {
        let pair_bytes = self.value_bytes_max().saturating_add(KEY_BYTES_MAX);

        pair_bytes
            .saturating_mul(escape_bytes)
            .saturating_add(SYNTAX_BYTES_MAX)
    }

    /// Returns an error that names the limit after the `problem`.
    pub(super) fn error(self, problem: &str) -> anyhow::Error {
        let SizeLimit(size) = self;

        anyhow!(
            "{problem}; the limit of a value is {size} (--max-value-size, which must not exceed \
             storage.max-write-size)"
        )
    }

    fn value_bytes_max(self) -> u64 {
        let SizeLimit(ReadableSize(bytes)) = self;

        bytes
    }
}
