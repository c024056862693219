//! The offer of a link, and the first bytes on its connection. Numbers are big-endian.
//!
//! | message | contents |
//! |---|---|
//! | offer, over gRPC | the port (`u16`, 0 for that of the call), the token (`u128`) |
//! | hello | the preface, the token, the keepalive interval and timeout (`u32`, in ms) |
//! | verdict | the preface, the length (`u16`) and text of a rejection; no text accepts |

use std::io;
use std::time::Duration;

use grpcio::{Method, MethodType};
use security::{LINK_PREFACE, LinkStream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::BYTES;

/// The time for an offer, and for all steps from connecting to the verdict.
pub(super) const HANDSHAKE_MAX: Duration = Duration::from_secs(5);

const KEEPALIVE_MIN: Duration = Duration::from_millis(10);
const KEEPALIVE_MAX: Duration = Duration::from_secs(3600);

/// The request is empty.
pub(super) const OFFER: Method<Vec<u8>, Vec<u8>> = Method {
    ty: MethodType::Unary,
    name: "/tikv_server.Links/Offer",
    req_mar: BYTES,
    resp_mar: BYTES,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Offer {
    /// On the host that has made the offer.
    pub(super) port: u16,
    /// Random, and the same for all offers of one listener.
    pub(super) token: u128,
}

impl Offer {
    pub(super) fn to_bytes(self) -> Vec<u8> {
        [&self.port.to_be_bytes()[..], &self.token.to_be_bytes()].concat()
    }

    /// Ignores what a later version may append.
    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Offer> {
        let (port, rest) = bytes.split_first_chunk()?;
        let port = u16::from_be_bytes(*port);

        let token = u128::from_be_bytes(*rest.first_chunk()?);
        Some(Offer { port, token })
    }

    /// Returns where to connect, given the address that has made the offer.
    pub(super) fn address(self, grpc_address: &str) -> String {
        let host = grpc_address
            .rsplit_once(':')
            .map_or(grpc_address, |(host, _)| host);

        format!("{host}:{}", self.port)
    }
}

/// Both ends use the values of the dialer, so servers may differ in their settings.
#[derive(Clone, Copy)]
pub(super) struct Keepalive {
    /// The time between two pings.
    pub(super) interval: Duration,
    /// How late a ping may be.
    pub(super) timeout: Duration,
}

impl Keepalive {
    pub(super) fn new(interval: Duration, timeout: Duration) -> Keepalive {
        Keepalive {
            interval: interval.clamp(KEEPALIVE_MIN, KEEPALIVE_MAX),
            timeout: timeout.clamp(KEEPALIVE_MIN, KEEPALIVE_MAX),
        }
    }
}

pub(super) struct Hello {
    pub(super) token: u128,
    pub(super) keepalive: Keepalive,
}

impl Hello {
    pub(super) async fn write(&self, stream: &mut dyn LinkStream) -> io::Result<()> {
        let mut bytes = LINK_PREFACE.to_vec();
        bytes.extend(self.token.to_be_bytes());

        for duration in [self.keepalive.interval, self.keepalive.timeout] {
            bytes.extend((duration.as_millis() as u32).to_be_bytes());
        }

        stream.write_all(&bytes).await?;
        stream.flush().await
    }

    pub(super) async fn read(stream: &mut dyn LinkStream) -> io::Result<Hello> {
        read_preface(stream).await?;

        let token = stream.read_u128().await?;
        let interval = Duration::from_millis(stream.read_u32().await?.into());
        let timeout = Duration::from_millis(stream.read_u32().await?.into());

        Ok(Hello {
            token,
            keepalive: Keepalive::new(interval, timeout),
        })
    }
}

pub(super) async fn write_verdict(
    stream: &mut dyn LinkStream,
    rejection: Option<&str>,
) -> io::Result<()> {
    let text = rejection.unwrap_or_default().as_bytes();
    let length = u16::try_from(text.len()).unwrap_or(u16::MAX);

    let bytes = [
        &LINK_PREFACE[..],
        &length.to_be_bytes(),
        &text[..length.into()],
    ]
    .concat();
    stream.write_all(&bytes).await?;
    stream.flush().await
}

/// Fails unless the listener has accepted the link.
pub(super) async fn read_verdict(stream: &mut dyn LinkStream) -> io::Result<()> {
    read_preface(stream).await?;

    let mut rejection = vec![0; stream.read_u16().await?.into()];
    if rejection.is_empty() {
        return Ok(());
    }

    stream.read_exact(&mut rejection).await?;
    Err(io::Error::other(String::from_utf8_lossy(&rejection)))
}

async fn read_preface(stream: &mut dyn LinkStream) -> io::Result<()> {
    let mut preface = [0; LINK_PREFACE.len()];
    stream.read_exact(&mut preface).await?;

    match preface == LINK_PREFACE {
        true => Ok(()),
        false => Err(io::Error::other(
            "another protocol responds, perhaps an HTTP proxy",
        )),
    }
}
