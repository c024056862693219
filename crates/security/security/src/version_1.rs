//! Lets `rustls` verify X.509 version 1 end-entity certificates, which its parser rejects.
//!
//! A version 1 certificate has the fields of a version 3 certificate without extensions, except
//! that the TBSCertificate (the part that the CA signs) has no version field. Therefore:
//!
//! 1. [`to_version_3`] inserts the version field and leaves every other field as it is.
//! 2. `rustls` checks the result like any certificate: path, validity periods, basic constraints
//!    and handshake signature.
//! 3. The CA signed the TBSCertificate without the version field, so the signature algorithms of
//!    [`provider`] remove the field again before they verify the signature.
//!
//! A version 1 certificate never acts as an intermediate. Only the end-entity certificate is
//! converted. If a client converts one itself, it still has no basic constraints extension, which
//! `rustls` requires of every intermediate; step 3 does not apply to a certificate with extensions.

use std::sync::{Arc, LazyLock};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use x509_parser::asn1_rs::{Any, FromDer as _, Sequence, ToDer as _};

use crate::material;

/// The DER encoding of the version field of version 3: `[0] EXPLICIT INTEGER 2`.
const VERSION_3: &[u8] = &[0xa0, 0x03, 0x02, 0x01, 0x02];
const TAG_INTEGER: u8 = 0x02;
const TAG_SEQUENCE: u8 = 0x30;

/// Returns `certificate` with a version 3 field, or `None` if it is not a version 1 certificate.
/// The CA's signature on the result verifies only with [`provider`].
pub(crate) fn to_version_3(certificate: &[u8]) -> Option<CertificateDer<'static>> {
    let content = sequence_content(certificate)?;
    let (signature, _) = Any::from_der(content).ok()?;
    let fields = sequence_content(content.strip_suffix(signature)?)?;
    if !are_version_1_fields(fields) {
        return None;
    }
    let tbs = sequence(&[VERSION_3, fields].concat())?;
    sequence(&[&tbs, signature].concat()).map(CertificateDer::from)
}

/// Returns the TBSCertificate as it was before [`to_version_3`], or `None` if `tbs` cannot have
/// come from there.
fn original_tbs(tbs: &[u8]) -> Option<Vec<u8>> {
    let fields = sequence_content(tbs)?.strip_prefix(VERSION_3)?;
    are_version_1_fields(fields).then(|| sequence(fields))?
}

/// Returns whether `fields` are exactly a serial number and five sequences: signature algorithm,
/// issuer, validity, subject and public key.
fn are_version_1_fields(fields: &[u8]) -> bool {
    fn skip(der: &[u8], tag: u8) -> Option<&[u8]> {
        let (rest, _) = Any::from_der(der).ok()?;
        der.starts_with(&[tag]).then_some(rest)
    }
    let mut tags = [TAG_INTEGER].into_iter().chain([TAG_SEQUENCE; 5]);
    tags.try_fold(fields, skip).is_some_and(<[u8]>::is_empty)
}

/// Returns the content of `der` if it is one sequence without trailing bytes.
fn sequence_content(der: &[u8]) -> Option<&[u8]> {
    let (rest, element) = Any::from_der(der).ok()?;
    (der.starts_with(&[TAG_SEQUENCE]) && rest.is_empty()).then_some(element.data)
}

fn sequence(content: &[u8]) -> Option<Vec<u8>> {
    Sequence::new(content.into()).to_der_vec().ok()
}

/// Returns a crypto provider for verifying the chain of a certificate from [`to_version_3`]. Its
/// algorithms for handshake signatures are the usual ones.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    // `rustls` requires `'static` references.
    static WRAPPED: LazyLock<Vec<OverOriginalTbs>> = LazyLock::new(|| {
        let all = material::provider().signature_verification_algorithms.all;
        all.iter().copied().map(OverOriginalTbs).collect()
    });
    static ALL: LazyLock<Vec<&dyn SignatureVerificationAlgorithm>> =
        LazyLock::new(|| WRAPPED.iter().map(|algorithm| algorithm as _).collect());

    let mut provider = Arc::unwrap_or_clone(material::provider());
    provider.signature_verification_algorithms.all = &ALL;
    Arc::new(provider)
}

/// Verifies a certificate's signature over the TBSCertificate that the CA signed.
#[derive(Debug)]
struct OverOriginalTbs(&'static dyn SignatureVerificationAlgorithm);

impl SignatureVerificationAlgorithm for OverOriginalTbs {
    fn verify_signature(
        &self,
        public_key: &[u8],
        tbs: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let original = original_tbs(tbs);
        let signed = original.as_deref().unwrap_or(tbs);
        self.0.verify_signature(public_key, signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}
