//! The sender of a request, and the verdicts on what it asks for.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use access::{Decision, Denial, Mode, Need, Rights, Roles};
use grpcio::{CallOption, MetadataBuilder, RpcStatus, RpcStatusCode};

use super::State;
use super::audit::Event;
use crate::PeerNames;

/// The metadata and the HTTP header in which a server names the client whose request it forwards.
/// It counts only if it comes from a node.
pub const CALLER_HEADER: &str = "tikv-forwarded-for";

/// gRPC allows 8 KiB of metadata. The names beyond this many bytes are left out, which can only
/// narrow the client's rights.
const HEADER_BYTES_MAX: usize = 4096;

/// The certificate and the address of a connection.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The common name first.
    pub(super) names: Vec<String>,
    pub(super) address: String,
}

impl Identity {
    /// Describes the client at `address` that has shown a certificate with these names.
    #[must_use]
    pub fn new(names: PeerNames, address: String) -> Identity {
        Identity {
            names: names.into_list(),
            address,
        }
    }

    pub(super) fn name(&self) -> &str {
        self.names.first().map_or("", String::as_str)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Grpc,
    Http,
}

/// The words by which a client recognizes a [`Rejection`] in the text of an error.
pub const REJECTION_WORDS: &str = "permission denied for";

/// A request that the policy does not allow. It has had no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{REJECTION_WORDS} {name:?}: {call} {denial}")]
pub struct Rejection {
    name: String,
    call: String,
    denial: Denial,
}

impl From<Rejection> for RpcStatus {
    fn from(rejection: Rejection) -> RpcStatus {
        RpcStatus::with_message(RpcStatusCode::PERMISSION_DENIED, rejection.to_string())
    }
}

/// A request that cannot be judged yet, because the policy may be outdated. It has had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "no store responds, so PD cannot tell whether its access policy is the latest: start a store, \
     or use the certificate of a node"
)]
pub struct UnconfirmedPolicy;

/// A client or a server that has sent a request. Each check uses the latest policy.
#[derive(Clone)]
pub struct Caller {
    pub(super) state: Arc<State>,
    identity: Identity,
    protocol: Protocol,
    /// What the policy of this revision says.
    revision: u64,
    mode: Mode,
    rights: Arc<Rights>,
}

impl Caller {
    pub(super) fn new(
        state: &Arc<State>,
        mut identity: Identity,
        forwarded: Option<&[u8]>,
        protocol: Protocol,
    ) -> Caller {
        if let Some(header) = forwarded.filter(|_| state.is_node(&identity.names)) {
            identity.names = decode_names(header);
        }

        let current = state.current();
        Caller {
            state: state.clone(),
            revision: current.policy.revision,
            mode: current.policy.mode,
            rights: state.rights(&current, &identity.names),
            identity,
            protocol,
        }
    }

    fn refresh(&mut self) {
        if self.state.revision.load(Ordering::Acquire) != self.revision {
            *self = Caller::new(&self.state, self.identity.clone(), None, self.protocol);
        }
    }

    /// Returns the names in its certificate, the common name first.
    #[must_use]
    pub fn names(&self) -> &[String] {
        &self.identity.names
    }

    /// Returns the first of its names.
    #[must_use]
    pub fn name(&self) -> &str {
        self.identity.name()
    }

    /// Returns its rights as of the last check.
    #[must_use]
    pub fn rights(&self) -> &Arc<Rights> {
        &self.rights
    }

    /// Returns whether the mode was `enforce` at the last check.
    #[must_use]
    pub fn is_enforced(&self) -> bool {
        self.mode == Mode::Enforce
    }

    /// Fails while the gate [awaits a confirmation](super::Gate::await_confirmation). A node
    /// passes, because its rights come from the configuration, not from the policy.
    pub fn require_confirmed_policy(&self) -> Result<(), UnconfirmedPolicy> {
        let is_confirmed = self.state.is_confirmed.load(Ordering::Acquire);

        match is_confirmed || self.rights.is_node() {
            true => Ok(()),
            false => Err(UnconfirmedPolicy),
        }
    }

    /// Judges `call` by what `check` says of the caller's roles, and writes the audit log. Only the
    /// mode `enforce` rejects.
    pub fn check(
        &mut self,
        call: &str,
        check: impl FnOnce(&Roles) -> Result<(), Denial>,
    ) -> Result<(), Rejection> {
        self.refresh();
        if self.mode == Mode::Off {
            return Ok(());
        }

        match self.rights.decide(check) {
            Decision::Allowed => Ok(()),
            decision => self.record(call, decision),
        }
    }

    /// Like [`check`](Self::check), for what a request names after its role has been checked. It
    /// does not log an administrative call a second time.
    pub fn check_details(
        &mut self,
        call: &str,
        check: impl FnOnce(&Roles) -> Result<(), Denial>,
    ) -> Result<(), Rejection> {
        self.refresh();

        match self.rights.decide(check) {
            decision @ Decision::Denied(_) if self.mode != Mode::Off => self.record(call, decision),
            _ => Ok(()),
        }
    }

    /// Like [`check`](Self::check), for a call that needs only a role.
    pub fn require(&mut self, call: &str, need: Need) -> Result<(), Rejection> {
        self.check(call, |roles| roles.require(need))
    }

    fn record(&self, call: &str, decision: Decision) -> Result<(), Rejection> {
        let audit = &self.state.audit;

        let Decision::Denied(denial) = decision else {
            // Servers make such RPCs all the time. An HTTP request comes from a person.
            if !self.rights.is_node() || self.protocol == Protocol::Http {
                audit.record(Event::Administrative, &self.identity, call);
            }
            return Ok(());
        };

        if !self.is_enforced() {
            audit.record(Event::WouldReject(&denial), &self.identity, call);
            return Ok(());
        }

        audit.record(Event::Rejected(&denial), &self.identity, call);
        Err(Rejection {
            name: self.name().to_owned(),
            call: call.to_owned(),
            denial,
        })
    }

    /// Completes when `caller` has lost any right since its last check, which a switch to `enforce`
    /// is too. A stream ends then, and is checked anew if the client reopens it. Without TLS there
    /// is no caller, and it never completes.
    pub fn revoked(caller: Option<&Caller>) -> impl Future<Output = ()> + Send + 'static + use<> {
        let caller = caller.cloned();

        async move {
            let Some(mut caller) = caller else {
                return std::future::pending().await;
            };

            let mut changes = caller.state.current.subscribe();
            loop {
                let before = caller.effective_rights();
                caller.refresh();
                if !caller.effective_rights().includes(&before) {
                    return;
                }

                // The caller keeps the sender alive.
                let _ = changes.changed().await;
            }
        }
    }

    fn effective_rights(&self) -> Arc<Rights> {
        match self.is_enforced() {
            true => self.rights.clone(),
            false => Arc::new(Rights::of_node()),
        }
    }

    /// Returns the value of [`CALLER_HEADER`] for a request that is forwarded for this caller.
    #[must_use]
    pub fn header_value(&self) -> String {
        encode_names(self.names())
    }

    /// Returns the options of an RPC that is forwarded for `caller`. There is none without TLS.
    pub fn forwarding(caller: Option<&Caller>) -> grpcio::Result<CallOption> {
        let mut metadata = MetadataBuilder::new();
        if let Some(caller) = caller {
            metadata.add_str(CALLER_HEADER, &caller.header_value())?;
        }

        Ok(CallOption::default().headers(metadata.build()))
    }
}

/// Puts a comma before each name in hexadecimal, and one at the end: an empty header may get lost.
fn encode_names(names: &[String]) -> String {
    let mut header = String::new();

    for name in names.iter().map(hex::encode) {
        if header.len() + name.len() < HEADER_BYTES_MAX {
            header += ",";
            header += &name;
        }
    }
    header + ","
}

fn decode_names(header: &[u8]) -> Vec<String> {
    let decode = |digits| String::from_utf8(hex::decode(digits).ok()?).ok();

    let names = header.split(|byte| *byte == b',').filter_map(decode);
    names.filter(|name| !name.is_empty()).collect()
}
