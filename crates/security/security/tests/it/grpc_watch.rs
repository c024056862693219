//! Open gRPC connections whose client certificate expires or loses its CA. The sockets are real,
//! and the watch runs on a virtual clock.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::executor::block_on;
use futures::future::BoxFuture;
use grpcio::{Environment, RpcStatusCode};
use runtime::Stepper;
use security::GrpcWatch;

use crate::authority::{Authority, Dir};
use crate::echo::{Echo, EchoClient, exchange};

/// Unix times in seconds, in 1970, 2030 and 2103. The test CA's certificates expire in 2100.
const BEFORE_ISSUE: i64 = 86_400;
const WHILE_VALID: i64 = 1_900_000_000;
const AFTER_EXPIRY: i64 = 4_200_000_000;

const PAST_NEXT_CHECK: Duration = Duration::from_secs(11);

/// A server in the middle of a change of the CA: it trusts both, and has a new certificate.
struct Port {
    old_authority: Authority,
    new_authority: Authority,
    files: Dir,
    watching: BoxFuture<'static, ()>,
    stepper: Stepper,
    echo: Echo,
    env: Arc<Environment>,
}

impl Port {
    fn new() -> Port {
        let old_authority = Authority::new("old");
        let new_authority = Authority::new("new");
        let both = old_authority.pem() + new_authority.pem().as_str();
        let files = Dir::new(&both, &new_authority.server());

        let security = files.security();
        let stepper = Stepper::new(1);
        let watch = GrpcWatch::new(&security, &stepper.runtime()).unwrap();

        let echo = Echo::start_with(&security, |builder| watch.guard(builder));
        let (_host, port_number) = echo.addr.rsplit_once(':').unwrap();
        let watching = watch.run(port_number.parse().unwrap()).boxed();

        let port = Port {
            old_authority,
            new_authority,
            files,
            watching,
            stepper,
            echo,
            env: Arc::new(Environment::new(1)),
        };
        port.set_time(WHILE_VALID);
        port
    }

    fn set_time(&self, unix_seconds: i64) {
        let clock = self.stepper.virtual_clock();
        let now_nanos = i64::try_from(clock.unix_nanos()).unwrap();

        clock.jump_unix(unix_seconds * 1_000_000_000 - now_nanos);
    }

    /// Returns a client with a certificate of `authority`.
    fn client_of(&self, authority: &Authority) -> EchoClient {
        let files = Dir::new(&self.new_authority.pem(), &authority.certify("app", &[]));

        EchoClient::connect(&files.security(), &self.env, &self.echo.addr)
    }

    fn run_next_check(&mut self) {
        // The first poll starts the timer.
        assert!((&mut self.watching).now_or_never().is_none());

        self.stepper.advance(PAST_NEXT_CHECK);
        assert!((&mut self.watching).now_or_never().is_none());
    }
}

#[test]
fn stream_ends_when_its_certificate_expires() {
    let mut port = Port::new();
    let client = port.client_of(&port.new_authority);
    let mut stream = client.open();
    block_on(exchange(&mut stream, b"first")).unwrap();

    // A check must not lose track of a connection that starts no further call.
    port.run_next_check();
    block_on(exchange(&mut stream, b"valid")).unwrap();

    port.set_time(AFTER_EXPIRY);
    port.run_next_check();

    block_on(exchange(&mut stream, b"expired")).unwrap_err();
}

#[test]
fn stream_stays_when_the_clock_jumps_back() {
    let mut port = Port::new();
    let client = port.client_of(&port.new_authority);
    let mut stream = client.open();
    block_on(exchange(&mut stream, b"first")).unwrap();

    port.set_time(BEFORE_ISSUE);
    port.run_next_check();

    block_on(exchange(&mut stream, b"second")).unwrap();
}

#[test]
fn removal_of_an_authority_ends_only_the_streams_of_its_clients() {
    let mut port = Port::new();
    let old_client = port.client_of(&port.old_authority);
    let new_client = port.client_of(&port.new_authority);

    let mut old_stream = old_client.open();
    let mut new_stream = new_client.open();
    block_on(exchange(&mut old_stream, b"trusted")).unwrap();
    block_on(exchange(&mut new_stream, b"trusted")).unwrap();

    port.files.write("ca.pem", &port.new_authority.pem());
    port.run_next_check();

    block_on(exchange(&mut old_stream, b"removed")).unwrap_err();
    old_client.call(b"removed").unwrap_err();
    block_on(exchange(&mut new_stream, b"trusted")).unwrap();
}

#[test]
fn first_call_after_the_expiry_is_rejected_without_waiting_for_a_check() {
    let port = Port::new();

    // The handshake goes by the real time, so it succeeds as that of an idle connection did.
    port.set_time(AFTER_EXPIRY);
    let result = port.client_of(&port.new_authority).call(b"expired");

    let Err(grpcio::Error::RpcFailure(status)) = result else {
        panic!("not rejected: {result:?}");
    };
    assert_eq!(status.code(), RpcStatusCode::UNAVAILABLE);
    assert!(status.message().contains("has expired"), "{status:?}");
}
