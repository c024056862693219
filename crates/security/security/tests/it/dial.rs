//! Channels that name their recipient, and channels to remembered IPs.

use std::sync::Arc;

use grpcio::{Environment, RpcStatusCode};
use security::{Dial, Recipient, Security};
use test_case::test_case;

use crate::authority::{Authority, Dir};
use crate::echo::{self, Echo, EchoClient};

fn dial(recipient: Recipient) -> Dial {
    Dial::new(Arc::new(Environment::new(1)), recipient)
}

#[test_case(echo::RECIPIENT => RpcStatusCode::OK; "the expected server")]
#[test_case(Recipient::ANY => RpcStatusCode::OK; "any server")]
#[test_case(Recipient::in_cluster(404) => RpcStatusCode::UNAVAILABLE; "another cluster")]
fn code_of_a_call_for(recipient: Recipient) -> RpcStatusCode {
    let security = Security::disabled();
    let server = Echo::start(&security);
    let client = EchoClient::new(dial(recipient).open(&security, &server.addr));

    match client.call(b"hello") {
        Ok(_) => RpcStatusCode::OK,
        Err(grpcio::Error::RpcFailure(status)) => status.code(),
        Err(error) => panic!("{error}"),
    }
}

#[test_case("kv-0.invalid:1" => true; "the name in the certificate")]
#[test_case("kv-1.invalid:1" => false; "another name")]
fn channel_to_a_remembered_ip_verifies_the_name(address: &str) -> bool {
    let authority = Authority::new("test authority");
    let files = Dir::new(
        &authority.pem(),
        &authority.certify("server", &["kv-0.invalid"]),
    );
    let security = files.security();
    let server = Echo::start(&security);

    let sockets = [server.addr.parse().unwrap()];
    let channel = dial(Recipient::ANY).open_resolved(&security, address, &sockets);

    EchoClient::new(channel).call(b"hello").is_ok()
}
