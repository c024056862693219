//! Verifies client certificates in the TLS handshake of an HTTP port: first against the CA, then
//! against the allow lists, so that a client is rejected within the handshake. A rejected
//! certificate is logged with the reason, because the client only learns that its certificate was
//! bad.
//!
//! Chain verification is left to `rustls`, with all its requirements. An X.509 version 1
//! certificate is converted first; see `version_1`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, RootCertStore, SignatureScheme,
};

use crate::material::provider;
use crate::{AllowList, ClientCertificate, PeerNames, version_1};

/// Rate limit for the log, because any client can connect with a self-made certificate.
const SECONDS_BETWEEN_LINES: u64 = 5;

/// A client certificate verifier that adds the allow lists and logs rejections.
#[derive(Debug)]
pub(crate) struct Clients {
    authority: Arc<dyn ClientCertVerifier>,
    /// Verifies the chains of converted version 1 certificates, and no others.
    version_1_authority: Arc<dyn ClientCertVerifier>,
    certificate: ClientCertificate,
    allow: AllowList,
    /// The Unix time in seconds from which the next CA verification failure is logged.
    quiet_until: AtomicU64,
}

impl Clients {
    /// Creates a verifier that accepts the certificates that chain to `roots` and that `allow`
    /// permits.
    pub(crate) fn new(
        roots: &Arc<RootCertStore>,
        certificate: ClientCertificate,
        allow: AllowList,
    ) -> Result<Clients, VerifierBuilderError> {
        let verifier = |provider| {
            WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), provider).build()
        };
        Ok(Clients {
            authority: verifier(provider())?,
            version_1_authority: verifier(version_1::provider())?,
            certificate,
            allow,
            quiet_until: AtomicU64::new(0),
        })
    }

    pub(crate) fn verify_chain(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let Some(converted) = version_1::to_version_3(end_entity) else {
            return self
                .authority
                .verify_client_cert(end_entity, intermediates, now);
        };
        let mut intermediates = intermediates.to_vec();
        intermediates.retain(|certificate| may_sign_certificates(certificate));
        self.version_1_authority
            .verify_client_cert(&converted, &intermediates, now)
    }

    fn log_rejection(&self, certificate: &[u8], error: &rustls::Error, now: UnixTime) {
        let now = now.as_secs();
        let next = now.saturating_add(SECONDS_BETWEEN_LINES);
        let is_due = |until| (until <= now).then_some(next);
        let due = self
            .quiet_until
            .try_update(Ordering::Relaxed, Ordering::Relaxed, is_due);
        if due.is_ok() {
            tracing::info!(
                common_name = PeerNames::of_certificate(certificate).common_name,
                reason = error.to_string(),
                "client rejected: invalid certificate"
            );
        }
    }
}

/// Returns whether the key usage extension is absent or includes keyCertSign. OpenSSL requires
/// this of an intermediate, but `rustls` does not check it.
fn may_sign_certificates(certificate: &[u8]) -> bool {
    x509_parser::parse_x509_certificate(certificate).is_ok_and(|(_, parsed)| {
        let usage = parsed.key_usage();
        usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
    })
}

impl ClientCertVerifier for Clients {
    fn offer_client_auth(&self) -> bool {
        self.authority.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.certificate == ClientCertificate::Required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.authority.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = self
            .verify_chain(end_entity, intermediates, now)
            .inspect_err(|error| self.log_rejection(end_entity, error, now))?;
        let names = PeerNames::of_certificate(end_entity);
        if self.allow.permits(&names) {
            return Ok(verified);
        }
        tracing::info!(
            common_name = names.common_name,
            alternative_names = ?names.alternative_names,
            "client rejected: certificate is not on the allow lists"
        );
        Err(CertificateError::ApplicationVerificationFailure.into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let converted = version_1::to_version_3(certificate);
        let certificate = converted.as_ref().unwrap_or(certificate);
        self.authority
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let converted = version_1::to_version_3(certificate);
        let certificate = converted.as_ref().unwrap_or(certificate);
        self.authority
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authority.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::pki_types::pem::PemObject as _;
    use test_tools::log::logged;

    use super::*;

    /// Unix times in seconds, in 2030 and 2020.
    const WHILE_VALID: u64 = 1_900_000_000;
    const BEFORE_VALID: u64 = 1_600_000_000;

    fn at(seconds: u64) -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_secs(seconds))
    }

    /// Returns a verifier, and a client certificate as `openssl x509 -req` issues it without
    /// `-extfile`.
    fn version_1_client() -> (Clients, CertificateDer<'static>) {
        let pem = include_bytes!("../testdata/version-1.pem");
        let mut found = CertificateDer::pem_slice_iter(pem).map(Result::unwrap);
        let mut roots = RootCertStore::empty();
        roots.add(found.next().unwrap()).unwrap();
        let required = ClientCertificate::Required;
        let clients = Clients::new(&Arc::new(roots), required, AllowList::default());
        (clients.unwrap(), found.next().unwrap())
    }

    #[test]
    fn version_1_certificate_is_accepted_only_unmodified() {
        let (clients, client) = version_1_client();
        let accepts = |der: &[u8]| {
            let verified = clients.verify_chain(&der.into(), &[], at(WHILE_VALID));
            verified.is_ok()
        };
        assert!(accepts(&client));
        assert!(!accepts(&version_1::to_version_3(&client).unwrap()));
        assert!(!accepts(&[&client[..], &[0]].concat()));
        for i in 0..client.len() {
            assert!(!accepts(&client[..i]), "truncated to {i} bytes");
            for bit in 0..8 {
                let mut changed = client.to_vec();
                changed[i] ^= 1 << bit;
                assert!(!accepts(&changed), "bit {bit} of byte {i}");
            }
        }
    }

    #[test]
    fn repeated_rejections_are_logged_once() {
        let (clients, client) = version_1_client();
        let log = logged(|| {
            for second in [0, 1, 4] {
                let now = at(BEFORE_VALID + second);
                clients.verify_client_cert(&client, &[], now).unwrap_err();
            }
        });
        assert_eq!(log.lines().count(), 1, "{log}");
        for part in ["common_name=old", "not valid yet"] {
            assert!(log.contains(part), "{part} in {log}");
        }
    }
}
