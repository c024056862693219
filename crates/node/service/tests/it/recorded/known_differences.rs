//! Intentional differences from TiKV: each rule is a row of `docs/reference/differences.md`.

use serde_json::Value;

use super::tree::Tree;

/// The consequence of an intentional difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Then {
    /// Nothing: both stores hold the same.
    GoOn,
    /// The stores diverge, so all later responses may differ.
    End,
}

/// Returns whether the response `ours` to `request` may differ from `theirs`.
pub(super) fn allows(rpc: &str, request: &Tree, ours: &Tree, theirs: &Tree) -> Option<Then> {
    let field = |tree: &Tree, name| tree.get(name).cloned().unwrap_or_default();
    let isolation = request
        .get("context")
        .map(|context| &context["isolation_level"]);
    let known_differences = match rpc {
        // A read at the maximum timestamp does not pass a lock without `min_commit_ts`.
        "KvGet" => {
            field(request, "version") == u64::MAX && is_unpushable(&field(ours, "error")["locked"])
        }
        // Nor does the status of its primary lock let that reader pass.
        "KvCheckTxnStatus"
            if field(request, "caller_start_ts") == u64::MAX
                && is_unpushable(&field(ours, "lock_info")) =>
        {
            let mut without_action = theirs.clone();
            without_action.remove("action");
            *ours == without_action
        }
        // The commit timestamp lies above a rollback, and may be later than the client allows.
        "KvPrewrite" => {
            let differs = |name| {
                let (ours, theirs) = (field(ours, name).as_u64(), field(theirs, name).as_u64());
                ours > theirs || ours.is_none() && request.contains_key("max_commit_ts")
            };
            let mut chosen = ["min_commit_ts", "one_pc_commit_ts"].into_iter();
            let chosen = chosen.find(|name| theirs.contains_key(*name));
            return chosen.is_some_and(differs).then_some(Then::End);
        }
        // One result per key, even if shared locks conflict.
        "KvPessimisticLock" => {
            let mut alike = theirs.clone();
            alike.insert("results".into(), field(ours, "results"));
            field(request, "wake_up_mode") == "WakeUpModeForceLock"
                && ours["errors"][0]["locked"]["lock_type"] == "SharedLock"
                && *ours == alike
        }
        // All holders of a shared lock are returned, regardless of the limit.
        "KvScanLock" => request.contains_key("limit") && shares(ours),
        // In a reverse scan a newer version is a conflict, however many versions there are.
        "KvScan" => {
            request.contains_key("reverse")
                && isolation.is_some_and(|level| level == "RCCheckTS")
                && ours["error"]["conflict"]["reason"] == "RcCheckTs"
        }
        // The status is returned for all transactions except those that share the key.
        "KvCheckTxnStatus" => {
            let mismatch = &field(theirs, "error")["primary_mismatch"]["lock_info"];
            return (mismatch["lock_type"] == "SharedLock").then_some(Then::End);
        }
        _ => false,
    };
    known_differences.then_some(Then::GoOn)
}

/// Returns whether `lock_info` is a lock without `min_commit_ts`.
fn is_unpushable(lock_info: &Value) -> bool {
    lock_info.is_object() && lock_info.get("min_commit_ts").is_none()
}

/// Returns whether the locks in a response include shared locks.
fn shares(reply: &Tree) -> bool {
    let locks = reply.get("locks").and_then(Value::as_array);
    locks.is_some_and(|locks| locks.iter().any(|lock| lock["lock_type"] == "SharedLock"))
}
