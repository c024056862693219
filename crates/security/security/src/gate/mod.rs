//! The gate of a server: its copy of the access policy, and the identity of each caller.
//!
//! A server has one gate for all its ports, including those of an embedded PD. The gate keeps the
//! latest policy that it has seen, also on disk, so neither a restart nor an outage of PD widens
//! a client's rights. `access` makes the decisions.

mod audit;
mod browsers;
mod caller;
mod policy_file;
mod tunnels;

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use access::{Mode, Need, Policy, Rights, Rule, rpc_rule};
use grpcio::{CheckResult, RpcContext, RpcStatus, RpcStatusCode, ServerBuilder, ServerChecker};
use parking_lot::{Mutex, RwLock};
use runtime::Clock;
use tokio::sync::watch;

use self::audit::AuditLog;
use self::browsers::BrowserChecker;
use self::caller::Protocol;
pub use self::caller::{
    CALLER_HEADER, Caller, Identity, REJECTION_WORDS, Rejection, UnconfirmedPolicy,
};
pub use self::tunnels::Tunnel;
use self::tunnels::Tunnels;
use crate::grpc::names_of;
use crate::{PeerNames, Security};

/// The certificates whose rights are cached. The cache is emptied when it is full.
const CACHED_RIGHTS_MAX: usize = 4096;

/// The calls that are served while the policy is unconfirmed: clients find PD with them. Many other
/// calls need no role either, but their handlers consult the policy.
const DISCOVERY_CALLS: [&str; 2] = ["/pdpb.PD/GetMembers", "/grpc.health.v1.Health/Check"];

/// What a server tells its gate before it opens a port.
#[derive(Clone, Debug)]
pub struct GateSettings {
    /// The names of the other servers' certificates.
    pub node_names: BTreeSet<String>,
    /// The directory in which the policy is kept.
    pub directory: PathBuf,
    /// Whether the server is a store that may write to any external storage.
    pub allows_any_storage: bool,
}

/// Applies the access policy. Without TLS no client has a name, and it admits every call.
#[derive(Clone, Default)]
pub struct Gate(Option<Arc<State>>);

struct State {
    own_certificate: PeerNames,
    settings: OnceLock<GateSettings>,
    current: watch::Sender<Arc<Current>>,
    /// Copies of fields of `current`, so that a request takes no lock.
    revision: AtomicU64,
    is_active: AtomicBool,
    /// False from [`Gate::await_confirmation`] until [`Gate::confirm_policy`].
    is_confirmed: AtomicBool,
    /// The revision on disk. The lock also orders the writers of the file.
    saved_revision: Mutex<u64>,
    tunnels: Tunnels,
    audit: AuditLog,
}

/// A policy, and the rights that have been derived from it.
#[derive(Default)]
struct Current {
    policy: Policy,
    rights: RwLock<HashMap<Vec<String>, Arc<Rights>>>,
}

impl Gate {
    pub(crate) fn new(own_certificate: PeerNames) -> Gate {
        let clock = Clock::system();

        Gate(Some(Arc::new(State {
            own_certificate,
            settings: OnceLock::new(),
            current: watch::Sender::default(),
            revision: AtomicU64::new(0),
            is_active: AtomicBool::new(false),
            is_confirmed: AtomicBool::new(true),
            saved_revision: Mutex::new(0),
            tunnels: Tunnels::new(clock.clone()),
            audit: AuditLog::new(clock),
        })))
    }

    /// Returns the gate that all clones of `security` share.
    #[must_use]
    pub fn of(security: &Security) -> Gate {
        let shared = security.shared.as_ref();
        shared.map(|shared| shared.gate.clone()).unwrap_or_default()
    }

    /// Takes the settings, and loads the saved policy. Fails if that is unreadable, or if it would
    /// be enforced and the server has no TLS. The error says what to do.
    pub fn open(&self, settings: GateSettings) -> Result<(), String> {
        let saved = policy_file::load(&settings.directory)?;

        let Some(state) = &self.0 else {
            return match saved.mode {
                Mode::Enforce => Err(policy_file::needs_tls()),
                Mode::Off | Mode::Audit => Ok(()),
            };
        };

        state.settings.get_or_init(|| settings);
        *state.saved_revision.lock() = saved.revision;
        state.replace(saved);
        Ok(())
    }

    /// Returns the policy that applies.
    #[must_use]
    pub fn policy(&self) -> Policy {
        let current = self.0.as_ref().map(|state| state.current());
        current
            .map(|current| current.policy.clone())
            .unwrap_or_default()
    }

    /// Applies `policy` if it is later than the current one, and saves the current one if it is not
    /// on disk yet. It may block on the disk. A policy that cannot be saved still applies.
    pub fn install(&self, policy: Policy) -> Result<(), String> {
        let Some(state) = &self.0 else {
            return Ok(());
        };

        let invalid = |error| format!("the access policy is invalid: {error}");
        policy.validate().map_err(invalid)?;
        state.replace(policy);

        let mut saved_revision = state.saved_revision.lock();
        let latest = &state.current().policy;
        if let Some(settings) = state.settings.get()
            && latest.revision > *saved_revision
        {
            policy_file::save(&settings.directory, latest)?;
            *saved_revision = latest.revision;
        }
        Ok(())
    }

    /// Makes all callers but nodes wait for [`confirm_policy`](Self::confirm_policy), because the
    /// policy may be that of an old copy. It has an effect only in the mode `enforce`: in the
    /// others, the servers need not recognize each other as nodes, and no store could reach PD.
    pub fn await_confirmation(&self) {
        if let Some(state) = &self.0
            && state.current().policy.mode == Mode::Enforce
        {
            state.is_confirmed.store(false, Ordering::Release);
        }
    }

    /// Ends the wait. The policy of the confirming server must have been installed before.
    pub fn confirm_policy(&self) {
        if let Some(state) = &self.0 {
            state.is_confirmed.store(true, Ordering::Release);
        }
    }

    /// Returns whether callers wait for [`confirm_policy`](Self::confirm_policy).
    #[must_use]
    pub fn awaits_confirmation(&self) -> bool {
        let state = self.0.as_ref();
        state.is_some_and(|state| !state.is_confirmed.load(Ordering::Acquire))
    }

    /// Returns the names in this server's certificate, as of its start.
    #[must_use]
    pub fn own_names(&self) -> Vec<String> {
        let certificate = self.0.as_ref().map(|state| state.own_certificate.clone());
        certificate.unwrap_or_default().into_list()
    }

    /// Returns the names by which this server recognizes a node.
    #[must_use]
    pub fn node_names(&self) -> BTreeSet<String> {
        let names = self.0.iter().flat_map(|state| state.node_names());
        names.cloned().collect()
    }

    /// Returns [`GateSettings::allows_any_storage`].
    #[must_use]
    pub fn allows_any_storage(&self) -> bool {
        let settings = self.0.as_ref().and_then(|state| state.settings.get());
        settings.is_some_and(|settings| settings.allows_any_storage)
    }

    /// Makes `server` check the role of every call, except those whose handlers do. With TLS it
    /// also rejects the calls of browsers.
    #[must_use]
    pub fn guard(&self, server: ServerBuilder) -> ServerBuilder {
        match self.0 {
            Some(_) => server
                .add_checker(BrowserChecker)
                .add_checker(RoleChecker(self.clone())),
            None => server,
        }
    }

    /// Identifies the caller of an RPC that is served at once. Returns `None`, at no cost, while
    /// the mode is `off`.
    #[must_use]
    pub fn caller_if_active(&self, context: &RpcContext<'_>) -> Option<Caller> {
        self.is_active().then(|| self.caller(context)).flatten()
    }

    /// Identifies the caller of a stream or of a forwarded RPC, whatever the mode: it may change,
    /// or be another at the receiver. Returns `None` without TLS.
    #[must_use]
    pub fn caller(&self, context: &RpcContext<'_>) -> Option<Caller> {
        let state = self.0.as_ref()?;

        let address = context.peer();
        let identity = match names_of(context) {
            Some(names) => Identity::new(names, address),
            None => state.tunnels.identity_of(address),
        };

        let mut headers = context.request_headers().iter();
        let forwarded = headers.find(|(name, _)| *name == CALLER_HEADER);
        let forwarded = forwarded.map(|(_, value)| value);
        Some(Caller::new(state, identity, forwarded, Protocol::Grpc))
    }

    /// Identifies the sender of an HTTP request, given its [`CALLER_HEADER`] if it has one.
    #[must_use]
    pub fn http_caller(&self, identity: Identity, forwarded: Option<&[u8]>) -> Option<Caller> {
        let state = self.0.as_ref()?;
        Some(Caller::new(state, identity, forwarded, Protocol::Http))
    }

    /// Checks that the client of a link is a node. Returns `None` without TLS.
    pub(crate) fn admit_link(&self, identity: Identity) -> Result<Option<Caller>, Rejection> {
        let Some(state) = &self.0 else {
            return Ok(None);
        };

        let mut caller = Caller::new(state, identity, None, Protocol::Grpc);
        caller.require("a link", Need::NODE)?;
        Ok(Some(caller))
    }

    /// Records whose plaintext `socket` carries. gRPC must get the returned socket in its place.
    pub fn open_tunnel(
        &self,
        socket: OwnedFd,
        identity: Identity,
    ) -> io::Result<(OwnedFd, Tunnel)> {
        let state = self.0.as_ref().ok_or(io::ErrorKind::Unsupported)?;

        let socket = state.tunnels.register(socket, identity.clone())?;
        let caller = Caller::new(state, identity, None, Protocol::Grpc);
        let tunnel = Tunnel::new(caller, &socket);
        Ok((socket, tunnel))
    }

    fn is_active(&self) -> bool {
        let state = self.0.as_ref();
        state.is_some_and(|state| state.is_active.load(Ordering::Acquire))
    }
}

impl State {
    fn current(&self) -> Arc<Current> {
        self.current.borrow().clone()
    }

    /// Applies `policy`, unless the current one is as late.
    fn replace(&self, policy: Policy) {
        self.current.send_if_modified(|current| {
            if policy.revision <= current.policy.revision {
                return false;
            }

            // Stored under the lock: a caller that sees the revision waits for its policy.
            self.revision.store(policy.revision, Ordering::Release);
            self.is_active.store(policy.mode != Mode::Off, Ordering::Release);

            tracing::info!(revision = policy.revision, mode = %policy.mode, "access policy applied");
            *current = Arc::new(Current {
                policy,
                rights: RwLock::default(),
            });
            true
        });
    }

    /// A server calls its own ports, so its own common name is always that of a node.
    fn node_names(&self) -> impl Iterator<Item = &String> {
        let settings = self.settings.get().into_iter();
        let configured = settings.flat_map(|settings| &settings.node_names);
        configured.chain(&self.own_certificate.common_name)
    }

    fn is_node(&self, names: &[String]) -> bool {
        self.node_names().any(|name| names.contains(name))
    }

    fn rights(&self, current: &Current, names: &[String]) -> Arc<Rights> {
        if let Some(rights) = current.rights.read().get(names) {
            return rights.clone();
        }

        let rights = Arc::new(match self.is_node(names) {
            true => Rights::of_node(),
            false => Rights::of(&current.policy, names),
        });

        let mut cache = current.rights.write();
        if cache.len() >= CACHED_RIGHTS_MAX {
            cache.clear();
        }
        cache.insert(names.to_vec(), rights.clone());
        rights
    }
}

/// Checks the role of a call before its handler runs.
#[derive(Clone)]
struct RoleChecker(Gate);

impl ServerChecker for RoleChecker {
    fn check(&mut self, context: &RpcContext<'_>) -> CheckResult {
        if !self.0.is_active() {
            return CheckResult::Continue;
        }

        let path = String::from_utf8_lossy(context.method());
        if self.0.awaits_confirmation()
            && !DISCOVERY_CALLS.contains(&&*path)
            && let Some(caller) = self.0.caller(context)
            && let Err(unconfirmed) = caller.require_confirmed_policy()
        {
            // The caller may well have its role, so it gets a code after which it retries.
            let code = RpcStatusCode::UNAVAILABLE;
            return CheckResult::Abort(RpcStatus::with_message(code, unconfirmed.to_string()));
        }

        let Rule::Call(need) = rpc_rule(&path) else {
            return CheckResult::Continue;
        };

        let caller = self.0.caller(context);
        match caller.map(|mut caller| caller.require(&path, need)) {
            Some(Err(rejection)) => CheckResult::Abort(rejection.into()),
            Some(Ok(())) | None => CheckResult::Continue,
        }
    }

    fn box_clone(&self) -> Box<dyn ServerChecker> {
        Box::new(self.clone())
    }
}

#[cfg(test)]
mod tests;
