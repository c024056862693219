//! The sockets of links, which carry plain frames between the servers of a cluster.
//!
//! A link shares its port with HTTP, and has the same TLS handshake. It needs what `BatchRaft`
//! needs: a permitted certificate, and the role of a node.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use crate::dial::resolve;
use crate::gate::{Caller, Gate};
use crate::http::identity_of;
use crate::{Accepted, CertificateWatch, Peer, Security};

/// The first bytes of a link in both directions. Neither HTTP nor TLS begins with the first one.
pub const LINK_PREFACE: [u8; 8] = *b"\xf7link1\r\n";

/// Returns whether the first bytes of a connection are those of a link. One byte is enough.
#[must_use]
pub fn begins_link(first_bytes: &[u8]) -> bool {
    first_bytes.first() == LINK_PREFACE.first()
}

/// A socket, with or without TLS.
pub trait LinkStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> LinkStream for S {}

/// The caller, of which there is none without TLS, or why it may not open a link.
type Admission = Result<Option<Caller>, String>;

enum IncomingSocket {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

/// An accepted connection whose preface is still unread.
pub struct IncomingLink {
    /// The address of the other end.
    pub address: SocketAddr,
    /// Ends the link with its certificate. There is none without TLS.
    pub certificate: Option<CertificateWatch>,
    socket: IncomingSocket,
    admission: Admission,
}

impl IncomingLink {
    /// Wraps a connection to a server without TLS.
    #[must_use]
    pub fn plain(stream: TcpStream, address: SocketAddr) -> IncomingLink {
        IncomingLink {
            address,
            certificate: None,
            socket: IncomingSocket::Plain(stream),
            admission: Ok(None),
        }
    }

    /// Wraps an encrypted connection, and judges its certificate.
    #[must_use]
    pub fn tls(accepted: Accepted<TcpStream>, address: SocketAddr, gate: &Gate) -> IncomingLink {
        let admission = match accepted.peer {
            Peer::Known => gate
                .admit_link(identity_of(&accepted, address))
                .map_err(|rejection| rejection.to_string()),
            Peer::Stranger => Err("a link requires a client certificate of the cluster".to_owned()),
        };

        IncomingLink {
            address,
            certificate: Some(accepted.certificate),
            socket: IncomingSocket::Tls(Box::new(accepted.stream)),
            admission,
        }
    }

    /// Moves the socket from the event loop of its port to that of the calling task.
    pub fn adopt(self) -> io::Result<(Box<dyn LinkStream>, Admission)> {
        let stream: Box<dyn LinkStream> = match self.socket {
            IncomingSocket::Plain(stream) => Box::new(TcpStream::from_std(stream.into_std()?)?),
            IncomingSocket::Tls(mut stream) => {
                // A TLS stream cannot be put together again once it is taken apart.
                let (socket, _session) = stream.get_mut();
                *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
                stream
            }
        };

        Ok((stream, self.admission))
    }
}

/// Connects to `address` (`host:port`), with TLS if that is enabled.
///
/// The connection fails once sent bytes are unacknowledged for `ack_timeout`, as gRPC's does after
/// its keepalive timeout. By default TCP would retransmit them for a quarter of an hour.
pub async fn connect_link(
    security: &Security,
    address: &str,
    ack_timeout: Duration,
) -> io::Result<Box<dyn LinkStream>> {
    let stream = connect_tcp(address, ack_timeout).await?;

    Ok(match security.is_enabled() {
        true => Box::new(security.connect_http(address, stream).await?),
        false => Box::new(stream),
    })
}

async fn connect_tcp(address: &str, ack_timeout: Duration) -> io::Result<TcpStream> {
    let sockets = resolve(address).await?;
    let stream = TcpStream::connect(sockets.as_slice()).await?;

    stream.set_nodelay(true)?;
    set_ack_timeout(&stream, ack_timeout)?;
    Ok(stream)
}

#[cfg(target_os = "linux")]
fn set_ack_timeout(stream: &TcpStream, timeout: Duration) -> io::Result<()> {
    let millis = u32::try_from(timeout.as_millis()).map_err(io::Error::other)?;

    Ok(rustix::net::sockopt::set_tcp_user_timeout(stream, millis)?)
}

/// Servers run only on Linux, and clients open no links.
#[cfg(not(target_os = "linux"))]
fn set_ack_timeout(_: &TcpStream, _: Duration) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn socket_of_a_link_limits_its_retransmissions() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();

        let mut builder = tokio::runtime::Builder::new_current_thread();
        let event_loop = builder.enable_io().build().unwrap();
        let connecting = connect_tcp(&address, Duration::from_secs(3));
        let stream = event_loop.block_on(connecting).unwrap();

        assert_eq!(rustix::net::sockopt::tcp_user_timeout(&stream), Ok(3000));
    }
}
