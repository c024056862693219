//! TLS for HTTP: an acceptor that encrypts connections and reports whether the peer is
//! authenticated.
//!
//! Its only knowledge of HTTP is the version negotiated with ALPN. A handshake has a timeout, so a
//! silent client cannot hold a connection longer than that.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::{Runtime, Timer};
use rustls::ServerConfig;
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::certificate_watch::{CertificateWatch, WatchContext};
use crate::clients::Clients;
use crate::gate::Identity;
use crate::handle::Shared;
use crate::material::{Material, provider};
use crate::{AllowList, PeerNames, Security};

/// The handshake timeout: a few intercontinental round trips plus a pause.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// Whether a client without a permitted certificate may connect at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCertificate {
    /// A permitted certificate is required; otherwise the handshake fails.
    Required,
    /// Such a client connects as unauthenticated. A certificate that the CA did not sign still
    /// fails the handshake.
    Optional,
}

/// The HTTP versions offered in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpVersions {
    /// HTTP/1.1.
    One,
    /// HTTP/1.1 if the client supports it, otherwise HTTP/2, for a port that serves both HTTP/1.1
    /// and gRPC. Most HTTP clients offer both versions, while gRPC offers only HTTP/2.
    TwoAndOne,
}

/// The authentication status of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    /// The client presented a certificate that the CA signed and the allow lists permit.
    Known,
    /// An unauthenticated client.
    Stranger,
}

/// An encrypted connection.
pub struct Accepted<S> {
    /// The TLS stream, which reads and writes plaintext.
    pub stream: TlsStream<S>,
    /// The authentication status of the client.
    pub peer: Peer,
    /// Whether HTTP/2 was negotiated.
    pub is_http2: bool,
    /// The port serves the connection through this, so that it ends with the certificate.
    pub certificate: CertificateWatch,
}

/// Returns the identity of the client that has connected from `address`.
pub fn identity_of<S>(accepted: &Accepted<S>, address: SocketAddr) -> Identity {
    let (_, connection) = accepted.stream.get_ref();
    let certificate = connection.peer_certificates().and_then(<[_]>::first);

    let names = certificate.map(|der| PeerNames::of_certificate(der));
    Identity::new(names.unwrap_or_default(), address.to_string())
}

/// Accepts TLS connections with the current certificates. Clones share their state.
#[derive(Clone)]
pub struct HttpAcceptor {
    shared: Arc<Shared>,
    timer: Timer,
    certificate: ClientCertificate,
    versions: HttpVersions,
    watch_context: Arc<WatchContext>,
    /// The configuration for the latest generation of the files.
    built: Arc<Mutex<Option<Built>>>,
}

/// The TLS configuration for handshakes.
struct Built {
    generation: u64,
    config: Arc<ServerConfig>,
}

impl Security {
    /// Returns the acceptor for an HTTP port, or `None` if TLS is disabled.
    pub fn http_acceptor(
        &self,
        runtime: &Runtime,
        certificate: ClientCertificate,
        versions: HttpVersions,
    ) -> Option<HttpAcceptor> {
        let shared = self.shared.as_ref()?;
        Some(HttpAcceptor {
            shared: Arc::clone(shared),
            timer: runtime.timer.clone(),
            certificate,
            versions,
            watch_context: Arc::new(WatchContext::new(Arc::clone(shared), runtime)),
            built: Arc::default(),
        })
    }
}

impl HttpAcceptor {
    /// Performs the TLS handshake, waiting for the peer up to a timeout.
    pub async fn accept<S>(&self, stream: S) -> io::Result<Accepted<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let config = self.config()?;
        let handshake = TlsAcceptor::from(config).accept(stream);
        let stream = match self.timer.timeout(HANDSHAKE_MAX, handshake).await {
            Ok(outcome) => outcome?,
            Err(_) => {
                let reason = format!("no TLS handshake within {HANDSHAKE_MAX:?}");
                return Err(io::Error::new(io::ErrorKind::TimedOut, reason));
            }
        };
        let (_, connection) = stream.get_ref();
        let shown = connection.peer_certificates().and_then(<[_]>::first);
        let peer = match shown {
            Some(der) if self.shared.allow.permits(&PeerNames::of_certificate(der)) => Peer::Known,
            _ => Peer::Stranger,
        };
        let is_http2 = connection.alpn_protocol() == Some(b"h2");

        let chain = connection.peer_certificates().unwrap_or_default().to_vec();
        let certificate = CertificateWatch::new(Arc::clone(&self.watch_context), chain);

        Ok(Accepted {
            stream,
            peer,
            is_http2,
            certificate,
        })
    }

    fn config(&self) -> io::Result<Arc<ServerConfig>> {
        let material = self.shared.current();
        let mut built = self.built.lock();
        if let Some(built) = &*built
            && built.generation >= material.generation
        {
            return Ok(Arc::clone(&built.config));
        }
        let config = Arc::new(self.build(&material).map_err(io::Error::other)?);
        *built = Some(Built {
            generation: material.generation,
            config: Arc::clone(&config),
        });
        Ok(config)
    }

    fn build(&self, material: &Material) -> Result<ServerConfig, rustls::Error> {
        let allow = match self.certificate {
            ClientCertificate::Optional => AllowList::default(),
            ClientCertificate::Required => self.shared.allow.clone(),
        };
        let verifier = Clients::new(&material.roots, self.certificate, allow)
            .map_err(|error| rustls::Error::General(error.to_string()))?;
        let identity = SingleCertAndKey::from(Arc::clone(&material.identity));
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(Arc::new(verifier))
            .with_cert_resolver(Arc::new(identity));

        // A resumed session skips the verification, so it would admit an expired certificate.
        config.session_storage = Arc::new(NoServerSessionStorage {});

        config.alpn_protocols = match self.versions {
            HttpVersions::One => vec![b"http/1.1".to_vec()],
            HttpVersions::TwoAndOne => vec![b"http/1.1".to_vec(), b"h2".to_vec()],
        };
        Ok(config)
    }
}
