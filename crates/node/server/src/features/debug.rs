//! The part of `debugpb.Debug` that operators need here: manual compaction and consistency checks.
//!
//! It is TiKV's service, so TiKV's own `tikv-ctl` can call it too; all other RPCs return
//! UNIMPLEMENTED. Keys are engine keys, including the data prefix. One compaction runs at a time,
//! on a dedicated thread, and continues if the caller disconnects.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use engine_rocks::RocksEngine;
use engine_traits::{Cf, KvEngine};
use grpcio::{RpcContext, RpcStatus, RpcStatusCode, UnarySink};
use kvproto::debugpb::{
    CompactRequest, CompactResponse, DB, Debug, RegionConsistencyCheckRequest,
    RegionConsistencyCheckResponse, create_debug,
};
use runtime::Runtime;
use store_tasks::StoreContext;

use super::Services;
use super::consistency::Checker;

/// Starts the periodic consistency checks, and serves those on request.
pub(super) fn start(store: &StoreContext<'_, RocksEngine>, services: &mut Services) {
    let runtime = &store.node.runtime;
    let checker = Checker {
        regions: store.regions.clone(),
        pd: store.dyn_pd(),
    };

    let interval = store.config.raftstore.consistency_check_interval.0;
    if !interval.is_zero() {
        let stop = store.node.tasks_stop();
        let checks = checker.clone().run(interval, runtime.clone(), stop);
        drop(runtime.spawner.spawn(checks));
    }

    let service = DebugService {
        checker,
        runtime: runtime.clone(),
        is_compacting: Arc::default(),
    };
    services.add(move || create_debug(service.clone()));
}

#[derive(Clone)]
struct DebugService {
    checker: Checker,
    runtime: Runtime,
    is_compacting: Arc<AtomicBool>,
}

/// The exclusive permit to run a compaction, released on drop.
struct Permit(Arc<AtomicBool>);

impl Permit {
    fn take(is_taken: &Arc<AtomicBool>) -> Option<Permit> {
        let was_taken = is_taken.swap(true, Ordering::SeqCst);
        (!was_taken).then(|| Permit(is_taken.clone()))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.store(false, Ordering::SeqCst);
    }
}

/// The column families and key range to compact. `None` means unbounded.
#[derive(Debug, PartialEq, Eq)]
struct Compaction {
    cfs: Vec<Cf>,
    start: Option<Vec<u8>>,
    end: Option<Vec<u8>>,
}

impl TryFrom<CompactRequest> for Compaction {
    type Error = RpcStatus;

    fn try_from(mut request: CompactRequest) -> Result<Self, RpcStatus> {
        let rpc_error =
            |text: String| RpcStatus::with_message(RpcStatusCode::INVALID_ARGUMENT, text);
        if request.get_db() != DB::KV {
            return Err(rpc_error("only the KV engine is supported".to_owned()));
        }
        let cfs = match request.get_cf() {
            "" => Cf::DATA.to_vec(),
            name => match Cf::from_name(name) {
                Some(cf) => vec![cf],
                None => return Err(rpc_error(format!("unknown column family {name:?}"))),
            },
        };
        let bound = |key: Vec<u8>| (!key.is_empty()).then_some(key);
        Ok(Compaction {
            cfs,
            start: bound(request.take_from_key()),
            end: bound(request.take_to_key()),
        })
    }
}

impl DebugService {
    async fn run(self, request: CompactRequest) -> Result<CompactResponse, RpcStatus> {
        let compaction = Compaction::try_from(request)?;
        let rpc_error = |code, text: String| RpcStatus::with_message(code, text);
        let Some(permit) = Permit::take(&self.is_compacting) else {
            let text = "another compaction is in progress".to_owned();
            return Err(rpc_error(RpcStatusCode::RESOURCE_EXHAUSTED, text));
        };
        let engine = self.checker.regions.kv_engine().clone();
        let compacting = self.runtime.spawner.spawn_dedicated("compact", async move {
            let _permit = permit;
            compact(&engine, &compaction)
        });
        match compacting.await {
            Ok(Ok(())) => Ok(CompactResponse::default()),
            Ok(Err(error)) => Err(rpc_error(RpcStatusCode::INTERNAL, error.to_string())),
            Err(error) => Err(rpc_error(RpcStatusCode::INTERNAL, error.to_string())),
        }
    }
}

fn compact<E: KvEngine>(engine: &E, compaction: &Compaction) -> engine_traits::Result<()> {
    let Compaction { cfs, start, end } = compaction;
    tracing::info!(?cfs, "starting manual compaction");
    // Flush first: tombstones that are only in a memtable would not be compacted.
    engine.flush(cfs)?;

    // A blob file has keys from everywhere, so the rewrite of a part would free nothing.
    let has_all_data = start
        .as_deref()
        .is_none_or(|start| start <= keys::DATA_MIN_KEY)
        && end.as_deref().is_none_or(|end| end >= keys::DATA_MAX_KEY);
    let blob_rewrite = match has_all_data && cfs.contains(&Cf::Default) {
        true => engine.rewrite_blob_files(),
        false => Ok(()),
    };

    // On a disk that is too full for the blob files, the SSTs can still free some space.
    for cf in cfs {
        engine.compact_range(*cf, start.as_deref(), end.as_deref())?;
    }
    blob_rewrite
}

impl Debug for DebugService {
    fn compact(
        &mut self,
        ctx: RpcContext<'_>,
        request: CompactRequest,
        sink: UnarySink<CompactResponse>,
    ) {
        respond(&ctx, sink, self.clone().run(request));
    }

    fn check_region_consistency(
        &mut self,
        ctx: RpcContext<'_>,
        request: RegionConsistencyCheckRequest,
        sink: UnarySink<RegionConsistencyCheckResponse>,
    ) {
        let checker = self.checker.clone();
        respond(&ctx, sink, async move {
            checker.check(request.get_region_id()).await?;
            Ok(RegionConsistencyCheckResponse::default())
        });
    }
}

fn respond<R: Send + 'static>(
    ctx: &RpcContext<'_>,
    sink: UnarySink<R>,
    result: impl Future<Output = Result<R, RpcStatus>> + Send + 'static,
) {
    ctx.spawn(async move {
        let sent = match result.await {
            Ok(response) => sink.success(response),
            Err(status) => sink.fail(status),
        };
        // The caller may have disconnected.
        let _ = sent.await;
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compaction(cf: &str, from: &[u8]) -> Result<Compaction, RpcStatus> {
        let mut request = CompactRequest::default();
        request.set_db(DB::KV);
        request.set_cf(cf.to_owned());
        request.set_from_key(from.to_vec());
        request.try_into()
    }

    #[test]
    fn omitted_cf_and_bounds_select_everything() {
        let all = compaction("", b"").unwrap();
        assert_eq!(
            (all.cfs, all.start, all.end),
            (Cf::DATA.to_vec(), None, None)
        );
        let some = compaction("write", b"za").unwrap();
        let expected = (vec![Cf::Write], Some(b"za".to_vec()));
        assert_eq!((some.cfs, some.start), expected);
        assert!(
            compaction("wrte", b"")
                .unwrap_err()
                .message()
                .contains("wrte")
        );
        assert!(Compaction::try_from(CompactRequest::default()).is_err());
    }

    #[test]
    fn only_one_compaction_runs_at_a_time() {
        let is_taken = Arc::default();
        let permit = Permit::take(&is_taken);
        assert!(permit.is_some() && Permit::take(&is_taken).is_none());
        drop(permit);
        assert!(Permit::take(&is_taken).is_some());
    }
}
