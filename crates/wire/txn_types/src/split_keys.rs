//! The limits of a request to split regions, which PD and the stores share.
//!
//! A split key becomes a region boundary. It is then part of every heartbeat of two regions, of
//! PD's metadata, and of the region cache of each client.

use codec::bytes::encoded_len;

/// The maximum bytes of an encoded split key, whatever a store's configuration. It admits every key
/// that the largest `storage.max-key-size`, 64 KiB, lets a client write.
pub const KEY_BYTES_MAX: usize = encoded_len(64 << 10);
/// The maximum number of keys in one request. BR sends up to this many.
pub const COUNT_MAX: usize = 10_240;
/// The maximum bytes of all encoded keys of one request, which become one Raft entry.
pub const TOTAL_BYTES_MAX: usize = 8 << 20;

/// The limit that a request exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LimitExceeded {
    /// One key is too long.
    #[error(
        "split key is too large: it has {bytes} bytes, and storage.max-key-size allows at most \
         {limit} once encoded"
    )]
    KeySize {
        /// The length of the encoded key.
        bytes: usize,
        /// The limit that applied.
        limit: usize,
    },
    /// The request has more than [`COUNT_MAX`] keys.
    #[error("too many split keys: the request has {0}, and the limit is {COUNT_MAX}")]
    Count(usize),
    /// The keys have more than [`TOTAL_BYTES_MAX`] together.
    #[error("split keys are too large: they have {0} bytes, and the limit is {TOTAL_BYTES_MAX}")]
    TotalSize(usize),
}

/// Checks the encoded keys of one request, of which each may have `key_bytes_max`.
///
/// # Errors
///
/// Returns the first limit that the request exceeds.
///
/// # Examples
/// ```
/// use txn_types::split_keys::{self, LimitExceeded};
///
/// let keys: [&[u8]; 2] = [b"apple", b"cherry"];
/// assert_eq!(split_keys::check(keys, 6), Ok(()));
/// assert_eq!(split_keys::check(keys, 5), Err(LimitExceeded::KeySize { bytes: 6, limit: 5 }));
/// ```
pub fn check<'a>(
    keys: impl IntoIterator<Item = &'a [u8]>,
    key_bytes_max: usize,
) -> Result<(), LimitExceeded> {
    let mut count = 0;
    let mut total_bytes = 0;

    for key in keys {
        if key.len() > key_bytes_max {
            return Err(LimitExceeded::KeySize {
                bytes: key.len(),
                limit: key_bytes_max,
            });
        }

        count += 1;
        total_bytes += key.len();
    }

    if count > COUNT_MAX {
        return Err(LimitExceeded::Count(count));
    }
    if total_bytes > TOTAL_BYTES_MAX {
        return Err(LimitExceeded::TotalSize(total_bytes));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case(COUNT_MAX, 1 => Ok(()); "most keys")]
    #[test_case(COUNT_MAX + 1, 1 => Err(LimitExceeded::Count(COUNT_MAX + 1)); "one key more")]
    #[test_case(1024, 8192 => Ok(()); "most bytes")]
    #[test_case(1025, 8192 => Err(LimitExceeded::TotalSize(1025 * 8192)); "more bytes")]
    fn request_is_checked(count: usize, key_bytes: usize) -> Result<(), LimitExceeded> {
        let key = vec![0; key_bytes];

        check(std::iter::repeat_n(key.as_slice(), count), KEY_BYTES_MAX)
    }
}
