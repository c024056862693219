//! Crate root: the modules and the public API.
#![doc = include_str!("../README.md")]

mod certificate_watch;
mod client_provider;
mod clients;
mod config;
mod dial;
mod error;
mod files;
mod gate;
mod grpc;
mod grpc_watch;
mod handle;
mod http;
mod http_client;
mod link;
mod loopback;
mod material;
mod names;
mod resolver;
mod version_1;

pub use certificate_watch::CertificateWatch;
pub use client_provider::client_crypto_provider;
pub use config::Config;
pub use dial::{
    Dial, RECIPIENT_HEADER, Recipient, WrongRecipient, becomes_ready, fallback_addresses,
    remember_host,
};
pub use error::{Error, Result};
pub use gate::{
    CALLER_HEADER, Caller, Gate, GateSettings, Identity, REJECTION_WORDS, Rejection, Tunnel,
    UnconfirmedPolicy,
};
pub use grpc_watch::GrpcWatch;
pub use handle::Security;
pub use http::{Accepted, ClientCertificate, HttpAcceptor, HttpVersions, Peer, identity_of};
pub use link::{IncomingLink, LINK_PREFACE, LinkStream, begins_link, connect_link};
pub use loopback::{PLAIN_TEXT_DANGER, is_loopback};
pub use names::{AllowList, PeerNames};
pub use resolver::use_system_resolver;
