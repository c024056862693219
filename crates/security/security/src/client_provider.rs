//! A `rustls` crypto provider for HTTP clients that may present an X.509 version 1 certificate.
//!
//! `with_client_auth_cert` parses the certificate to compare its public key with the private key's,
//! and fails on version 1. It skips the comparison if the private key reports no public key.

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, KeyProvider};
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{Signer, SigningKey};
use rustls::{SignatureAlgorithm, SignatureScheme};

use crate::material::provider;

/// Returns a crypto provider with which a client can present a certificate of any X.509 version.
///
/// The client does not check that the private key matches the certificate; the server rejects a
/// mismatch in the handshake, and [`Security::new`](crate::Security::new) reports it earlier.
/// Verification of the server's certificate is unchanged.
pub fn client_crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        key_provider: &OpaqueKeyProvider,
        ..Arc::unwrap_or_clone(provider())
    })
}

#[derive(Debug)]
struct OpaqueKeyProvider;

impl KeyProvider for OpaqueKeyProvider {
    fn load_private_key(
        &self,
        key: PrivateKeyDer<'static>,
    ) -> Result<Arc<dyn SigningKey>, rustls::Error> {
        let key = provider().key_provider.load_private_key(key)?;
        Ok(Arc::new(OpaqueKey(key)))
    }
}

/// A signing key whose `public_key` is `None`.
#[derive(Debug)]
struct OpaqueKey(Arc<dyn SigningKey>);

impl SigningKey for OpaqueKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        self.0.choose_scheme(offered)
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        self.0.algorithm()
    }
}
