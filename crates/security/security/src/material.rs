//! The validated certificate chain, private key and CA certificates.
//!
//! Everything is validated here with `rustls` before use. gRPC gets only validated data, so it
//! never has to reject it and never panics (its builders panic on a zero byte).

use std::path::PathBuf;
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::files::{CA, CERT, Files, KEY};
use crate::{Config, Error, Result, version_1};

/// One generation of the files.
pub(crate) struct Material {
    /// Increases from 1 whenever the files change.
    pub(crate) generation: u64,
    pub(crate) files: Files,
    /// This server's certificate with its key.
    pub(crate) identity: Arc<CertifiedKey>,
    /// The trusted CA certificates.
    pub(crate) roots: Arc<RootCertStore>,
}

impl Material {
    /// Validates the files read from the paths in `config`.
    pub(crate) fn new(config: &Config, files: Files, generation: u64) -> Result<Material> {
        let ca = Source::new(CA, &config.ca_path);
        let cert = Source::new(CERT, &config.cert_path);
        let key = Source::new(KEY, &config.key_path);

        let mut roots = RootCertStore::empty();
        for authority in ca.certificates(&files.ca)? {
            roots.add(authority).map_err(|error| ca.wrong(error))?;
        }
        let chain = cert.certificates(&files.cert)?;
        let private = key.private_key(&files.key)?;
        let signer = provider()
            .key_provider
            .load_private_key(private)
            .map_err(|error| key.wrong(error))?;
        let identity = CertifiedKey::new(chain, signer);
        match keys_match(&identity) {
            Ok(()) => {}
            Err(rustls::Error::InconsistentKeys(_)) => {
                let reason = format!("not the key of the certificate in {}", config.cert_path);
                return Err(key.wrong(reason));
            }
            Err(error) => return Err(cert.wrong(error)),
        }
        Ok(Material {
            generation,
            files,
            identity: Arc::new(identity),
            roots: Arc::new(roots),
        })
    }

    /// Returns the Unix time, in seconds, from which handshakes fail.
    pub(crate) fn expires_at(&self) -> Option<u64> {
        // During a change of the CA, the file also has the old one, which may expire.
        let authorities = CertificateDer::pem_slice_iter(&self.files.ca).flatten();
        let newest_authority = authorities.filter_map(|der| expiry_of(&der)).max();

        let chain = self.identity.cert.iter().filter_map(expiry_of);
        chain.chain(newest_authority).min()
    }

    /// Returns the expiry time of the server's certificate, for the log.
    pub(crate) fn not_after(&self) -> String {
        let first = self.identity.cert.first();
        let parsed = first.and_then(|der| x509_parser::parse_x509_certificate(der).ok());
        parsed.map_or_else(
            || "unknown".to_owned(),
            |(_, certificate)| certificate.validity().not_after.to_string(),
        )
    }
}

/// Returns the Unix time, in seconds, at which a certificate expires.
pub(crate) fn expiry_of(der: &CertificateDer<'_>) -> Option<u64> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    u64::try_from(certificate.validity().not_after.timestamp()).ok()
}

/// Checks that the private key belongs to the certificate, which may be of X.509 version 1.
fn keys_match(identity: &CertifiedKey) -> std::result::Result<(), rustls::Error> {
    match version_1::to_version_3(identity.end_entity_cert()?) {
        Some(converted) => {
            CertifiedKey::new(vec![converted], Arc::clone(&identity.key)).keys_match()
        }
        None => identity.keys_match(),
    }
}

/// Returns the `rustls` crypto provider. It is explicit, so that no dependency can choose another
/// for the process.
///
/// `rustls` deprecates this one because it has no post-quantum key exchange. The other provider,
/// AWS-LC, would add a large C library to every build.
#[expect(deprecated, reason = "see above")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// A file, for errors.
struct Source<'a> {
    key: &'static str,
    path: &'a str,
}

impl<'a> Source<'a> {
    fn new(key: &'static str, path: &'a str) -> Self {
        Source { key, path }
    }

    fn wrong(&self, reason: impl ToString) -> Error {
        Error::Content {
            key: self.key,
            path: PathBuf::from(self.path),
            reason: reason.to_string(),
        }
    }

    /// Rejects zero bytes, at which gRPC would stop reading.
    fn text<'b>(&self, bytes: &'b [u8]) -> Result<&'b [u8]> {
        if bytes.contains(&0) {
            return Err(self.wrong("holds a zero byte, so it is no PEM"));
        }
        Ok(bytes)
    }

    fn certificates(&self, bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>> {
        let found = CertificateDer::pem_slice_iter(self.text(bytes)?);
        let found: Vec<_> = found
            .collect::<std::result::Result<_, _>>()
            .map_err(|error| self.wrong(error))?;
        if found.is_empty() {
            return Err(self.wrong("no PEM certificate in it"));
        }
        Ok(found)
    }

    fn private_key(&self, bytes: &[u8]) -> Result<PrivateKeyDer<'static>> {
        // The parser's error could quote a line of the key.
        PrivateKeyDer::from_pem_slice(self.text(bytes)?)
            .map_err(|_| self.wrong("no private key in PEM, or an encrypted one"))
    }
}
