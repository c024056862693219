//! A request as its handler gets it, and the check of the caller's role.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use access::{KeyKind, Need, Role, Roles};
use axum::http::HeaderMap;
use client::{Gateway, TimeSpec};
use cluster_control::gap_records;
use security::{Caller, Rejection};
use txn_types::reserved::is_reserved;
use txn_types::{KeyRange, TimeStamp};

use crate::error::{ApiError, Code, Result, invalid};
use crate::keyspaces::Keyspace;
use crate::memory::RequestMemory;
use crate::query::Query;
use crate::routes::{Operation, Route};
use crate::shares::Share;

/// A request whose route, parameters and keyspace are known.
pub(crate) struct Call {
    pub(crate) authorizer: Authorizer,
    pub(crate) keyspace: Arc<Keyspace>,
    pub(crate) query: Query,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Vec<u8>,
    /// For a response that has values.
    pub(crate) memory: RequestMemory,
    pub(crate) share: Option<Arc<Share>>,
    /// Whether the caller's quota of records has admitted it.
    pub(crate) is_within_quota: AtomicBool,
}

impl Call {
    pub(crate) fn gateway(&self) -> &Gateway {
        &self.keyspace.gateway
    }

    /// Returns the timestamp that a parameter names. An age counts back from a new timestamp of PD.
    pub(crate) async fn time(&self, name: &str) -> Result<Option<TimeStamp>> {
        let clock = &self.gateway().runtime().clock;
        let ts = self.query.time(name, clock.unix_millis())?;

        let Some(age) = self.query.age(name)? else {
            return Ok(ts);
        };

        let pd_now = self.gateway().0.timestamp().await?;
        match TimeSpec::count_back(age, pd_now, clock.unix_millis()) {
            Ok(time) => Ok(Some(time.first())),
            Err(skew) => Err(invalid(format!("{name}: {skew}"))),
        }
    }

    /// Returns the timestamp that the parameter `at` names. It fails for one in the future, at
    /// which a read would not be repeatable.
    pub(crate) async fn past_timestamp(&self) -> Result<Option<TimeStamp>> {
        let Some(ts) = self.time("at").await? else {
            return Ok(None);
        };

        self.gateway().snapshot_at(ts).await?;
        Ok(Some(ts))
    }

    /// A range deletion or an ingest also changes the snapshots before it. It is recorded before it
    /// takes effect, so this follows the read.
    pub(crate) async fn require_no_gap_since(&self, range: &KeyRange, ts: TimeStamp) -> Result<()> {
        let gateway = self.gateway();
        let records = gateway.scan_metadata(&gap_records::concerning(ts)).await?;

        match gap_records::why_past_is_gone(&records, &gateway.request_range(range), ts) {
            Some(reason) => Err(Code::Reset.because(format!("the snapshot is gone: {reason}"))),
            None => Ok(()),
        }
    }

    /// Returns the timestamp that the parameter `at` names, or else a new one.
    ///
    /// The maximum timestamp would save the request to PD, but a read there does not raise the
    /// store's `max_ts`. Suppose that put A ends, and a get then misses the slow put B. So B comes
    /// after A. With a low `max_ts`, the store could still give B a lower timestamp than A has.
    pub(crate) async fn read_timestamp(&self) -> Result<TimeStamp> {
        match self.past_timestamp().await? {
            Some(ts) => Ok(ts),
            None => Ok(self.gateway().0.timestamp().await?),
        }
    }
}

/// Applies the access policy to the keys of one request.
pub(crate) struct Authorizer {
    /// `None` without TLS.
    caller: Option<Caller>,
    route: &'static Route,
    gateway: Gateway,
}

impl From<Rejection> for ApiError {
    fn from(rejection: Rejection) -> ApiError {
        Code::PermissionDenied.because(rejection.to_string())
    }
}

impl Authorizer {
    /// Fails for a caller that has no role on any key, before its body is read. It also brings the
    /// caller's rights up to date.
    pub(crate) fn check_any_key(caller: &mut Caller, route: &Route) -> Result<()> {
        let need = match route.operation {
            Operation::Put => Need::WRITE,
            Operation::Txn => Need::READ,
            _ => Need::Any,
        };

        Ok(caller.check_details(&Authorizer::name(route), |roles| roles.require(need))?)
    }

    /// Returns the widest range around `range` on which the caller has the route's role.
    pub(crate) fn granted_around(&self, range: &KeyRange) -> KeyRange {
        let Some(caller) = self.caller.as_ref().filter(|caller| caller.is_enforced()) else {
            return KeyRange::default();
        };

        let granted = caller
            .rights()
            .roles()
            .keys(self.role())
            .ranges(KeyKind::Txn);
        let mut user_ranges = granted
            .iter()
            .filter_map(|range| self.gateway.user_range(range));

        let around =
            user_ranges.find(|granted| granted.intersection(range).as_ref() == Some(range));
        around.unwrap_or_default()
    }

    pub(crate) fn new(caller: Option<Caller>, route: &'static Route, gateway: Gateway) -> Self {
        Authorizer {
            caller,
            route,
            gateway,
        }
    }

    pub(crate) fn operation(&self) -> Operation {
        self.route.operation
    }

    /// Returns the names in the caller's certificate, and none without TLS.
    pub(crate) fn caller_names(&self) -> &[String] {
        self.caller.as_ref().map_or(&[], Caller::names)
    }

    /// Returns the name of the request for the audit log. It has no key.
    fn name(route: &Route) -> String {
        format!("{} {}", route.method, route.path)
    }

    /// Returns the role in the table of routes. A handler without one may touch no key.
    fn role(&self) -> Role {
        self.route.operation.role().unwrap_or(Role::Admin)
    }

    /// Fails unless the caller has the route's role on `key`.
    pub(crate) fn check_key(&mut self, key: &[u8]) -> Result<()> {
        self.check_keys(self.role(), &[key])
    }

    pub(crate) fn check_keys(&mut self, role: Role, keys: &[&[u8]]) -> Result<()> {
        if keys.iter().any(|key| is_reserved(key)) {
            return Err(invalid("the key is reserved for the server's own records"));
        }

        let Some(caller) = &mut self.caller else {
            return Ok(());
        };

        let keys = keys.iter().map(|key| self.gateway.request_key(key));
        let check = |roles: &Roles| roles.keys(role).check(KeyKind::Txn, keys);
        Ok(caller.check(&Authorizer::name(self.route), check)?)
    }

    pub(crate) fn check_ranges(&mut self, role: Role, ranges: &[KeyRange]) -> Result<()> {
        let Some(caller) = &mut self.caller else {
            return Ok(());
        };

        for range in ranges {
            let KeyRange { start, end } = self.gateway.request_range(range);
            let check = |roles: &Roles| roles.keys(role).check_range(KeyKind::Txn, &start, &end);

            caller.check_details(&Authorizer::name(self.route), check)?;
        }
        Ok(())
    }

    /// Fails unless the caller has the route's role on all of `range`, by the latest policy.
    pub(crate) fn check_range(&mut self, range: &KeyRange, attempt: Attempt) -> Result<()> {
        let role = self.role();
        let Some(caller) = &mut self.caller else {
            return Ok(());
        };

        let KeyRange { start, end } = self.gateway.request_range(range);
        let check = |roles: &Roles| roles.keys(role).check_range(KeyKind::Txn, &start, &end);

        let name = Authorizer::name(self.route);
        match attempt {
            Attempt::First => Ok(caller.check(&name, check)?),
            Attempt::Repeated => Ok(caller.check_details(&name, check)?),
        }
    }
}

/// The audit log has an administrative call only at its first check.
#[derive(Clone, Copy)]
pub(crate) enum Attempt {
    First,
    Repeated,
}
