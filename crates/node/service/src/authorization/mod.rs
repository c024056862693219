//! Applies the access policy to the requests of `tikvpb.Tikv`, one by one: the role of the RPC, and
//! then its keys. A rejection is an error in the response, which clients do not retry.

mod claims;
mod hints;
pub(crate) mod java;

use std::sync::{Arc, LazyLock};

use access::{Denial, Need, Role, Roles, Rule, rpc_rule};
use security::{Caller, Gate};
use txn_types::TimeStamp;

pub(crate) use self::claims::Claims;
pub(crate) use self::hints::Hints;
pub use self::hints::LockResolver;
use crate::call::Call;
use crate::message::Response;
use crate::rpc_table::{RPCS, RpcId};

/// A lock holds back GC and the log backup for all keys. So that of a scoped writer lasts this long
/// after its last heartbeat, and this long in all, which is also the limit of the Go client.
const LOCK_LEAD_MS_MAX: u64 = 2 * 60 * 1000;
const LOCK_TTL_MS_MAX: u64 = 60 * 60 * 1000;

/// What a service needs to apply the access policy.
#[derive(Clone)]
pub struct AccessControl {
    /// Identifies the callers.
    pub gate: Gate,
    /// Resolves locks for the callers that may not do so themselves.
    pub resolver: Arc<dyn LockResolver>,
}

fn rule_of(rpc: RpcId) -> Rule {
    static RULES: LazyLock<Vec<Rule>> = LazyLock::new(|| {
        let paths = RPCS.iter().map(|rpc| format!("/tikvpb.Tikv/{}", rpc.name));
        paths.map(|path| rpc_rule(&path)).collect()
    });

    RULES[rpc.index()]
}

/// Returns the response that rejects `request`, unless `caller` may send it.
pub(crate) fn rejection<Resp: Response>(
    call: &Call,
    caller: &mut Caller,
    request: &impl Claims<Resp>,
) -> Option<Resp> {
    // The gate has checked the other RPCs before their handlers.
    let Rule::Request(need) = rule_of(call.rpc()) else {
        return None;
    };

    let verdict = caller.check(call.rpc().rpc().name, |roles| {
        roles.require(need)?;

        match need {
            // The keys must be within one of the roles.
            Need::OneOf(alternatives) => {
                let checks = alternatives
                    .iter()
                    .map(|role| request.check_keys(roles.keys(*role)));
                checks.reduce(Result::or).unwrap_or(Err(Denial::Role(need)))
            }
            Need::Any | Need::OnAllKeys(_) => Ok(()),
        }
    });
    let rejection = verdict.err()?;

    let region_id = call.region_id();
    let failure = call.client.rejection(rejection.to_string(), region_id);

    let mut response = Resp::default();
    response.fail(failure, region_id);
    Some(response)
}

/// Shortens the TTL in the request of a scoped writer. A TTL counts from the start timestamp.
pub(crate) fn limit_lock_ttl<Resp>(request: &mut impl Claims<Resp>, roles: &Roles, now: TimeStamp) {
    if let Some((start_ts, ttl_ms)) = request.lock_ttl()
        && !roles.keys(Role::Write).is_everything()
    {
        let age_ms = now
            .physical()
            .saturating_sub(TimeStamp::new(start_ts).physical());
        *ttl_ms = LOCK_TTL_MS_MAX.min(age_ms + LOCK_LEAD_MS_MAX).min(*ttl_ms);
    }
}
