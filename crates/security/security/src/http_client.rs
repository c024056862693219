//! TLS for the HTTP requests that one server of a cluster sends to another.

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::Security;
use crate::material::provider;

impl Security {
    /// Performs the client's TLS handshake on a connection to `addr` (`host:port`), with the
    /// current certificates. Fails if TLS is disabled.
    pub async fn connect_http<S>(&self, addr: &str, stream: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let Some(shared) = &self.shared else {
            return Err(io::Error::other("this server has no certificates"));
        };

        let material = shared.current();
        let identity = SingleCertAndKey::from(Arc::clone(&material.identity));
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_root_certificates(Arc::clone(&material.roots))
            .with_client_cert_resolver(Arc::new(identity));
        config.alpn_protocols = vec![b"http/1.1".to_vec()];

        // An IPv6 address is in brackets.
        let host = addr.rsplit_once(':').map_or(addr, |(host, _port)| host);
        let host = host.trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(host).map_err(io::Error::other)?;

        TlsConnector::from(Arc::new(config))
            .connect(name, stream)
            .await
    }
}
