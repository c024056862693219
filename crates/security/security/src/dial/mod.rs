//! The one way to open a gRPC channel to a server of the cluster.
//!
//! An address proves nothing: after a restart, another server may have the IP that a name had.
//!
//! 1. A channel names the server that it expects, and any other rejects its calls (`recipient`).
//! 2. gRPC does not resolve a name again while it is connected. So the owner of a channel drops it
//!    after a failure, and a new channel shares no connection with an earlier one.
//! 3. While DNS does not respond, a new channel goes to the last IPs of its name (`hosts`).

mod hosts;
mod recipient;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use grpcio::{Channel, ChannelBuilder, ConnectivityState, Deadline, Environment};

pub(crate) use self::hosts::resolve;
pub use self::hosts::{fallback_addresses, remember_host};
pub use self::recipient::{RECIPIENT_HEADER, Recipient, WrongRecipient};
use crate::Security;

/// gRPC's value for a message size without a limit.
const UNLIMITED: i32 = -1;

/// The settings of a new channel.
#[must_use]
pub struct Dial(ChannelBuilder);

impl Dial {
    /// Begins a channel to `recipient`, without keepalive pings and for messages of any size.
    pub fn new(env: Arc<Environment>, recipient: Recipient) -> Dial {
        let builder = ChannelBuilder::new(env)
            .use_local_subchannel_pool(true)
            .primary_user_agent(&recipient.header_value());

        Dial(builder).message_bytes_max(UNLIMITED)
    }

    /// Limits the size of messages in both directions.
    pub fn message_bytes_max(self, bytes: i32) -> Dial {
        let builder = self.0.max_send_message_len(bytes);

        Dial(builder.max_receive_message_len(bytes))
    }

    /// Fails the open calls if the server does not respond to a ping within `timeout`.
    pub fn keepalive(self, interval: Duration, timeout: Duration) -> Dial {
        Dial(self.0.keepalive_time(interval).keepalive_timeout(timeout))
    }

    /// Keeps pinging while the calls send no data. By default gRPC stops after two such pings.
    pub fn ping_without_data(self) -> Dial {
        Dial(self.0.http2_max_pings_without_data(0))
    }

    /// Bounds the pause between two attempts to connect.
    pub fn reconnect_backoff(self, min: Duration, max: Duration) -> Dial {
        let builder = self.0.initial_reconnect_backoff(min);

        Dial(builder.max_reconnect_backoff(max))
    }

    /// Turns off the pings with which gRPC measures the bandwidth whenever data arrives.
    pub fn without_bandwidth_probe(self) -> Dial {
        Dial(self.0.http2_bdp_probe(false))
    }

    /// Returns a channel to `address` (`host:port`), which connects at its first use.
    pub fn open(self, security: &Security, address: &str) -> Channel {
        match fallback_addresses(address) {
            Some(sockets) => self.open_resolved(security, address, &sockets),
            None => security.channel(self.0, address),
        }
    }

    /// Like [`open`](Self::open), but connects to one of `sockets` without resolving `address`. The
    /// server's certificate must still be valid for the host of `address`.
    pub fn open_resolved(
        self,
        security: &Security,
        address: &str,
        sockets: &[SocketAddr],
    ) -> Channel {
        security.channel(self.0.default_authority(address), &target_of(sockets))
    }
}

/// Returns gRPC's name for a list of sockets. A list has one address family, and gRPC connects to
/// an IPv4-mapped address also on a host without IPv6.
fn target_of(sockets: &[SocketAddr]) -> String {
    let as_ipv6 = |socket: &SocketAddr| match socket {
        SocketAddr::V4(socket) => format!("[{}]:{}", socket.ip().to_ipv6_mapped(), socket.port()),
        SocketAddr::V6(socket) => socket.to_string(),
    };
    let sockets: Vec<String> = sockets.iter().map(as_ipv6).collect();

    format!("ipv6:{}", sockets.join(","))
}

/// Returns whether a channel connects within `timeout`. Unlike gRPC's own wait, this ends at the
/// first failure.
pub async fn becomes_ready(channel: &Channel, timeout: Duration) -> bool {
    let deadline = Deadline::from(timeout);

    loop {
        let try_to_connect = true;
        let state = channel.check_connectivity_state(try_to_connect);

        match state {
            ConnectivityState::GRPC_CHANNEL_READY => return true,
            ConnectivityState::GRPC_CHANNEL_IDLE | ConnectivityState::GRPC_CHANNEL_CONNECTING => {}
            _ => return false,
        }

        if !channel.wait_for_state_change(state, deadline).await {
            return false;
        }
    }
}
