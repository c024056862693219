//! HTTP over TLS, for servers with certificates.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use ureq::tls::{Certificate, ClientCert, PrivateKey, RootCerts, TlsConfig, TlsProvider};

use crate::http::{self, Response};

/// A TLS client configuration: the trusted CAs and an optional client certificate.
#[derive(Clone)]
pub struct Trust {
    /// For requests.
    http: TlsConfig,
    /// For [`Trust::shown_by`], because `ureq` does not expose the server's certificate.
    connector: TlsConnector,
}

impl std::fmt::Debug for Trust {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Trust")
    }
}

impl Trust {
    /// Trusts the CAs in a PEM file and presents no client certificate.
    pub fn anonymous(ca: &Path) -> anyhow::Result<Trust> {
        let config = trusting(ca)?.with_no_client_auth();

        Ok(Trust {
            http: http_config(ca, None)?,
            connector: TlsConnector::from(Arc::new(config)),
        })
    }

    /// Trusts the CAs in a PEM file and presents a client certificate.
    pub fn certified(ca: &Path, cert: &Path, key: &Path) -> anyhow::Result<Trust> {
        let chain = certificates(cert)?;
        let http_key = PrivateKey::from_pem(&std::fs::read(key)?)?;
        let client_cert = ClientCert::new_with_certs(&for_ureq(&chain), http_key);

        let connector_key = PrivateKeyDer::from_pem_file(key)?;
        let config = trusting(ca)?.with_client_auth_cert(chain, connector_key)?;

        Ok(Trust {
            http: http_config(ca, Some(client_cert))?,
            connector: TlsConnector::from(Arc::new(config)),
        })
    }

    /// Sends one GET request on a new TLS connection.
    pub async fn get(&self, address: SocketAddr, path: &str) -> anyhow::Result<Response> {
        self.request(address, "GET", path, b"").await
    }

    /// Sends one request on a new TLS connection.
    pub async fn request(
        &self,
        address: SocketAddr,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> anyhow::Result<Response> {
        self.request_with_headers(address, method, path, &[], body)
            .await
    }

    /// Like [`Trust::request`], with further headers.
    pub async fn request_with_headers(
        &self,
        address: SocketAddr,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> anyhow::Result<Response> {
        http::send(Some(&self.http), address, method, path, headers, body).await
    }

    /// Opens a connection.
    pub async fn connect(
        &self,
        address: SocketAddr,
    ) -> anyhow::Result<tokio_rustls::client::TlsStream<TcpStream>> {
        let name = ServerName::from(address.ip());
        let socket = TcpStream::connect(address).await?;

        Ok(self.connector.connect(name, socket).await?)
    }

    /// Sends `bytes` on a new connection that has negotiated no protocol, and returns the first
    /// `length` bytes of the response.
    pub async fn exchange(
        &self,
        address: SocketAddr,
        bytes: &[u8],
        length: usize,
    ) -> anyhow::Result<Vec<u8>> {
        let mut stream = self.connect(address).await?;
        stream.write_all(bytes).await?;

        let mut response = vec![0; length];
        stream.read_exact(&mut response).await?;
        Ok(response)
    }

    /// Returns the certificate that the server presents to a new connection.
    pub async fn shown_by(&self, address: SocketAddr) -> anyhow::Result<Vec<u8>> {
        let stream = self.connect(address).await?;

        let (_, connection) = stream.get_ref();
        let shown = connection.peer_certificates().and_then(<[_]>::first);
        Ok(shown.context("no certificate was shown")?.to_vec())
    }
}

#[expect(deprecated, reason = "the servers use this provider too")]
fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn http_config(ca: &Path, client_cert: Option<ClientCert>) -> anyhow::Result<TlsConfig> {
    let authorities = for_ureq(&certificates(ca)?);

    Ok(TlsConfig::builder()
        .provider(TlsProvider::Rustls)
        .unversioned_rustls_crypto_provider(crypto_provider())
        .root_certs(RootCerts::new_with_certs(&authorities))
        .client_cert(client_cert)
        .build())
}

fn for_ureq(certificates: &[CertificateDer<'_>]) -> Vec<Certificate<'static>> {
    certificates
        .iter()
        .map(|certificate| Certificate::from_der(certificate).to_owned())
        .collect()
}

type WantsIdentity = rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert>;

fn trusting(ca: &Path) -> anyhow::Result<WantsIdentity> {
    let mut roots = RootCertStore::empty();
    for authority in certificates(ca)? {
        roots.add(authority)?;
    }
    let builder = ClientConfig::builder_with_provider(crypto_provider());
    Ok(builder
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots))
}

fn certificates(path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let found = CertificateDer::pem_file_iter(path)?.collect::<Result<_, _>>();
    found.with_context(|| format!("certificates in {}", path.display()))
}
