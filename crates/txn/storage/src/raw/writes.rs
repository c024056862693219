//! Raw writes: put, delete, their batch forms, and delete range.
//!
//! Puts and deletes are blind writes, except those of `lookalikes.rs`. They take latches to exclude
//! a compare-and-swap of the same key, and because in API V2 the order of versions must be the
//! order in which the writes are applied.
//! Must never: write part of a batch.

use std::future::Future;

use api_version::{CommandKind, KvFormat};
use futures::future::{Either, ready};
use kv::{Engine, Modify};
use kvproto_core::kvrpcpb::Context;
use lock_manager::LockManager;
use tracker::TrackerHandle;
use txn_types::{Key, KeyRange};

use super::lookalikes::{CheckedWrite, imitated_key};
use super::{RawKvPair, format, raw_cf, stripe};
use crate::limits::check_range;
use crate::range_deletion::{KeyKind, Layout, RangeDeletion};
use crate::{Error, Result, Storage};

impl<E: Engine, L: LockManager, F: KvFormat> Storage<E, L, F> {
    /// Writes a raw pair. The future resolves once the write is applied.
    ///
    /// `cf` names the column family; the empty string means `default`. `ttl` is in seconds; zero
    /// means no expiry.
    ///
    /// # Errors
    ///
    /// - `KeyTooLarge` or `ValueTooLarge` if the pair exceeds the size limits.
    /// - `TtlNotEnabled` if `ttl` is not zero and the store's format has no TTL.
    /// - `InvalidCf` if `cf` is unknown, and `CfDeprecated` if it is not empty in API V2.
    /// - `InvalidRequest` if the key is the stored form of a transactional key in API V1.
    /// - `MaxTimestampNotSynced` if no causal timestamp is available in API V2.
    /// - The [common errors](Storage#errors) of writes.
    ///
    /// # Examples
    ///
    /// ```
    /// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
    /// # use setup::tracker;
    /// # let store = setup::Store::new();
    /// # let setup::Store { stepper, storage, ctx } = &store;
    /// use storage::RawGetCommand;
    ///
    /// let cf = || "default".to_owned();
    /// let key = || b"k".to_vec();
    /// let get = || {
    ///     let get = RawGetCommand::new(ctx.clone(), key(), tracker());
    ///     stepper.block_on(storage.raw_get(get))
    /// };
    ///
    /// let pair = (key(), b"v".to_vec());
    /// stepper.block_on(storage.raw_put(ctx.clone(), cf(), pair, 0, tracker()))?;
    /// assert_eq!(get()?, Some(b"v".to_vec()));
    ///
    /// stepper.block_on(storage.raw_delete(ctx.clone(), cf(), key(), tracker()))?;
    /// assert_eq!(get()?, None);
    /// # Ok::<(), storage::Error>(())
    /// ```
    pub fn raw_put(
        &self,
        ctx: Context,
        cf: String,
        pair: RawKvPair,
        ttl: u64,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E, L, F> {
        let modifies = self.put_modifies(CommandKind::RawPut, &ctx, &cf, vec![pair], &[ttl]);
        self.write_raw("raw_put", ctx, modifies, tracker)
    }

    /// Writes raw pairs atomically.
    ///
    /// `ttls` holds no TTL, one TTL for all pairs, or one for each pair, in seconds.
    ///
    /// # Errors
    ///
    /// `TtlCountMismatch` if `ttls` has any other length, and the errors of [`Storage::raw_put`].
    pub fn raw_batch_put(
        &self,
        ctx: Context,
        cf: String,
        pairs: Vec<RawKvPair>,
        ttls: Vec<u64>,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E, L, F> {
        let modifies = self.put_modifies(CommandKind::RawBatchPut, &ctx, &cf, pairs, &ttls);
        self.write_raw("raw_batch_put", ctx, modifies, tracker)
    }

    /// Deletes a raw key. It is not an error if the key does not exist.
    ///
    /// # Errors
    ///
    /// The same as for [`Storage::raw_put`], except those about the value and the TTL.
    pub fn raw_delete(
        &self,
        ctx: Context,
        cf: String,
        key: Vec<u8>,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E, L, F> {
        let modifies = self.delete_modifies(CommandKind::RawDelete, &ctx, &cf, vec![key]);
        self.write_raw("raw_delete", ctx, modifies, tracker)
    }

    /// Deletes raw keys atomically.
    ///
    /// # Errors
    ///
    /// The same as for [`Storage::raw_delete`].
    pub fn raw_batch_delete(
        &self,
        ctx: Context,
        cf: String,
        keys: Vec<Vec<u8>>,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E, L, F> {
        let modifies = self.delete_modifies(CommandKind::RawBatchDelete, &ctx, &cf, keys);
        self.write_raw("raw_batch_delete", ctx, modifies, tracker)
    }

    /// Deletes the raw keys in `[start, end)` of one column family, in API V2 with all their
    /// versions. An empty `end` means the end of the region. Transactional keys stay.
    ///
    /// # Errors
    ///
    /// - `InvalidRange` if `start` is greater than a non-empty `end`.
    /// - `KeyTooLarge` if a bound exceeds `max-key-size`.
    /// - `InvalidRequest` if raw and transactional keys alternate too often for one write.
    /// - `InvalidCf` or `CfDeprecated`, as for [`Storage::raw_put`].
    /// - The [common errors](Storage#errors) of writes.
    pub fn raw_delete_range(
        &self,
        ctx: Context,
        cf: String,
        start: Vec<u8>,
        end: Vec<u8>,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E, L, F> {
        let deletion = match self.raw_range_deletion(&ctx, &cf, &start, &end) {
            Ok(deletion) => deletion,
            Err(error) => return Either::Left(ready(Err(error))),
        };

        // The deletion does not know its keys. Every compare-and-swap takes one of these latches.
        let stripes = stripe::all(ctx.get_region_id());
        let latches: Vec<&[u8]> = stripes.iter().map(Vec::as_slice).collect();

        let write = self
            .scheduler
            .run_range_deletion(ctx, deletion, &latches, tracker);
        Either::Right(write)
    }

    /// Writes `modifies` under the latches of their keys, unless the request was rejected.
    fn write_raw(
        &self,
        kind: &'static str,
        ctx: Context,
        modifies: Result<Vec<Modify>>,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E, L, F> {
        let modifies = match modifies {
            Ok(modifies) => modifies,
            Err(error) => return Either::Left(ready(Err(error))),
        };

        let is_lookalike =
            |modify: &Modify| imitated_key::<F>(modify.cf(), modify.key().as_encoded()).is_some();
        if modifies.iter().any(is_lookalike) {
            let write = self.scheduler.run(CheckedWrite { ctx, modifies }, tracker);

            // This is rare, so it is boxed to keep the future of a blind write small.
            return Either::Right(Either::Left(Box::pin(write)));
        }

        let keys: Vec<Key> = modifies.iter().map(Modify::key).cloned().collect();
        let latches: Vec<&[u8]> = keys.iter().map(Key::as_encoded).collect();

        let stamp = format::stamp::<F>();
        let write = self
            .scheduler
            .run_blind(kind, ctx, modifies, stamp, &latches, tracker);
        Either::Right(Either::Right(write))
    }

    fn put_modifies(
        &self,
        kind: CommandKind,
        ctx: &Context,
        cf: &str,
        pairs: Vec<RawKvPair>,
        ttls: &[u64],
    ) -> Result<Vec<Modify>> {
        self.check_raw_write(kind, ctx, pairs.iter().map(|(key, _)| key.as_slice()))?;
        let cf = raw_cf::<F>(cf)?;
        let ttls = match F::IS_TTL_ENABLED {
            // Without TTL support any number of TTLs is accepted, as long as all are zero.
            false if ttls.iter().all(|ttl| *ttl == 0) => &[],
            _ => ttls,
        };
        if ttls.len() > 1 && ttls.len() != pairs.len() {
            return Err(Error::TtlCountMismatch);
        }
        pairs
            .iter()
            .try_for_each(|(_, value)| self.limits.check_value(value))?;
        let now_secs = format::now_secs::<F>(self.scheduler.clock());
        pairs
            .into_iter()
            .enumerate()
            .map(|(at, (key, value))| {
                let ttl = match ttls {
                    [] => 0,
                    [for_all] => *for_all,
                    each => each[at],
                };
                let expire_ts = format::expire_ts::<F>(ttl, now_secs)?;
                Ok(format::put::<F>(cf, &key, &value, expire_ts))
            })
            .collect()
    }

    fn delete_modifies(
        &self,
        kind: CommandKind,
        ctx: &Context,
        cf: &str,
        keys: Vec<Vec<u8>>,
    ) -> Result<Vec<Modify>> {
        self.check_raw_write(kind, ctx, keys.iter().map(Vec::as_slice))?;
        let cf = raw_cf::<F>(cf)?;
        Ok(keys
            .iter()
            .map(|key| format::delete::<F>(cf, key))
            .collect())
    }

    fn raw_range_deletion(
        &self,
        ctx: &Context,
        cf: &str,
        start: &[u8],
        end: &[u8],
    ) -> Result<RangeDeletion> {
        let bound = Some(end).filter(|end| !end.is_empty());
        self.check_raw_range(CommandKind::RawDeleteRange, ctx, Some(start), bound)?;
        self.limits.check_raw_bound(start)?;
        self.limits.check_raw_bound(end)?;
        check_range(start, bound)?;
        let cf = raw_cf::<F>(cf)?;

        let stored = |key: &[u8]| format::encode_key::<F>(key).into_encoded();
        let range = KeyRange {
            start: stored(start),
            end: bound.map(stored).unwrap_or_default(),
        };

        let is_empty = bound == Some(start);
        Ok(RangeDeletion {
            kind: KeyKind::Raw,
            layout: Layout::of(F::TAG),
            ranges: if is_empty {
                Vec::new()
            } else {
                vec![(cf, range)]
            },
        })
    }
}
