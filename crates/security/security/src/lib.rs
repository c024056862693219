//! Crate root: the modules and the public API.
#![doc = include_str!("../README.md")]

mod client_provider;
mod clients;
mod config;
mod dial;
mod error;
mod files;
mod gate;
mod grpc;
mod handle;
mod http;
mod http_client;
mod link;
mod material;
mod names;
mod near_miss;
mod resolver;
mod version_1;

pub use client_provider::client_crypto_provider;
pub use config::Config;
pub use error::{Error, Result};
pub use handle::Security;
pub use http::{Accepted, ClientCertificate, HttpAcceptor, HttpVersions, Peer};
pub use names::{AllowList, PeerNames};
pub use online_config::ConfigProblem;
pub use resolver::use_system_resolver;

/// What only the workspace uses. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::dial::{
        Dial, RECIPIENT_HEADER, Recipient, WrongRecipient, becomes_ready, fallback_addresses,
        remember_host,
    };
    pub use crate::gate::{
        CALLER_HEADER, Caller, Gate, GateSettings, Identity, REJECTION_WORDS, Rejection, Tunnel,
    };
    pub use crate::http::identity_of;
    pub use crate::link::{IncomingLink, LINK_PREFACE, LinkStream, begins_link, connect_link};
    pub use crate::near_miss::near_miss;
}
