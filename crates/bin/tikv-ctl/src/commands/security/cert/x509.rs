//! Builds, signs and verifies X.509 certificates. It touches no file and reads no clock.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use jiff::{SignedDuration, Timestamp};
use openssl::asn1::{Asn1Time, Asn1TimeRef};
use openssl::bn::{BigNum, MsbOption};
use openssl::ec::{EcGroup, EcKey};
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{Id, PKey, Private};
use openssl::stack::Stack;
use openssl::x509::extension::{
    AuthorityKeyIdentifier, BasicConstraints, ExtendedKeyUsage, KeyUsage, SubjectAlternativeName,
    SubjectKeyIdentifier,
};
use openssl::x509::store::X509StoreBuilder;
use openssl::x509::verify::X509VerifyParam;
use openssl::x509::{X509, X509Builder, X509Name, X509StoreContext};

/// The version field counts from 0.
const VERSION_3: i32 = 2;
/// RFC 5280 allows 20 bytes, of a positive number.
const SERIAL_BITS: i32 = 127;
/// A certificate is valid this long before its creation, for machines whose clocks are behind.
const CLOCK_SKEW_MAX: SignedDuration = SignedDuration::from_hours(1);
const SECONDS_PER_DAY: i64 = 24 * 60 * 60;

/// What a certificate may be used for.
pub(super) enum Purpose {
    /// A server at these hosts. It is also a client of PD and of other stores.
    Node(Vec<Host>),
    Client,
}

/// A subject alternative name of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Host {
    Address(IpAddr),
    Name(String),
}

impl Host {
    pub(super) fn parse(text: &str) -> anyhow::Result<Host> {
        if let Ok(address) = text.parse::<IpAddr>() {
            ensure!(
                !address.is_unspecified(),
                "no client connects to {text}: give the addresses that the server advertises"
            );
            return Ok(Host::Address(address));
        }

        let is_label = |label: &str| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
            !label.is_empty() && label.bytes().all(is_allowed)
        };
        let domain = text.strip_prefix("*.").unwrap_or(text);
        // For example 10.0.0.256, which would otherwise pass for a name.
        let is_numeric = domain
            .bytes()
            .all(|byte| byte.is_ascii_digit() || byte == b'.');

        ensure!(
            domain.split('.').all(is_label) && !is_numeric,
            "{text:?} is neither a host name nor an IP address; leave out a scheme or a port"
        );
        Ok(Host::Name(text.to_owned()))
    }
}

/// The period in which a new certificate is valid.
#[derive(Clone, Copy)]
pub(super) struct Validity {
    pub(super) created: Timestamp,
    pub(super) expires: Timestamp,
}

impl Validity {
    pub(super) fn new(now: Timestamp, lifetime: Duration) -> anyhow::Result<Validity> {
        ensure!(lifetime.as_secs() > 0, "--lifetime must be at least 1s");
        let expires = now
            .checked_add(lifetime)
            .context("--lifetime is too long")?;

        Ok(Validity {
            created: now,
            expires,
        })
    }
}

/// A CA that can sign.
pub(super) struct Authority {
    pub(super) certificate: X509,
    pub(super) key: PKey<Private>,
}

impl Authority {
    pub(super) fn new(validity: Validity) -> anyhow::Result<Authority> {
        let key = new_key()?;

        // While a CA is being replaced, both are trusted, and peers find an issuer by its name.
        let name = format!("TiKV CA {:.0}", validity.created);
        let mut builder = builder(&name, &key, validity)?;
        builder.set_issuer_name(subject(&name)?.as_ref())?;

        let constraints = BasicConstraints::new().critical().ca().build()?;
        let usage = KeyUsage::new()
            .critical()
            .key_cert_sign()
            .crl_sign()
            .build()?;
        builder.append_extension(constraints)?;
        builder.append_extension(usage)?;

        builder.sign(&key, digest_for(&key))?;
        Ok(Authority {
            certificate: builder.build(),
            key,
        })
    }

    /// Returns a certificate for the public part of `key`.
    pub(super) fn certify(
        &self,
        name: &str,
        purpose: &Purpose,
        key: &PKey<Private>,
        validity: Validity,
    ) -> anyhow::Result<X509> {
        let mut builder = builder(name, key, validity)?;
        builder.set_issuer_name(self.certificate.subject_name())?;

        // A CA from another tool may have no key id. Its name and serial number then identify it.
        let is_required = false;

        let context = builder.x509v3_context(Some(&self.certificate), None);
        let mut extensions = vec![
            BasicConstraints::new().critical().build()?,
            KeyUsage::new().critical().digital_signature().build()?,
            AuthorityKeyIdentifier::new()
                .keyid(is_required)
                .issuer(is_required)
                .build(&context)?,
        ];

        let mut extended_usage = ExtendedKeyUsage::new();
        extended_usage.client_auth();

        if let Purpose::Node(hosts) = purpose {
            let mut names = SubjectAlternativeName::new();
            for host in hosts {
                match host {
                    Host::Address(address) => names.ip(&address.to_string()),
                    Host::Name(name) => names.dns(name),
                };
            }

            extensions.push(names.build(&context)?);
            extended_usage.server_auth();
        }
        extensions.push(extended_usage.build()?);

        for extension in extensions {
            builder.append_extension(extension)?;
        }
        builder.sign(&self.key, digest_for(&self.key))?;
        Ok(builder.build())
    }
}

/// Returns a P-256 key, which the TLS library of every client supports.
pub(super) fn new_key() -> anyhow::Result<PKey<Private>> {
    let group = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1)?;
    Ok(PKey::from_ec_key(EcKey::generate(&group)?)?)
}

/// Starts a certificate with the fields that those of CAs, nodes and clients share.
fn builder(name: &str, key: &PKey<Private>, validity: Validity) -> anyhow::Result<X509Builder> {
    let mut builder = X509::builder()?;
    builder.set_version(VERSION_3)?;
    builder.set_subject_name(subject(name)?.as_ref())?;
    builder.set_pubkey(key)?;

    let mut serial = BigNum::new()?;
    let must_be_odd = false;
    serial.rand(SERIAL_BITS, MsbOption::ONE, must_be_odd)?;
    builder.set_serial_number(serial.to_asn1_integer()?.as_ref())?;

    let not_before = Asn1Time::from_unix((validity.created - CLOCK_SKEW_MAX).as_second())?;
    let not_after = Asn1Time::from_unix(validity.expires.as_second())?;
    builder.set_not_before(&not_before)?;
    builder.set_not_after(&not_after)?;

    let key_id = SubjectKeyIdentifier::new().build(&builder.x509v3_context(None, None))?;
    builder.append_extension(key_id)?;
    Ok(builder)
}

fn subject(common_name: &str) -> anyhow::Result<X509Name> {
    let mut name = X509Name::builder()?;
    name.append_entry_by_nid(Nid::COMMONNAME, common_name)?;
    Ok(name.build())
}

fn digest_for(signer: &PKey<Private>) -> MessageDigest {
    match signer.id() {
        // This algorithm has its own digest.
        Id::ED25519 => MessageDigest::null(),
        _ => MessageDigest::sha256(),
    }
}

pub(super) fn has_key(certificate: &X509, key: &PKey<Private>) -> bool {
    certificate
        .public_key()
        .is_ok_and(|public_key| public_key.public_eq(key))
}

pub(super) fn expiry(certificate: &X509) -> anyhow::Result<Timestamp> {
    timestamp(certificate.not_after())
}

fn timestamp(time: &Asn1TimeRef) -> anyhow::Result<Timestamp> {
    let since_epoch = Asn1Time::from_unix(0)?.diff(time)?;
    let seconds = i64::from(since_epoch.days) * SECONDS_PER_DAY + i64::from(since_epoch.secs);

    // 9999-12-31, which stands for "never", is just beyond the range of `Timestamp`.
    Ok(Timestamp::from_second(
        seconds.min(Timestamp::MAX.as_second()),
    )?)
}

/// Returns why a peer that trusts `authorities` would reject `certificate`, if it would.
pub(super) fn rejection(
    certificate: &X509,
    intermediates: &[X509],
    authorities: &[X509],
    now: Timestamp,
) -> anyhow::Result<Option<&'static str>> {
    let mut parameters = X509VerifyParam::new()?;
    parameters.set_time(now.as_second());

    let mut trusted = X509StoreBuilder::new()?;
    trusted.set_param(&parameters)?;
    for authority in authorities {
        trusted.add_cert(authority.clone())?;
    }

    let mut chain = Stack::new()?;
    for intermediate in intermediates {
        chain.push(intermediate.clone())?;
    }

    let reason =
        X509StoreContext::new()?.init(&trusted.build(), certificate, &chain, |context| {
            let is_valid = context.verify_cert()?;
            Ok((!is_valid).then(|| context.error().error_string()))
        })?;
    Ok(reason)
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case("db1.example.com")]
    #[test_case("localhost")]
    #[test_case("*.tikv.default.svc"; "wildcard")]
    fn host_name_is_accepted(text: &str) {
        assert_eq!(Host::parse(text).unwrap(), Host::Name(text.to_owned()));
    }

    #[test_case("10.0.0.1")]
    #[test_case("::1")]
    fn address_is_not_taken_for_a_name(text: &str) {
        let expected = Host::Address(text.parse().unwrap());
        assert_eq!(Host::parse(text).unwrap(), expected);
    }

    #[test_case("10.0.0.1:2379"; "port")]
    #[test_case("https://db1"; "scheme")]
    #[test_case("a,b"; "list")]
    #[test_case("10.0.0.256"; "address out of range")]
    #[test_case("0.0.0.0"; "listen address")]
    #[test_case("a..b"; "empty label")]
    #[test_case(""; "nothing")]
    fn host_that_no_client_would_match_is_rejected(text: &str) {
        assert!(Host::parse(text).is_err());
    }
}
