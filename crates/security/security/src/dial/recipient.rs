//! The server that a caller expects, and the check by which any other server rejects the call.
//!
//! gRPC adds only one header of the caller's choice to every call of a channel: the user agent. So
//! the recipient travels there, as `tikv-recipient/CLUSTER/SERVER`, and no call can omit it. TiKV
//! and earlier versions ignore it. The check guards against mistakes, and is no authentication.

use grpcio::{CheckResult, RpcContext, RpcStatus, RpcStatusCode, ServerBuilder, ServerChecker};

/// The HTTP header in which a forwarded request names its recipient.
pub const RECIPIENT_HEADER: &str = "tikv-recipient";

const USER_AGENT: &str = "user-agent";
const PREFIX: &str = "tikv-recipient/";

/// No cluster and no server has this id. In a call, it matches every id.
const UNKNOWN_ID: u64 = 0;

/// The call that asks a PD server for its ids. Its caller reports a mismatch more precisely.
const GET_MEMBERS: &[u8] = b"/pdpb.PD/GetMembers";

/// A store or a PD member of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Recipient {
    cluster_id: u64,
    server_id: u64,
}

/// A call that has reached another server than it names. It has had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the call is for {expected}, but the address belongs to {found}: retry, and check DNS and the \
     advertised addresses if this lasts"
)]
pub struct WrongRecipient {
    expected: Recipient,
    found: Recipient,
}

impl Recipient {
    /// Any server. It is for calls that ask a server for its ids, or that name their recipient.
    pub const ANY: Recipient = Recipient::in_cluster(UNKNOWN_ID);

    /// Returns the server with this store id or member id.
    #[must_use]
    pub const fn server(cluster_id: u64, server_id: u64) -> Recipient {
        Recipient {
            cluster_id,
            server_id,
        }
    }

    /// Returns a recipient that every server of a cluster matches.
    #[must_use]
    pub const fn in_cluster(cluster_id: u64) -> Recipient {
        Recipient::server(cluster_id, UNKNOWN_ID)
    }

    /// Returns the text that names this recipient in a header.
    #[must_use]
    pub fn header_value(self) -> String {
        format!("{PREFIX}{}/{}", self.cluster_id, self.server_id)
    }

    fn parse(header: &[u8]) -> Option<Recipient> {
        let rest = str::from_utf8(header.strip_prefix(PREFIX.as_bytes())?).ok()?;

        // gRPC appends its own name and version.
        let ids = rest.split(' ').next()?;
        let (cluster_id, server_id) = ids.split_once('/')?;

        Some(Recipient {
            cluster_id: cluster_id.parse().ok()?,
            server_id: server_id.parse().ok()?,
        })
    }

    /// Returns the cluster that the channel of a call names, if it names one.
    #[must_use]
    pub fn cluster_of_call(context: &RpcContext<'_>) -> Option<u64> {
        let recipient = Recipient::parse(user_agent(context)?)?;

        (recipient.cluster_id != UNKNOWN_ID).then_some(recipient.cluster_id)
    }

    /// Fails if `header` names another recipient than this server.
    pub fn check_header(self, header: &[u8]) -> Result<(), WrongRecipient> {
        let expected = Recipient::parse(header).unwrap_or(Recipient::ANY);

        let is_own_cluster = [UNKNOWN_ID, self.cluster_id].contains(&expected.cluster_id);
        let is_own_server = [UNKNOWN_ID, self.server_id].contains(&expected.server_id);
        if is_own_cluster && is_own_server {
            return Ok(());
        }

        Err(WrongRecipient {
            expected,
            found: self,
        })
    }

    /// Makes `server` reject the calls that name another recipient than this one.
    #[must_use]
    pub fn guard(self, server: ServerBuilder) -> ServerBuilder {
        server.add_checker(self)
    }
}

impl std::fmt::Display for Recipient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.server_id {
            UNKNOWN_ID => write!(f, "a server of cluster {}", self.cluster_id),
            server_id => write!(f, "server {server_id} of cluster {}", self.cluster_id),
        }
    }
}

fn user_agent<'a>(context: &'a RpcContext<'_>) -> Option<&'a [u8]> {
    let mut headers = context.request_headers().iter();
    let (_, value) = headers.find(|(name, _)| *name == USER_AGENT)?;

    Some(value)
}

impl ServerChecker for Recipient {
    fn check(&mut self, context: &RpcContext<'_>) -> CheckResult {
        let Some(user_agent) = user_agent(context) else {
            return CheckResult::Continue;
        };

        match self.check_header(user_agent) {
            Err(mismatch) if context.method() != GET_MEMBERS => {
                // With this code the caller connects anew, as if nothing listened at the address.
                let code = RpcStatusCode::UNAVAILABLE;
                CheckResult::Abort(RpcStatus::with_message(code, mismatch.to_string()))
            }
            Ok(()) | Err(_) => CheckResult::Continue,
        }
    }

    fn box_clone(&self) -> Box<dyn ServerChecker> {
        Box::new(*self)
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case("tikv-recipient/7/3 grpc-rust/0.13.0" => true; "this server")]
    #[test_case("tikv-recipient/7/0" => true; "any server of this cluster")]
    #[test_case("tikv-recipient/0/0" => true; "any server")]
    #[test_case("grpc-go/1.63.2" => true; "a client of TiKV")]
    #[test_case("tikv-recipient/7/4 grpc-rust/0.13.0" => false; "another server")]
    #[test_case("tikv-recipient/8/3" => false; "the same id in another cluster")]
    #[test_case("tikv-recipient/8/0" => false; "any server of another cluster")]
    fn server_accepts(header: &str) -> bool {
        let server = Recipient::server(7, 3);

        server.check_header(header.as_bytes()).is_ok()
    }

    #[test]
    fn server_without_a_cluster_rejects_the_calls_for_one() {
        let header = Recipient::in_cluster(7).header_value();
        let server = Recipient::server(UNKNOWN_ID, UNKNOWN_ID);

        assert!(server.check_header(header.as_bytes()).is_err());
    }
}
