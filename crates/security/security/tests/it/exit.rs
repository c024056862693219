//! TLS on gRPC's threads while the main thread exits.

#![expect(unsafe_code, reason = "the standard library has no exit handlers")]

use std::ffi::c_int;
use std::process::Command;
use std::sync::Arc;
use std::{env, thread};

use grpcio::Environment;

use crate::authority::{Authority, Dir};
use crate::echo::{Echo, EchoClient};

const IN_CHILD: &str = "SECURITY_TEST_IN_CHILD";
const LAST_MESSAGE: &str = "sent during the exit";

// SAFETY: This is the signature in the C standard, and every function is a valid handler.
unsafe extern "C" {
    safe fn atexit(handler: extern "C" fn()) -> c_int;
}

/// Prints the response of a new server to `message`.
#[expect(clippy::print_stdout, reason = "the parent process reads it")]
fn echo_over_tls(message: &str) {
    let env = Arc::new(Environment::new(1));
    let authority = Authority::new("test authority");
    let files = Dir::new(&authority.pem(), &authority.server());

    let server = Echo::start(&files.security());
    let client = EchoClient::connect(&files.security(), &env, &server.addr);
    let response = client.call(message.as_bytes()).unwrap();

    println!("{}", String::from_utf8_lossy(&response));
}

#[expect(
    clippy::disallowed_methods,
    reason = "the exiting thread has no thread-local variables left, not even for an executor"
)]
extern "C" fn echo_during_exit() {
    let caller = thread::spawn(|| echo_over_tls(LAST_MESSAGE));

    caller.join().unwrap();
}

#[test]
fn tls_works_until_the_process_has_ended() {
    if env::var_os(IN_CHILD).is_some() {
        // Exit handlers run in reverse order, so this one follows any of OpenSSL's.
        assert_eq!(atexit(echo_during_exit), 0);
        echo_over_tls("sent before the exit");
        return;
    }

    let output = Command::new(env::current_exe().unwrap())
        .args(["exit::tls_works_until_the_process_has_ended", "--nocapture"])
        .env(IN_CHILD, "1")
        .output()
        .unwrap();

    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains(LAST_MESSAGE));
}
