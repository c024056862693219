//! RawCompareAndSwap: writes or deletes one key if it has the expected value.
//!
//! The comparison reads a snapshot taken under two latches: that of the key, which every raw writer
//! of the key takes, and that of its stripe, which range deletions take.
//! Must never: write if the comparison failed.

use std::future::Future;
use std::marker::PhantomData;

use api_version::{CommandKind, KvFormat};
use engine_traits::Cf;
use futures::future::{Either, ready};
use kv::{Engine, Snapshot};
use kvproto_core::kvrpcpb::Context;
use lock_manager::LockManager;
use mvcc::TxnEntries;
use tracker::TrackerHandle;
use txn_types::Key;

use super::view::RawView;
use super::{format, lookalikes, raw_cf, stripe};
use crate::txn::command::{Stamp, WriteCommand, WriteContext, WriteResult};
use crate::{Result, Storage};

/// The arguments of a compare-and-swap.
#[derive(Clone, PartialEq, Eq)]
pub struct CasRequest {
    /// The key.
    pub key: Vec<u8>,
    /// The expected value; `None` if the key must not exist.
    pub expected: Option<Vec<u8>>,
    /// The new value; ignored by a deletion.
    pub value: Vec<u8>,
    /// The TTL in seconds; zero means no expiry.
    pub ttl: u64,
    /// Remove the key instead of setting it.
    pub delete: bool,
}

/// The result of a compare-and-swap.
#[derive(Clone, PartialEq, Eq)]
pub struct CasResult {
    /// The previous value; `None` if the key did not exist.
    pub previous: Option<Vec<u8>>,
    /// Whether the previous value was the expected one, so that the change was made.
    pub succeed: bool,
}

#[derive(Clone)]
struct CompareAndSwap<F> {
    ctx: Context,
    cf: Cf,
    key: Key,
    stripe: Vec<u8>,
    expected: Option<Vec<u8>>,
    /// The new value and its TTL in seconds; `None` deletes the key.
    replacement: Option<(Vec<u8>, u64)>,
    raw_key: Vec<u8>,
    format: PhantomData<F>,
}

impl<F: KvFormat> CompareAndSwap<F> {
    fn imitated_key(&self) -> Option<&[u8]> {
        lookalikes::imitated_key::<F>(self.cf, self.key.as_encoded())
    }
}

impl<F: KvFormat> WriteCommand for CompareAndSwap<F> {
    type Output = CasResult;

    const KIND: &'static str = "raw_compare_and_swap";

    fn context(&self) -> &Context {
        &self.ctx
    }

    fn keys(&self) -> Vec<&[u8]> {
        let mut keys = vec![self.key.as_encoded(), &self.stripe];

        keys.extend(self.imitated_key());
        keys
    }

    fn write_bytes(&self) -> usize {
        self.key.as_encoded().len()
            + self
                .replacement
                .as_ref()
                .map_or(0, |(value, _)| value.len())
    }

    fn stamp(&self) -> Stamp {
        format::stamp::<F>()
    }

    fn process_write<S: Snapshot>(
        self,
        snapshot: S,
        ctx: &mut WriteContext<'_>,
    ) -> Result<WriteResult<CasResult>> {
        let now_secs = format::now_secs::<F>(ctx.clock);
        let fill_cache = !self.ctx.get_not_fill_cache();
        let view = RawView::<S, F>::new(&snapshot, self.cf, now_secs, fill_cache);
        let previous = view.get(&self.raw_key)?;
        let succeed = previous == self.expected;
        let modify = match &self.replacement {
            _ if !succeed => None,
            Some((value, ttl)) => {
                let expire_ts = format::expire_ts::<F>(*ttl, now_secs)?;
                Some(format::put::<F>(self.cf, &self.raw_key, value, expire_ts))
            }
            // Deleting an absent key would only leave a tombstone.
            None if previous.is_none() => None,
            None => Some(format::delete::<F>(self.cf, &self.raw_key)),
        };

        if let Some(modify) = &modify
            && self.imitated_key().is_some()
        {
            lookalikes::check(&mut TxnEntries::of(&snapshot), modify)?;
        }

        let mut result = WriteResult::unchanged(CasResult { previous, succeed });
        result.modifies.extend(modify);
        Ok(result)
    }
}

impl<E: Engine, L: LockManager, F: KvFormat> Storage<E, L, F> {
    /// Sets or deletes a raw key if it has the expected value, atomically with respect to every raw
    /// write.
    ///
    /// Returns the previous value and whether it matched. A mismatch is not an error.
    ///
    /// # Errors
    ///
    /// The same as for [`Storage::raw_put`].
    ///
    /// # Examples
    ///
    /// ```
    /// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
    /// # use setup::tracker;
    /// # let store = setup::Store::new();
    /// # let setup::Store { stepper, storage, ctx } = &store;
    /// use storage::CasRequest;
    ///
    /// let put_if_absent = |value: &[u8]| {
    ///     let request = CasRequest {
    ///         key: b"owner".to_vec(),
    ///         expected: None,
    ///         value: value.to_vec(),
    ///         ttl: 0,
    ///         delete: false,
    ///     };
    ///     let cf = "default".to_owned();
    ///     stepper.block_on(storage.raw_compare_and_swap(ctx.clone(), cf, request, tracker()))
    /// };
    ///
    /// assert!(put_if_absent(b"alice")?.succeed);
    ///
    /// let second = put_if_absent(b"bob")?;
    /// assert!(!second.succeed);
    /// assert_eq!(second.previous, Some(b"alice".to_vec()));
    /// # Ok::<(), storage::Error>(())
    /// ```
    pub fn raw_compare_and_swap(
        &self,
        ctx: Context,
        cf: String,
        request: CasRequest,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<CasResult>> + Send + 'static + use<E, L, F> {
        match self.cas_command(ctx, &cf, request) {
            Err(error) => Either::Left(ready(Err(error))),
            Ok(command) => Either::Right(self.scheduler.run(command, tracker)),
        }
    }

    fn cas_command(
        &self,
        ctx: Context,
        cf: &str,
        request: CasRequest,
    ) -> Result<CompareAndSwap<F>> {
        self.check_raw_write(
            CommandKind::RawCompareAndSwap,
            &ctx,
            [request.key.as_slice()],
        )?;
        let cf = raw_cf::<F>(cf)?;
        self.limits.check_value(&request.value)?;
        // Reject an unsupported TTL whatever the result of the comparison would be.
        format::expire_ts::<F>(request.ttl, 0)?;
        let region_id = ctx.get_region_id();
        let replacement = (!request.delete).then_some((request.value, request.ttl));
        Ok(CompareAndSwap {
            ctx,
            cf,
            key: format::encode_key::<F>(&request.key),
            stripe: stripe::of(region_id, &request.key),
            expected: request.expected,
            replacement,
            raw_key: request.key,
            format: PhantomData,
        })
    }
}
