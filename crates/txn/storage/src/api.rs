//! Checks that the API version and key mode of a request match the store's format.
//!
//! The check applies to reads, raw commands, and commands that change data without holding a
//! transaction's locks: prewrite, delete range and flashback. Commands that clean up after a
//! transaction must always pass.
//! Must never: inspect anything but the request context and the keys.

use api_version::{ApiVersion, CommandKind, KvFormat, check_api_version, check_api_version_ranges};
use kv::Engine;
use kvproto_core::kvrpcpb::Context;
use lock_manager::LockManager;
use txn_types::Key;

use crate::{Result, Storage};

/// Checks the keys of a transactional request.
pub(crate) fn check_txn_keys<'k>(
    storage: ApiVersion,
    ctx: &Context,
    kind: CommandKind,
    keys: impl IntoIterator<Item = &'k Key>,
) -> Result<()> {
    let raw = match storage {
        // API V1 does not inspect keys, so skip decoding them.
        ApiVersion::V1 => Vec::new(),
        _ => raw_keys(keys)?,
    };
    let keys = raw.iter().map(Vec::as_slice);
    Ok(check_api_version(
        storage,
        ctx.get_api_version().into(),
        kind,
        keys,
    )?)
}

/// Checks the range of a transactional request. An absent bound is unbounded.
pub(crate) fn check_txn_range(
    storage: ApiVersion,
    ctx: &Context,
    kind: CommandKind,
    lower: Option<&Key>,
    upper: Option<&Key>,
) -> Result<()> {
    let raw = raw_keys([lower, upper].into_iter().flatten())?;
    let mut raw = raw.iter().map(Vec::as_slice);
    let mut bound = |key: Option<&Key>| key.and_then(|_| raw.next()).unwrap_or_default();
    let range = (bound(lower), bound(upper));
    let request = ctx.get_api_version().into();
    Ok(check_api_version_ranges(storage, request, kind, [range])?)
}

fn raw_keys<'k>(keys: impl IntoIterator<Item = &'k Key>) -> Result<Vec<Vec<u8>>> {
    keys.into_iter()
        .map(|key| {
            key.to_raw()
                .map_err(|error| mvcc::Error::InvalidKey(error).into())
        })
        .collect()
}

impl<E: Engine, L: LockManager, F: KvFormat> Storage<E, L, F> {
    /// Checks the keys of a transactional read. A key that is too long to write is looked up like
    /// any other, and not found.
    pub(crate) fn check_read_keys(
        &self,
        kind: CommandKind,
        ctx: &Context,
        keys: &[Key],
    ) -> Result<()> {
        check_txn_keys(F::TAG, ctx, kind, keys)
    }

    /// Checks the keys of a raw command.
    pub(crate) fn check_raw_keys<'k>(
        &self,
        kind: CommandKind,
        ctx: &Context,
        keys: impl IntoIterator<Item = &'k [u8]>,
    ) -> Result<()> {
        let request = ctx.get_api_version().into();
        Ok(check_api_version(F::TAG, request, kind, keys)?)
    }

    /// Checks the keys of a raw write, including their lengths.
    pub(crate) fn check_raw_write<'k>(
        &self,
        kind: CommandKind,
        ctx: &Context,
        keys: impl IntoIterator<Item = &'k [u8]> + Clone,
    ) -> Result<()> {
        self.check_raw_keys(kind, ctx, keys.clone())?;
        keys.into_iter()
            .try_for_each(|key| self.limits.check_raw_key(key))
    }

    /// Checks the range of a raw command. An absent bound is unbounded.
    pub(crate) fn check_raw_range(
        &self,
        kind: CommandKind,
        ctx: &Context,
        lower: Option<&[u8]>,
        upper: Option<&[u8]>,
    ) -> Result<()> {
        let range = (lower.unwrap_or_default(), upper.unwrap_or_default());
        let request = ctx.get_api_version().into();
        Ok(check_api_version_ranges(F::TAG, request, kind, [range])?)
    }
}
