//! Open connections whose client certificate expires or loses its CA, on a virtual clock.

use std::future::pending;
use std::io;
use std::time::Duration;

use futures::FutureExt as _;
use futures::executor::block_on;
use runtime::Stepper;
use rustls::HandshakeKind;
use security::{CertificateWatch, ClientCertificate, HttpAcceptor, HttpVersions};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

use crate::authority::{Authority, Dir, Pair};
use crate::http::{connector, loopback};

/// Unix times in seconds, in 2030 and 2103. The test CA's certificates expire in 2100.
const WHILE_VALID: i64 = 1_900_000_000;
const AFTER_EXPIRY: i64 = 4_200_000_000;

const PAST_NEXT_CHECK: Duration = Duration::from_secs(11);
const PAST_DRAIN_TIMEOUT: Duration = Duration::from_secs(31);

struct Port {
    authority: Authority,
    files: Dir,
    stepper: Stepper,
    acceptor: HttpAcceptor,
}

impl Port {
    fn new() -> Port {
        let authority = Authority::new("old");
        let files = Dir::new(&authority.pem(), &authority.server());
        let stepper = Stepper::new(1);

        let acceptor = files.security().http_acceptor(
            &stepper.runtime(),
            ClientCertificate::Optional,
            HttpVersions::One,
        );

        let port = Port {
            authority,
            files,
            stepper,
            acceptor: acceptor.unwrap(),
        };
        port.set_time(WHILE_VALID);
        port
    }

    fn set_time(&self, unix_seconds: i64) {
        let clock = self.stepper.virtual_clock();
        let now_nanos = i64::try_from(clock.unix_nanos()).unwrap();

        clock.jump_unix(unix_seconds * 1_000_000_000 - now_nanos);
    }

    fn accept(&self, pair: Option<&Pair>) -> CertificateWatch {
        let client = connector(&self.authority.pem(), pair, &[]);
        let (near, far) = duplex(1 << 16);

        let (accepted, connected) = block_on(async {
            futures::join!(self.acceptor.accept(far), client.connect(loopback(), near))
        });
        connected.unwrap();
        accepted.unwrap().certificate
    }

    fn accept_application(&self) -> CertificateWatch {
        self.accept(Some(&self.authority.certify("app", &[])))
    }

    /// Returns the outcome of `connection` if it ends within `time`.
    fn run_for<F>(&self, time: Duration, connection: &mut F) -> Option<F::Output>
    where
        F: Future + Unpin,
    {
        // The first poll starts the timer.
        assert!((&mut *connection).now_or_never().is_none());

        self.stepper.advance(time);
        connection.now_or_never()
    }
}

#[test]
fn connection_closes_when_its_certificate_expires() {
    let port = Port::new();
    let mut connection = Box::pin(port.accept_application().while_valid(pending::<()>()));
    assert!(port.run_for(PAST_NEXT_CHECK, &mut connection).is_none());

    port.set_time(AFTER_EXPIRY);

    let outcome = port.run_for(PAST_NEXT_CHECK, &mut connection).unwrap();
    assert_eq!(outcome.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
}

#[test]
fn connection_survives_a_rotation_until_its_authority_is_removed() {
    let port = Port::new();
    let new_authority = Authority::new("new");
    let mut connection = Box::pin(port.accept_application().while_valid(pending::<()>()));

    let both = port.authority.pem() + new_authority.pem().as_str();
    for trusted in [both.as_str(), "an invalid file changes nothing"] {
        port.files.write("ca.pem", trusted);
        assert!(port.run_for(PAST_NEXT_CHECK, &mut connection).is_none());
    }

    port.files.write("ca.pem", &new_authority.pem());

    let outcome = port.run_for(PAST_NEXT_CHECK, &mut connection).unwrap();
    assert_eq!(outcome.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
}

#[test]
fn connection_without_a_certificate_stays_open() {
    let port = Port::new();
    let mut connection = Box::pin(port.accept(None).while_valid(pending::<()>()));

    port.set_time(AFTER_EXPIRY);

    assert!(port.run_for(PAST_NEXT_CHECK, &mut connection).is_none());
}

#[test]
fn request_in_progress_finishes_after_the_expiry() {
    let port = Port::new();
    let certificate = port.accept_application();
    let mut connection = Box::pin(certificate.drain_when_invalid(|invalid| invalid.map(Ok)));

    port.set_time(AFTER_EXPIRY);

    let outcome = port.run_for(PAST_NEXT_CHECK, &mut connection).unwrap();
    outcome.unwrap();
}

#[test]
fn endless_response_is_cut_off_after_the_drain_timeout() {
    let port = Port::new();
    let certificate = port.accept_application();
    let mut connection = Box::pin(certificate.drain_when_invalid(|_| pending()));

    port.set_time(AFTER_EXPIRY);
    assert!(port.run_for(PAST_NEXT_CHECK, &mut connection).is_none());

    let outcome = port.run_for(PAST_DRAIN_TIMEOUT, &mut connection).unwrap();
    assert_eq!(outcome.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
}

#[test]
fn client_cannot_skip_verification_by_resuming_a_session() {
    let port = Port::new();
    let pair = port.authority.certify("app", &[]);
    let client = connector(&port.authority.pem(), Some(&pair), &[]);

    for _ in 0..2 {
        let (near, far) = duplex(1 << 16);

        let serve = async {
            let mut accepted = port.acceptor.accept(far).await.unwrap();
            accepted.stream.shutdown().await.unwrap();
        };
        let connect = async {
            let mut stream = client.connect(loopback(), near).await.unwrap();

            // Session tickets arrive after the handshake.
            stream.read_to_end(&mut Vec::new()).await.unwrap();
            stream.get_ref().1.handshake_kind()
        };

        let ((), kind) = block_on(async { futures::join!(serve, connect) });
        assert_eq!(kind, Some(HandshakeKind::Full));
    }
}
