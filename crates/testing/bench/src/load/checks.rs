//! Response checks. Only a response that passes counts as a successful operation.

use anyhow::{bail, ensure};
use kvproto::{errorpb, kvrpcpb};

/// Fails on a region error. The message is short because overload produces thousands of errors per
/// second, and the CPU time spent here is lost to the server.
fn accepted(rpc: &str, rejection: Option<&errorpb::Error>) -> anyhow::Result<()> {
    match rejection {
        Some(rejection) => bail!("{rpc}: {}", rejection.get_message()),
        None => Ok(()),
    }
}

/// Checks that RawGet returned a value.
pub(crate) fn check_raw_get(response: &kvrpcpb::RawGetResponse) -> anyhow::Result<u64> {
    ensure!(
        !response.has_region_error() && response.get_error().is_empty(),
        "RawGet: {response:?}"
    );
    ensure!(!response.get_value().is_empty(), "RawGet found nothing");
    Ok(1)
}

/// Checks that KvGet returned a value.
pub(crate) fn check_kv_get(response: &kvrpcpb::GetResponse) -> anyhow::Result<u64> {
    ensure!(
        !response.has_region_error() && !response.has_error(),
        "KvGet: {response:?}"
    );
    ensure!(!response.get_value().is_empty(), "KvGet found nothing");
    Ok(1)
}

/// Checks that RawPut succeeded.
pub(crate) fn check_raw_put(response: &kvrpcpb::RawPutResponse) -> anyhow::Result<u64> {
    let rejected = response.has_region_error() || !response.get_error().is_empty();
    ensure!(!rejected, "RawPut: {response:?}");
    Ok(1)
}

/// Checks that all keys were prewritten, or committed by 1PC.
pub(crate) fn check_prewritten(response: &kvrpcpb::PrewriteResponse) -> anyhow::Result<()> {
    accepted("KvPrewrite", response.region_error.as_ref())?;
    ensure!(response.get_errors().is_empty(), "KvPrewrite: {response:?}");
    Ok(())
}

/// Checks that the commit succeeded.
pub(crate) fn check_committed(response: &kvrpcpb::CommitResponse) -> anyhow::Result<u64> {
    accepted("KvCommit", response.region_error.as_ref())?;
    ensure!(!response.has_error(), "KvCommit: {response:?}");
    Ok(1)
}
