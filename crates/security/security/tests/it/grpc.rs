//! Client authentication on a gRPC server.

use std::sync::Arc;

use futures::executor::block_on;
use grpcio::{ChannelCredentialsBuilder, Environment, RpcStatusCode};
use security::{Config, Security};

use crate::authority::{Authority, Dir, Pair, Validity};
use crate::echo::{Echo, EchoClient, builder, exchange};

struct Stage {
    authority: Authority,
    server: Dir,
    env: Arc<Environment>,
}

impl Stage {
    fn new() -> Stage {
        let authority = Authority::new("test authority");
        let server = Dir::new(&authority.pem(), &authority.server());
        Stage {
            authority,
            server,
            env: Arc::new(Environment::new(1)),
        }
    }

    fn echo(&self, edit: impl FnOnce(&mut Config)) -> Echo {
        let mut config = self.server.config();
        edit(&mut config);
        Echo::start(&Security::new(&config).unwrap())
    }

    fn call_as(&self, pair: &Pair, addr: &str) -> grpcio::Result<Vec<u8>> {
        let client = Dir::new(&self.authority.pem(), pair);
        EchoClient::connect(&client.security(), &self.env, addr).call(b"hello")
    }
}

fn rejection(result: grpcio::Result<Vec<u8>>) -> (RpcStatusCode, String) {
    match result {
        Err(grpcio::Error::RpcFailure(status) | grpcio::Error::RpcFinished(Some(status))) => {
            (status.code(), status.message().to_owned())
        }
        other => panic!("not rejected: {other:?}"),
    }
}

#[test]
fn a_certified_client_is_served() {
    let stage = Stage::new();
    let echo = stage.echo(|_| {});
    let pair = stage.authority.certify("client", &[]);
    assert_eq!(stage.call_as(&pair, &echo.addr).unwrap(), b"hello");
}

#[test]
fn web_page_is_rejected_despite_the_certificate_of_its_browser() {
    let stage = Stage::new();
    let echo = stage.echo(|_| {});

    let pair = stage.authority.certify("client", &[]);
    let files = Dir::new(&stage.authority.pem(), &pair);
    let browser = EchoClient::connect(&files.security(), &stage.env, &echo.addr);

    let result = browser.call_with_header("origin", "https://page.example");
    assert_eq!(rejection(result).0, RpcStatusCode::PERMISSION_DENIED);
}

#[test]
fn without_certificates_everything_is_plain() {
    let plain = Security::new(&Config::default()).unwrap();
    assert!(!plain.is_enabled());
    assert_eq!(plain.scheme(), "http");
    let echo = Echo::start(&plain);
    let env = Arc::new(Environment::new(1));
    let client = EchoClient::connect(&plain, &env, &echo.addr);
    assert_eq!(client.call(b"hello").unwrap(), b"hello");
}

#[test]
fn client_without_a_valid_certificate_is_rejected() {
    let stage = Stage::new();
    let echo = stage.echo(|_| {});
    assert_eq!(stage.server.security().scheme(), "https");

    let plain = EchoClient::connect(&Security::disabled(), &stage.env, &echo.addr);
    assert_eq!(rejection(plain.call(b"")).0, RpcStatusCode::UNAVAILABLE);

    let no_certificate = ChannelCredentialsBuilder::new()
        .root_cert(stage.authority.pem().into_bytes())
        .build();
    let channel = builder(&stage.env)
        .set_credentials(no_certificate)
        .connect(&echo.addr);
    let silent = EchoClient::new(channel).call(b"");
    assert_eq!(rejection(silent).0, RpcStatusCode::UNAVAILABLE);

    // The CA has the same name, so only the signature differs.
    let impostor = Authority::new("test authority").certify("client", &[]);
    let result = stage.call_as(&impostor, &echo.addr);
    assert_eq!(rejection(result).0, RpcStatusCode::UNAVAILABLE);

    let expired = stage
        .authority
        .certify_until("client", &[], Validity::Expired);
    let result = stage.call_as(&expired, &echo.addr);
    assert_eq!(rejection(result).0, RpcStatusCode::UNAVAILABLE);
}

#[test]
fn client_rejects_a_server_of_another_ca() {
    let stage = Stage::new();
    let echo = stage.echo(|_| {});
    let pair = stage.authority.certify("client", &[]);
    let client = Dir::new(&Authority::new("other").pem(), &pair);
    let result = EchoClient::connect(&client.security(), &stage.env, &echo.addr).call(b"");
    assert_eq!(rejection(result).0, RpcStatusCode::UNAVAILABLE);
}

#[test]
fn names_pass_each_list_that_is_set() {
    let stage = Stage::new();
    let common = ["good", "better"].map(str::to_owned);
    let alternative = ["app.example", "10.1.2.3"].map(str::to_owned);
    let one = stage.echo(|config| config.cert_allowed_cn = common.clone().into());
    let other = stage.echo(|config| config.cert_allowed_san = alternative.clone().into());
    let both = stage.echo(|config| {
        config.cert_allowed_cn = common.clone().into();
        config.cert_allowed_san = alternative.clone().into();
    });
    for (name, alternative, passes) in [
        ("good", &[][..], [true, false, false]),
        ("bad", &["x.example", "app.example"], [false, true, false]),
        ("better", &["x.example", "10.1.2.3"], [true, true, true]),
        // A part of a name is none.
        ("go", &["app"], [false, false, false]),
    ] {
        let pair = stage.authority.certify(name, alternative);
        for (echo, passes) in [&one, &other, &both].into_iter().zip(passes) {
            let result = stage.call_as(&pair, &echo.addr);
            assert_eq!(result.is_ok(), passes, "{name} {alternative:?}: {result:?}");
        }
    }
}

#[test]
fn allow_list_rejection_names_the_certificate() {
    let stage = Stage::new();
    let echo = stage.echo(|config| {
        config.cert_allowed_cn = ["good".to_owned()].into();
        config.cert_allowed_san = ["app.example".to_owned()].into();
    });
    // A name counts on its own list only.
    let pair = stage.authority.certify("app.example", &["good"]);
    let (code, message) = rejection(stage.call_as(&pair, &echo.addr));
    assert_eq!(code, RpcStatusCode::UNAUTHENTICATED);
    assert_eq!(
        message,
        "the client certificate's common name \"app.example\" and alternative names [\"good\"] are \
         not on the server's lists"
    );

    let client = Dir::new(&stage.authority.pem(), &pair);
    let client = EchoClient::connect(&client.security(), &stage.env, &echo.addr);
    let mut open = client.open();
    let (code, _) = rejection(block_on(exchange(&mut open, b"")));
    assert_eq!(code, RpcStatusCode::UNAUTHENTICATED);
}
