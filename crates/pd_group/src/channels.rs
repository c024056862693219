//! Calls to other members, by URL: one channel each, and messages as the bytes that they are.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use grpcio::{
    CallOption, Channel, ChannelBuilder, Environment, Method, MethodType, RpcStatus, RpcStatusCode,
};
use kvproto::bounded;
use kvproto::pdpb::{GetMembersRequest, GetMembersResponse, PdClient};
use parking_lot::Mutex;
use protobuf::Message;
use raft_transport::BYTES;
use security::Security;

/// An RPC of any service, whatever its messages mean.
pub(crate) type AnyMethod = Method<Vec<u8>, Vec<u8>>;

/// Between two attempts to connect.
const RECONNECT_MIN: Duration = Duration::from_millis(50);
const RECONNECT_MAX: Duration = Duration::from_millis(500);
/// How long a member may take to say who is there.
const ASK_MAX: Duration = Duration::from_secs(2);
/// The largest message of a placement driver.
const MESSAGE_BYTES_MAX: i32 = 128 << 20;

/// See the module.
pub(crate) struct Channels {
    /// Not held: whoever ends the threads of gRPC waits until nobody needs them.
    env: Weak<Environment>,
    security: Security,
    open: Mutex<HashMap<String, Channel>>,
}

impl Channels {
    pub(crate) fn new(env: &Arc<Environment>, security: Security) -> Self {
        Channels {
            env: Arc::downgrade(env),
            security,
            open: Mutex::default(),
        }
    }

    /// The channel to a URL. It connects when it is used.
    pub(crate) fn to(&self, url: &str) -> grpcio::Result<Channel> {
        let mut open = self.open.lock();
        if let Some(channel) = open.get(url) {
            return Ok(channel.clone());
        }
        let env = self.env.upgrade().ok_or(grpcio::Error::ShutdownFailed)?;
        let builder = ChannelBuilder::new(env)
            .initial_reconnect_backoff(RECONNECT_MIN)
            .max_reconnect_backoff(RECONNECT_MAX)
            .keepalive_time(Duration::from_secs(10))
            .keepalive_timeout(Duration::from_secs(3))
            .max_receive_message_len(MESSAGE_BYTES_MAX)
            .max_send_message_len(MESSAGE_BYTES_MAX);
        let channel = self.security.channel(builder, address(url));
        open.insert(url.to_owned(), channel.clone());
        Ok(channel)
    }

    /// Whom the placement driver at a URL knows.
    pub(crate) async fn members(&self, url: &str) -> grpcio::Result<GetMembersResponse> {
        self.ask(url, CallOption::default().wait_for_ready(true))
            .await
    }

    /// The same without waiting for somebody to listen there.
    pub(crate) async fn members_if_there(&self, url: &str) -> grpcio::Result<GetMembersResponse> {
        let told = self.ask(url, CallOption::default()).await;
        // A channel that has failed refuses calls for a while.
        self.open.lock().remove(url);
        told
    }

    async fn ask(&self, url: &str, option: CallOption) -> grpcio::Result<GetMembersResponse> {
        let client = PdClient::new(self.to(url)?);
        let option = option.timeout(ASK_MAX);
        client
            .get_members_async_opt(&GetMembersRequest::default(), option)?
            .await
    }
}

/// Host and port of a URL.
pub(crate) fn address(url: &str) -> &str {
    let address = url.split_once("://").map_or(url, |(_, address)| address);
    address.trim_end_matches('/')
}

/// The RPC with this path.
pub(crate) fn any_method(path: &'static str) -> AnyMethod {
    Method {
        // What a unary call sends is a stream of one message.
        ty: MethodType::Duplex,
        name: path,
        req_mar: BYTES,
        resp_mar: BYTES,
    }
}

/// The bytes of an answer.
pub(crate) fn bytes_of(message: &impl Message) -> Result<Vec<u8>, RpcStatus> {
    let bytes = message.write_to_bytes();
    bytes.map_err(|error| RpcStatus::with_message(RpcStatusCode::INTERNAL, error.to_string()))
}

/// A request of a call that brings one.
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
