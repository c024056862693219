//! X.509 version 1 client certificates. Each case runs against an HTTP port (`rustls`) with TLS 1.2
//! and 1.3, and against a gRPC port (OpenSSL), and all must agree.

use std::sync::Arc;

use futures::executor::block_on;
use grpcio::{ChannelCredentialsBuilder, Environment};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SigningKey as _, date_time_ymd,
};
use runtime::Runtime;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use security::{ClientCertificate, Config, HttpVersions, Peer, Security};
use tokio::io::duplex;
use tokio_rustls::TlsConnector;
use x509_parser::asn1_rs::{Any, BitString, FromDer as _, Sequence, ToDer as _};
use x509_parser::x509::X509Version;

use crate::authority::{Authority, Dir, Pair};
use crate::echo::{Echo, EchoClient, builder};
use crate::http::loopback;

// `rcgen` cannot generate RSA keys.
const RSA_CA_KEY: &str = include_str!("../../testdata/rsa-ca-key.pem");
const RSA_CLIENT_KEY: &str = include_str!("../../testdata/rsa-client-key.pem");

fn rsa(pem: &str) -> KeyPair {
    KeyPair::from_pem(pem).unwrap()
}

fn ecdsa() -> KeyPair {
    KeyPair::generate().unwrap()
}

/// The subject of a certificate, with its private key.
struct Subject {
    params: CertificateParams,
    key: KeyPair,
}

impl Subject {
    fn new(common_name: &str, key: KeyPair) -> Subject {
        let mut params = CertificateParams::default();
        params
            .distinguished_name
            .push(DnType::CommonName, common_name);
        Subject { params, key }
    }

    fn ca(common_name: &str, key: KeyPair) -> Subject {
        let mut ca = Subject::new(common_name, key);
        ca.params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        ca
    }

    fn version_3(&self, issuer: &Subject) -> Vec<u8> {
        let issuer = Issuer::from_params(&issuer.params, &issuer.key);
        let certificate = self.params.signed_by(&self.key, &issuer).unwrap();
        certificate.der().to_vec()
    }

    /// Removes the version and the extensions from what `rcgen` issues, and signs the rest.
    fn version_1(&self, issuer: &Subject) -> Vec<u8> {
        let mut parts = elements(&self.version_3(issuer));
        parts[0] = sequence(&elements(&parts[0])[1..7]);
        let signature = issuer.key.sign(&parts[0]).unwrap();
        parts[2] = BitString::new(0, &signature).to_der_vec().unwrap();
        let der = sequence(&parts);
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).unwrap();
        assert_eq!(parsed.version(), X509Version::V1);
        der
    }
}

fn elements(der: &[u8]) -> Vec<Vec<u8>> {
    let mut rest = Any::from_der(der).unwrap().1.data;
    let mut found = Vec::new();
    while !rest.is_empty() {
        let (next, _) = Any::from_der(rest).unwrap();
        found.push(rest[..rest.len() - next.len()].to_vec());
        rest = next;
    }
    found
}

fn sequence(elements: &[Vec<u8>]) -> Vec<u8> {
    Sequence::new(elements.concat().into())
        .to_der_vec()
        .unwrap()
}

fn pem(chain: &[Vec<u8>]) -> String {
    const BASE64: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = String::new();
    for der in chain {
        text.push_str("-----BEGIN CERTIFICATE-----\n");
        for line in der.chunks(48) {
            for group in line.chunks(3) {
                let byte = |i| usize::from(group.get(i).copied().unwrap_or(0));
                let bits = byte(0) << 16 | byte(1) << 8 | byte(2);
                for i in 0..4 {
                    let digit = char::from(BASE64[bits >> (18 - 6 * i) & 63]);
                    text.push(if i <= group.len() { digit } else { '=' });
                }
            }
            text.push('\n');
        }
        text.push_str("-----END CERTIFICATE-----\n");
    }
    text
}

/// A server that trusts `ca` for clients and allows the common name `client`.
struct Server {
    ca: Subject,
    /// The CA of the server's own certificate, in PEM.
    server_ca: String,
    security: Security,
    runtime: Runtime,
    echo: Echo,
    _dir: Dir,
}

impl Server {
    fn new(ca_key: KeyPair) -> Server {
        let ca = Subject::ca("client CA", ca_key);
        let authority = Authority::new("server CA");
        let dir = Dir::new(&pem(&[ca.version_3(&ca)]), &authority.server());
        let config = Config {
            cert_allowed_cn: ["client".to_owned()].into(),
            ..dir.config()
        };
        let security = Security::new(&config).unwrap();
        Server {
            ca,
            server_ca: authority.pem(),
            echo: Echo::start(&security),
            security,
            runtime: Runtime::system("version-1-test", 1).unwrap(),
            _dir: dir,
        }
    }

    /// Returns the client's authentication status, or the error of the server's handshake.
    fn http(
        &self,
        mode: ClientCertificate,
        version: &'static SupportedProtocolVersion,
        chain: &[Vec<u8>],
        key: &KeyPair,
    ) -> Result<Peer, String> {
        let mut roots = RootCertStore::empty();
        let server_ca = CertificateDer::from_pem_slice(self.server_ca.as_bytes());
        roots.add(server_ca.unwrap()).unwrap();
        let chain = chain.iter().cloned().map(CertificateDer::from).collect();
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let config = ClientConfig::builder_with_provider(security::client_crypto_provider())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)
            .unwrap();
        let client = TlsConnector::from(Arc::new(config));
        let acceptor = self
            .security
            .http_acceptor(&self.runtime, mode, HttpVersions::One)
            .unwrap();
        let (near, far) = duplex(1 << 16);
        let both = async { futures::join!(acceptor.accept(far), client.connect(loopback(), near)) };
        let (accepted, _connected) = block_on(both);
        accepted
            .map(|accepted| accepted.peer)
            .map_err(|error| format!("{error:?}"))
    }

    fn grpc_accepts(&self, chain: &[Vec<u8>], key: &KeyPair) -> bool {
        let credentials = ChannelCredentialsBuilder::new()
            .root_cert(self.server_ca.clone().into_bytes())
            .cert(pem(chain).into_bytes(), key.serialize_pem().into_bytes())
            .build();
        let channel = builder(&Arc::new(Environment::new(1)))
            .set_credentials(credentials)
            .connect(&self.echo.addr);
        EchoClient::new(channel).call(b"hello").is_ok()
    }

    #[track_caller]
    fn assert_accepts(&self, chain: &[Vec<u8>], key: &KeyPair) {
        assert!(self.grpc_accepts(chain, key));
        for mode in [ClientCertificate::Required, ClientCertificate::Optional] {
            for version in [&TLS12, &TLS13] {
                let peer = self.http(mode, version, chain, key);
                assert_eq!(peer, Ok(Peer::Known), "{mode:?} {version:?}");
            }
        }
    }

    #[track_caller]
    fn assert_http_rejects(&self, chain: &[Vec<u8>], key: &KeyPair, reason: &str) {
        for mode in [ClientCertificate::Required, ClientCertificate::Optional] {
            for version in [&TLS12, &TLS13] {
                let error = self.http(mode, version, chain, key).unwrap_err();
                assert!(error.contains(reason), "{mode:?} {version:?}: {error}");
            }
        }
    }

    #[track_caller]
    fn assert_rejects(&self, chain: &[Vec<u8>], key: &KeyPair, reason: &str) {
        assert!(!self.grpc_accepts(chain, key));
        self.assert_http_rejects(chain, key, reason);
    }
}

#[test]
fn rsa_and_ecdsa_certificates_are_accepted() {
    let p384 = || KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
    for ca_key in [rsa(RSA_CA_KEY), ecdsa(), p384()] {
        let server = Server::new(ca_key);
        for key in [rsa(RSA_CLIENT_KEY), ecdsa()] {
            let client = Subject::new("client", key);
            server.assert_accepts(&[client.version_1(&server.ca)], &client.key);
        }
    }
}

#[test]
fn certificate_of_another_ca_is_rejected() {
    let server = Server::new(ecdsa());
    let client = Subject::new("client", ecdsa());
    for (name, reason) in [("other CA", "UnknownIssuer"), ("client CA", "BadSignature")] {
        let other = Subject::ca(name, ecdsa());
        server.assert_rejects(&[client.version_1(&other)], &client.key, reason);
        let chain = [client.version_1(&other), other.version_3(&other)];
        server.assert_rejects(&chain, &client.key, reason);
    }
    server.assert_rejects(&[client.version_1(&client)], &client.key, "UnknownIssuer");
}

#[test]
fn forged_signature_is_rejected() {
    for ca_key in [rsa(RSA_CA_KEY), ecdsa()] {
        let server = Server::new(ca_key);
        let client = Subject::new("client", ecdsa());
        let mut corrupt = client.version_1(&server.ca);
        *corrupt.last_mut().unwrap() ^= 1;
        server.assert_rejects(&[corrupt], &client.key, "BadSignature");

        // The CA's signature, but of another certificate.
        let other = Subject::new("other", ecdsa());
        for signed in [other.version_1(&server.ca), client.version_3(&server.ca)] {
            let mut parts = elements(&client.version_1(&server.ca));
            parts[2] = elements(&signed).remove(2);
            server.assert_rejects(&[sequence(&parts)], &client.key, "BadSignature");
        }
    }
}

#[test]
fn certificate_outside_its_validity_period_is_rejected() {
    let server = Server::new(ecdsa());
    for (year, reason) in [(2020, "Expired"), (2200, "NotValidYet")] {
        let mut client = Subject::new("client", ecdsa());
        client.params.not_before = date_time_ymd(year, 1, 1);
        client.params.not_after = date_time_ymd(year + 1, 1, 1);
        server.assert_rejects(&[client.version_1(&server.ca)], &client.key, reason);
    }
}

#[test]
fn allow_list_applies() {
    let server = Server::new(ecdsa());
    let other = Subject::new("other", ecdsa());
    let chain = [other.version_1(&server.ca)];
    assert!(!server.grpc_accepts(&chain, &other.key));
    for version in [&TLS12, &TLS13] {
        let required = server.http(ClientCertificate::Required, version, &chain, &other.key);
        let error = required.unwrap_err();
        assert!(error.contains("ApplicationVerificationFailure"), "{error}");
        let optional = server.http(ClientCertificate::Optional, version, &chain, &other.key);
        assert_eq!(optional, Ok(Peer::Stranger));
    }
}

#[test]
fn handshake_signed_with_the_wrong_private_key_is_rejected() {
    let server = Server::new(ecdsa());
    for (key, wrong) in [(rsa(RSA_CLIENT_KEY), rsa(RSA_CA_KEY)), (ecdsa(), ecdsa())] {
        let chain = [Subject::new("client", key).version_1(&server.ca)];
        // A gRPC client cannot load a mismatched key.
        server.assert_http_rejects(&chain, &wrong, "BadSignature");
    }
}

#[test]
fn chain_through_intermediate_cas_is_accepted() {
    let server = Server::new(rsa(RSA_CA_KEY));
    let upper = Subject::ca("upper", ecdsa());
    let mut lower = Subject::ca("lower", ecdsa());
    lower.params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    lower.params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let client = Subject::new("client", rsa(RSA_CLIENT_KEY));
    let chain = [
        client.version_1(&lower),
        lower.version_3(&upper),
        upper.version_3(&server.ca),
    ];
    server.assert_accepts(&chain, &client.key);
    server.assert_rejects(&chain[..2], &client.key, "UnknownIssuer");
}

#[test]
fn chain_through_an_invalid_intermediate_is_rejected() {
    type Edit = fn(&mut CertificateParams);
    let server = Server::new(ecdsa());
    let client = Subject::new("client", ecdsa());
    let cases: [(Edit, &str); 6] = [
        (|ca| ca.is_ca = IsCa::NoCa, "EndEntityUsedAsCa"),
        (|ca| ca.is_ca = IsCa::ExplicitNoCa, "EndEntityUsedAsCa"),
        (|ca| ca.not_after = date_time_ymd(2021, 1, 1), "Expired"),
        (
            |ca| ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)),
            "PathLenConstraintViolated",
        ),
        (
            |ca| ca.key_usages = vec![KeyUsagePurpose::DigitalSignature],
            "UnknownIssuer",
        ),
        (
            |ca| ca.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth],
            "InvalidPurpose",
        ),
    ];
    for (edit, reason) in cases {
        let mut upper = Subject::ca("upper", ecdsa());
        edit(&mut upper.params);
        let lower = Subject::ca("lower", ecdsa());
        let chain = [
            client.version_1(&lower),
            lower.version_3(&upper),
            upper.version_3(&server.ca),
        ];
        server.assert_rejects(&chain, &client.key, reason);
    }
}

#[test]
fn version_1_certificate_is_never_an_intermediate() {
    let server = Server::new(ecdsa());
    let issuer = Subject::new("other", ecdsa());
    let client = Subject::new("client", ecdsa());
    let version_1 = issuer.version_1(&server.ca);
    // The same certificate with a version field added after signing.
    let mut parts = elements(&version_1);
    parts[0] = sequence(&[vec![0xa0, 3, 2, 1, 2], elements(&parts[0]).concat()]);
    for (intermediate, reason) in [
        (version_1, "InvalidCertificate"),
        (sequence(&parts), "EndEntityUsedAsCa"),
    ] {
        for leaf in [client.version_1(&issuer), client.version_3(&issuer)] {
            server.assert_rejects(&[leaf, intermediate.clone()], &client.key, reason);
        }
    }
}

#[test]
fn own_certificate_loads_only_with_its_key() {
    let server = Server::new(ecdsa());
    let client = Subject::new("client", rsa(RSA_CLIENT_KEY));
    let der = client.version_1(&server.ca);
    let pair = Pair {
        cert: pem(std::slice::from_ref(&der)),
        key: RSA_CLIENT_KEY.to_owned(),
        der,
    };
    let dir = Dir::new(&server.server_ca, &pair);
    let env = Arc::new(Environment::new(1));
    let echo = EchoClient::connect(&dir.security(), &env, &server.echo.addr);
    assert_eq!(echo.call(b"hello").unwrap(), b"hello");

    dir.write("key.pem", RSA_CA_KEY);
    let error = Security::new(&dir.config()).err().unwrap().to_string();
    assert!(error.contains("not the key of the certificate"), "{error}");
}
