//! Checks a request against the API version of the store.
//!
//! A V1 store accepts all V1 requests. A V1TTL store accepts only raw V1 requests, because its raw
//! values would be mistaken for transactional ones. A V2 store checks the first byte of each key,
//! so that each key mode is reached only by commands of that mode; transactional V1 requests may
//! still reach TiDB keys.

use crate::{ApiV2, ApiVersion, CommandKind, Error, KeyMode, KvFormat, Result};

/// Returns the key mode that the keys of an accepted request must have; `None` allows any.
fn required_mode(
    storage: ApiVersion,
    request: ApiVersion,
    cmd: CommandKind,
) -> Result<Option<KeyMode>> {
    match (storage, request, cmd.is_raw()) {
        (ApiVersion::V1, ApiVersion::V1, _) | (ApiVersion::V1ttl, ApiVersion::V1, true) => Ok(None),
        (ApiVersion::V2, ApiVersion::V1, false) => Ok(Some(KeyMode::TiDb)),
        (ApiVersion::V2, ApiVersion::V2, true) => Ok(Some(KeyMode::Raw)),
        (ApiVersion::V2, ApiVersion::V2, false) => Ok(Some(KeyMode::Txn)),
        _ => Err(Error::ApiVersionNotMatched {
            cmd,
            storage,
            request,
        }),
    }
}

/// Checks that a store accepts a request, given their API versions and the raw user keys.
pub fn check_api_version<'a>(
    storage: ApiVersion,
    request: ApiVersion,
    cmd: CommandKind,
    keys: impl IntoIterator<Item = &'a [u8]>,
) -> Result<()> {
    if cmd == CommandKind::ScanLock {
        return Ok(());
    }
    let Some(mode) = required_mode(storage, request, cmd)? else {
        return Ok(());
    };
    match keys.into_iter().find(|key| ApiV2::key_mode(key) != mode) {
        None => Ok(()),
        Some(key) => Err(Error::InvalidKeyMode {
            cmd,
            storage,
            key: hex_upper(key),
        }),
    }
}

/// Checks that a store accepts a request, given their API versions and the raw user key ranges. An
/// empty bound means unbounded.
pub fn check_api_version_ranges<'a>(
    storage: ApiVersion,
    request: ApiVersion,
    cmd: CommandKind,
    ranges: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
) -> Result<()> {
    if cmd == CommandKind::ScanLock {
        return Ok(());
    }
    let Some(mode) = required_mode(storage, request, cmd)? else {
        return Ok(());
    };
    match ranges
        .into_iter()
        .find(|(start, end)| range_mode(start, end) != mode)
    {
        None => Ok(()),
        Some((start, end)) => {
            let bound = |key: &[u8]| (!key.is_empty()).then(|| hex_upper(key));
            Err(Error::InvalidKeyRangeMode {
                cmd,
                storage,
                range: (bound(start), bound(end)),
            })
        }
    }
}

/// Returns the key mode of a range, which is unknown if the range spans several modes.
fn range_mode(start: &[u8], end: &[u8]) -> KeyMode {
    let mode = ApiV2::key_mode(start);
    let Some(first) = start.first() else {
        return KeyMode::Unknown;
    };
    let ends_with_the_mode = first.checked_add(1).is_some_and(|next| end == [next]);
    if ends_with_the_mode || ApiV2::key_mode(end) == mode {
        mode
    } else {
        KeyMode::Unknown
    }
}

fn hex_upper(bytes: &[u8]) -> String {
    use std::fmt::Write;
    bytes
        .iter()
        .fold(String::with_capacity(bytes.len() * 2), |mut out, byte| {
            // Writing to a string cannot fail.
            let _ = write!(out, "{byte:02X}");
            out
        })
}
