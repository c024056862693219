//! Verifies the certificate chain of a gRPC client again, after its handshake.
//!
//! It uses OpenSSL, as the handshake did. `rustls` is stricter, and would reject clients that the
//! port has rightly accepted.

use openssl::error::ErrorStack;
use openssl::stack::Stack;
use openssl::x509::store::{X509Store, X509StoreBuilder};
use openssl::x509::verify::X509VerifyParam;
use openssl::x509::{X509, X509StoreContext, X509VerifyResult};
use runtime::Clock;

use crate::PeerNames;
use crate::material::Material;

/// OpenSSL's code for a certificate that is not yet valid.
const NOT_YET_VALID: i32 = 9;

/// The certificates that a client has presented.
#[derive(Clone)]
pub(super) struct Chain {
    certificate: X509,
    intermediates: Vec<X509>,
}

impl Chain {
    /// `intermediates` may be empty.
    pub(super) fn from_pem(certificate: &[u8], intermediates: &[u8]) -> Result<Chain, String> {
        let parse = || -> Result<Chain, ErrorStack> {
            Ok(Chain {
                certificate: X509::from_pem(certificate)?,
                intermediates: X509::stack_from_pem(intermediates)?,
            })
        };

        parse().map_err(|error| error.to_string())
    }

    /// The error is the reason why a handshake with this chain would fail.
    pub(super) fn verify(&self, authorities: &X509Store) -> Result<(), String> {
        let verdict = self.verdict(authorities);

        // OpenSSL queues errors by thread. gRPC would take a leftover for a failure of whichever
        // connection this thread serves next.
        drop(ErrorStack::get());

        match verdict {
            Ok(Ok(())) => Ok(()),
            // The handshake has accepted the certificate, so this server's clock has jumped back.
            Ok(Err(invalid)) if invalid.as_raw() == NOT_YET_VALID => Ok(()),
            Ok(Err(invalid)) => Err(invalid.to_string()),
            Err(error) => Err(error.to_string()),
        }
    }

    fn verdict(&self, authorities: &X509Store) -> Result<Result<(), X509VerifyResult>, ErrorStack> {
        let mut intermediates = Stack::<X509>::new()?;
        for intermediate in &self.intermediates {
            intermediates.push(intermediate.clone())?;
        }

        let mut context = X509StoreContext::new()?;
        context.init(
            authorities,
            &self.certificate,
            &intermediates,
            |context| match context.verify_cert()? {
                true => Ok(Ok(())),
                false => Ok(Err(context.error())),
            },
        )
    }

    pub(super) fn common_name(&self) -> Option<String> {
        let der = self.certificate.to_der().ok()?;

        PeerNames::of_certificate(&der).common_name
    }
}

/// Returns the CAs of `material`, set to verify at the current time of `clock`.
pub(super) fn authorities(material: &Material, clock: &Clock) -> Result<X509Store, String> {
    let unix_seconds = i64::try_from(clock.unix_millis() / 1000).unwrap_or(i64::MAX);

    let build = || -> Result<X509Store, ErrorStack> {
        let mut parameters = X509VerifyParam::new()?;
        parameters.set_time(unix_seconds);

        let mut store = X509StoreBuilder::new()?;
        store.set_param(&parameters)?;
        for authority in X509::stack_from_pem(&material.files.ca)? {
            store.add_cert(authority)?;
        }
        Ok(store.build())
    };

    build().map_err(|error| error.to_string())
}
