//! RPCs to other members by URL, with cached channels and messages passed as raw bytes.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use grpcio::{CallOption, Channel, Environment, Method, MethodType, RpcStatus, RpcStatusCode};
use kvproto::bounded;
use kvproto::pdpb::{GetMembersRequest, GetMembersResponse, PdClient};
use parking_lot::Mutex;
use protobuf::Message;
use raft_transport::BYTES;
use security::{Dial, Recipient, Security};

/// An RPC of any service, with opaque messages.
pub(crate) type AnyMethod = Method<Vec<u8>, Vec<u8>>;

/// Bounds of the reconnect backoff.
const RECONNECT_MIN: Duration = Duration::from_millis(50);
const RECONNECT_MAX: Duration = Duration::from_millis(500);
/// Timeout of a `GetMembers` call.
const GET_MEMBERS_TIMEOUT: Duration = Duration::from_secs(2);
/// Size limit of a PD message.
const MESSAGE_BYTES_MAX: i32 = 128 << 20;

/// A cache of gRPC channels to other members, by URL and recipient.
pub(crate) struct Channels {
    /// A weak reference: stopping the gRPC threads waits until the environment has no other owner.
    env: Weak<Environment>,
    pub(crate) security: Security,
    /// `None` once the cache is closed.
    open: Mutex<Option<HashMap<(String, Recipient), Channel>>>,
}

impl Channels {
    pub(crate) fn new(env: &Arc<Environment>, security: Security) -> Self {
        Channels {
            env: Arc::downgrade(env),
            security,
            open: Mutex::new(Some(HashMap::new())),
        }
    }

    /// Returns a cache that cannot connect.
    #[cfg(test)]
    pub(crate) fn detached() -> Self {
        Channels {
            env: Weak::new(),
            security: Security::disabled(),
            open: Mutex::default(),
        }
    }

    /// Returns the channel to `recipient` at a URL. It connects on first use.
    pub(crate) fn to(&self, recipient: Recipient, url: &str) -> grpcio::Result<Channel> {
        let mut open = self.open.lock();
        let open = open.as_mut().ok_or(grpcio::Error::ShutdownFailed)?;

        let key = (url.to_owned(), recipient);
        if let Some(channel) = open.get(&key) {
            return Ok(channel.clone());
        }

        let env = self.env.upgrade().ok_or(grpcio::Error::ShutdownFailed)?;
        let channel = Dial::new(env, recipient)
            .reconnect_backoff(RECONNECT_MIN, RECONNECT_MAX)
            .keepalive(Duration::from_secs(10), Duration::from_secs(3))
            .message_bytes_max(MESSAGE_BYTES_MAX)
            .open(&self.security, address(url));

        open.insert(key, channel.clone());
        Ok(channel)
    }

    /// Calls `GetMembers` on the PD member at `url`, waiting for it to become reachable.
    pub(crate) async fn members(&self, url: &str) -> grpcio::Result<GetMembersResponse> {
        self.get_members(url, CallOption::default().wait_for_ready(true))
            .await
    }

    /// Calls `GetMembers` on the PD member at `url`, failing at once if it is unreachable.
    pub(crate) async fn members_if_reachable(
        &self,
        url: &str,
    ) -> grpcio::Result<GetMembersResponse> {
        let response = self.get_members(url, CallOption::default()).await;
        if response.is_err() {
            self.forget(url);
        }
        response
    }

    /// Drops the channels to a URL. One that has failed to connect would reject calls during its
    /// backoff, and one that has reached the wrong server would never resolve the name again.
    pub(crate) fn forget(&self, url: &str) {
        if let Some(open) = self.open.lock().as_mut() {
            open.retain(|(open_url, _), _| open_url != url);
        }
    }

    /// Drops all channels for good. Each of them keeps the gRPC threads running.
    pub(crate) fn close(&self) {
        self.open.lock().take();
    }

    async fn get_members(
        &self,
        url: &str,
        option: CallOption,
    ) -> grpcio::Result<GetMembersResponse> {
        let client = PdClient::new(self.to(Recipient::ANY, url)?);
        let option = option.timeout(GET_MEMBERS_TIMEOUT);
        client
            .get_members_async_opt(&GetMembersRequest::default(), option)?
            .await
    }
}

/// Returns the host and port of a URL.
pub(crate) fn address(url: &str) -> &str {
    let address = url.split_once("://").map_or(url, |(_, address)| address);
    address.trim_end_matches('/')
}

/// Returns whether a call has ended without a decision of the other member. A member that changes
/// its role shuts its gRPC server down, which cancels the calls that arrive at that moment.
pub(crate) fn is_interrupted(error: &grpcio::Error) -> bool {
    let grpcio::Error::RpcFailure(status) = error else {
        return false;
    };

    [RpcStatusCode::CANCELLED, RpcStatusCode::UNAVAILABLE].contains(&status.code())
}

/// Returns the method descriptor for an RPC path.
pub(crate) fn any_method(path: &'static str) -> AnyMethod {
    Method {
        // On the wire, a unary call is a stream of one message.
        ty: MethodType::Duplex,
        name: path,
        req_mar: BYTES,
        resp_mar: BYTES,
    }
}

/// Serializes a message.
pub(crate) fn bytes_of(message: &impl Message) -> Result<Vec<u8>, RpcStatus> {
    let bytes = message.write_to_bytes();
    bytes.map_err(|error| RpcStatus::with_message(RpcStatusCode::INTERNAL, error.to_string()))
}

/// Parses the request of a unary call.
pub(crate) fn request_of<M: Message>(bytes: &[u8]) -> Result<M, RpcStatus> {
    let parsed = bounded::parse(bytes);
    parsed.map_err(|error| {
        RpcStatus::with_message(RpcStatusCode::INVALID_ARGUMENT, error.to_string())
    })
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    #[test_case("http://127.0.0.1:2380" => "127.0.0.1:2380"; "url")]
    #[test_case("https://pd-0.pd:2380/" => "pd-0.pd:2380"; "encrypted, with a slash")]
    #[test_case("[::1]:2380" => "[::1]:2380"; "address")]
    fn address(url: &str) -> &str {
        super::address(url)
    }
}
