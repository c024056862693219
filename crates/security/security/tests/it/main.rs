//! Certificates from a test authority, and real handshakes over real sockets.

#![expect(
    clippy::unwrap_used,
    reason = "tests may unwrap, also in what they share"
)]

mod authority;
mod certificate_watch;
mod dial;
mod echo;
mod exit;
mod files;
mod grpc;
mod grpc_watch;
mod http;
mod rotation;
mod version_1;
