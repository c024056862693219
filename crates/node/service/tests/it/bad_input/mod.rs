//! Invalid requests: each gets a precise error, unary or batched, and the server stays up.

use kvproto::kvrpcpb::*;
use protobuf::Message;
use test_tools::requests::mutation;

use crate::fixture::Fixture;
use crate::stream::{self, Stream};

mod contexts;
mod contradictions;
mod requests;
mod sizes;

pub(crate) use requests::requests;

const KEY: &[u8] = b"k";
const TOO_LARGE: usize = 9 << 20;

pub(crate) fn stays_up(fixture: &Fixture) {
    for (rpc, bytes) in requests(&fixture.context()) {
        fixture
            .call_bytes(rpc, &bytes)
            .unwrap_or_else(|error| panic!("{rpc}: {error}"));
    }
}

/// Sends bad requests and looks for `expected` in what the response shows.
struct Bad<'a> {
    fixture: &'a Fixture,
    expected: &'a str,
}

impl Bad<'_> {
    fn check(&self, rpc: &str, outcome: grpcio::Result<impl std::fmt::Debug>) {
        self.look(rpc, &format!("{:?}", outcome.unwrap()));
    }

    /// The same request through BatchCommands, if that carries it.
    fn check_batched(&self, rpc: &str, request: &impl Message) {
        if let Some(cmd) = stream::command(rpc, &request.write_to_bytes().unwrap()) {
            let reply = Stream::open(self.fixture).ask(Some(cmd));
            self.look(rpc, &format!("{reply:?}"));
        }
    }

    fn look(&self, rpc: &str, shown: &str) {
        assert!(
            shown.contains(self.expected),
            "{rpc}: no {:?} in {shown}",
            self.expected
        );
    }
}

/// Sends a request that is given, `bad!(check, rpc, request)`, or that is filled in place,
/// `bad!(check, rpc, Request, |req| ...)`.
macro_rules! bad {
    ($bad:expr, $rpc:ident, $request:expr) => {{
        let mut request = $request;
        request.set_context($bad.fixture.context());
        $bad.check(stringify!($rpc), $bad.fixture.client.$rpc(&request));
        $bad.check_batched(stringify!($rpc), &request);
    }};
    ($bad:expr, $rpc:ident, $request:ty, |$req:ident| $fill:expr) => {{
        let mut request = <$request>::default();
        let $req = &mut request;
        $fill;
        bad!($bad, $rpc, request);
    }};
}
use bad;

fn locking(key: &[u8]) -> Mutation {
    mutation(Op::PessimisticLock, key)
}
