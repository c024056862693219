//! TLS for gRPC: server credentials that follow certificate rotation, allow lists, and channels.
//!
//! gRPC checks for new server credentials before each handshake; an established connection keeps
//! its credentials. A channel has fixed credentials, so it must be recreated to use new files, as
//! happens on a reconnect.

use std::error::Error as StdError;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use grpcio::{
    CertificateRequestType, Channel, ChannelBuilder, ChannelCredentialsBuilder, CheckResult,
    RpcContext, RpcStatus, RpcStatusCode, ServerBuilder, ServerChecker, ServerCredentials,
    ServerCredentialsBuilder, ServerCredentialsFetcher,
};

use crate::gate::Gate;
use crate::handle::Shared;
use crate::{AllowList, PeerNames, Security};

const COMMON_NAME: &str = "x509_common_name";
const ALTERNATIVE_NAME: &str = "x509_subject_alternative_name";
const CLIENT_MUST_SHOW: CertificateRequestType =
    CertificateRequestType::RequestAndRequireClientCertificateAndVerify;

impl Security {
    /// Returns the credentials for a gRPC server port.
    pub fn server_credentials(&self) -> ServerCredentials {
        match &self.shared {
            None => ServerCredentials::insecure(),
            Some(shared) => {
                let fetcher = Fetcher {
                    shared: Arc::clone(shared),
                    given: AtomicU64::new(0),
                };
                ServerCredentials::with_fetcher(Box::new(fetcher), CLIENT_MUST_SHOW)
            }
        }
    }

    /// Makes `server` reject calls from clients that the allow lists do not permit. Once the
    /// cluster enforces roles, it also rejects those that the caller has no role for.
    #[must_use]
    pub fn guard(&self, server: ServerBuilder) -> ServerBuilder {
        let server = match self.restriction() {
            None => server,
            Some(_) => server.add_checker(Guard(self.clone())),
        };
        Gate::of(self).guard(server)
    }

    /// Checks the caller against the allow lists. The error is the status to respond with.
    pub fn check_peer(&self, context: &RpcContext<'_>) -> Result<(), RpcStatus> {
        let Some(allow) = self.restriction() else {
            return Ok(());
        };
        let reject = |reason: String| {
            // TiKV returns this code in both cases.
            RpcStatus::with_message(RpcStatusCode::UNAUTHENTICATED, reason)
        };
        let Some(names) = names_of(context) else {
            return Err(reject("the client has shown no certificate".to_owned()));
        };
        if allow.permits(&names) {
            return Ok(());
        }
        Err(reject(format!(
            "the client certificate's common name {:?} and alternative names {:?} are not on the \
             server's lists",
            names.common_name.unwrap_or_default(),
            names.alternative_names
        )))
    }

    /// Connects a channel to `addr` (`host:port`) with the current certificates.
    pub fn channel(&self, builder: ChannelBuilder, addr: &str) -> Channel {
        // `https_proxy` and its relatives are set for external services such as S3. gRPC would
        // send the traffic within the cluster there too.
        let builder = builder.enable_http_proxy(false);

        let Some(shared) = &self.shared else {
            return builder.connect(addr);
        };
        let files = &shared.current().files;
        let credentials = ChannelCredentialsBuilder::new()
            .root_cert(files.ca.clone())
            .cert(files.cert.clone(), files.key.clone())
            .build();
        builder.set_credentials(credentials).connect(addr)
    }

    fn restriction(&self) -> Option<&AllowList> {
        let shared = self.shared.as_ref()?;
        (!shared.allow.is_empty()).then_some(&shared.allow)
    }
}

pub(crate) fn names_of(context: &RpcContext<'_>) -> Option<PeerNames> {
    let authenticated = context.auth_context()?;
    if !authenticated.peer_is_authenticated() {
        return None;
    }
    let mut names = PeerNames::default();
    for property in &authenticated {
        let Ok(value) = property.value_str() else {
            continue;
        };
        match property.name() {
            COMMON_NAME => names.common_name = Some(value.to_owned()),
            ALTERNATIVE_NAME => names.alternative_names.push(value.to_owned()),
            _ => {}
        }
    }
    Some(names)
}

/// Supplies a server port with the latest certificates.
struct Fetcher {
    shared: Arc<Shared>,
    /// The version of the port's credentials. gRPC calls the fetcher under its own lock.
    given: AtomicU64,
}

impl ServerCredentialsFetcher for Fetcher {
    fn fetch(&self) -> Result<Option<ServerCredentialsBuilder>, Box<dyn StdError>> {
        let material = self.shared.current();
        let session_resets = self.shared.grpc_session_resets.load(Ordering::Relaxed);

        // Both only grow, so the sum changes whenever either does.
        let version = material.generation + session_resets;
        if self.given.swap(version, Ordering::Relaxed) == version {
            return Ok(None);
        }

        let files = &material.files;
        Ok(Some(
            ServerCredentialsBuilder::new()
                .root_cert(files.ca.clone(), CLIENT_MUST_SHOW)
                .add_cert(files.cert.clone(), files.key.clone()),
        ))
    }
}

/// Checks the allow lists before every handler of a server.
struct Guard(Security);

impl ServerChecker for Guard {
    fn check(&mut self, context: &RpcContext<'_>) -> CheckResult {
        match self.0.check_peer(context) {
            Ok(()) => CheckResult::Continue,
            Err(status) => CheckResult::Abort(status),
        }
    }

    fn box_clone(&self) -> Box<dyn ServerChecker> {
        Box::new(Guard(self.0.clone()))
    }
}
