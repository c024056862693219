//! The `Register` RPC, with which a member joins or announces its URLs. The request carries the
//! member's record to the leader. The response lists all members and is sent once the member is a
//! voter.

use std::time::Duration;

use cluster_control::encryption::Protection;
use cluster_control::extension::Extension as _;
use futures::future::BoxFuture;
use futures::{SinkExt as _, StreamExt as _, TryStreamExt as _};
use grpcio::{
    Client, DuplexSink, RequestStream, RpcStatus, RpcStatusCode, Service, ServiceBuilder,
    WriteFlags,
};
use kvproto::pdpb::{GetMembersResponse, Member};
use security::{Caller, Recipient};

use crate::channels::{Channels, any_method, bytes_of, is_interrupted, request_of};
use crate::removed::Rejection;

/// The path of the RPC.
pub(crate) const REGISTER: &str = "/pd_group.Members/Register";
/// Timeout of the RPC, which includes sending all metadata to the new member.
const JOIN_MAX: Duration = Duration::from_secs(60);

/// The reason for a failed registration.
#[derive(Debug)]
pub(crate) enum RegisterError {
    /// A retry may succeed.
    Retryable(String),
    /// The registration cannot succeed until an operator intervenes.
    Permanent(Rejection),
}

impl From<grpcio::Error> for RegisterError {
    fn from(error: grpcio::Error) -> Self {
        match error {
            grpcio::Error::RpcFailure(status)
                if status.code() == RpcStatusCode::FAILED_PRECONDITION =>
            {
                RegisterError::Permanent(Rejection::from_wire(status.message()))
            }
            error => RegisterError::Retryable(error.to_string()),
        }
    }
}

/// Returns the status that the caller maps to [`RegisterError::Permanent`].
pub(crate) fn permanent(reason: String) -> RpcStatus {
    RpcStatus::with_message(RpcStatusCode::FAILED_PRECONDITION, reason)
}

/// Checks that a registration is for this cluster. The error is retryable because addresses are
/// reused: the sender may be looking for members that used to be here and may find them elsewhere.
pub(crate) fn check_cluster(request: &GetMembersResponse, ours: u64) -> Result<(), RpcStatus> {
    let theirs = request.get_header().get_cluster_id();
    match theirs == ours {
        true => Ok(()),
        false => Err(RpcStatus::with_message(
            RpcStatusCode::UNAVAILABLE,
            format!("it belongs to cluster {theirs}, and this is cluster {ours}"),
        )),
    }
}

/// Registers a member with the cluster through the PD member at `url`.
pub(crate) async fn register(
    channels: &Channels,
    url: &str,
    cluster_id: u64,
    me: &Member,
    protection: Option<Protection>,
) -> Result<GetMembersResponse, RegisterError> {
    let mut request = GetMembersResponse::default();
    request.mut_header().set_cluster_id(cluster_id);
    request.mut_members().push(me.clone());
    if let Some(protection) = protection {
        protection.attach(&mut request);
    }

    let request =
        bytes_of(&request).map_err(|status| RegisterError::Retryable(status.to_string()))?;
    let response = call(channels, url, None, request).await?;
    request_of(&response).map_err(|status| RegisterError::Retryable(status.to_string()))
}

/// Sends a serialized registration to the PD member at `url`.
pub(crate) async fn call(
    channels: &Channels,
    url: &str,
    forwarded_for: Option<&Caller>,
    request: Vec<u8>,
) -> grpcio::Result<Vec<u8>> {
    // The request names the cluster, and any member of it will do.
    let client = Client::new(channels.to(Recipient::ANY, url)?);
    let option = Caller::forwarding(forwarded_for)?.timeout(JOIN_MAX);
    let (mut requests, mut responses) = client.duplex_streaming(&any_method(REGISTER), option)?;
    // If this fails, the response stream reports the error.
    if requests
        .send((request, WriteFlags::default()))
        .await
        .is_ok()
    {
        let _ = requests.close().await;
    }

    let response = responses.try_next().await;
    if response.as_ref().is_err_and(is_interrupted) {
        // A channel reconnects with its original certificate, which may have expired.
        channels.forget(url);
    }
    Ok(response?.unwrap_or_default())
}

/// Reads the request of a unary call.
pub(crate) async fn one_request(requests: &mut RequestStream<Vec<u8>>) -> Vec<u8> {
    let request = requests.next().await.and_then(Result::ok);
    request.unwrap_or_default()
}

/// Finishes a call with `result`.
pub(crate) async fn finish(
    result: Result<(), RpcStatus>,
    mut requests: RequestStream<Vec<u8>>,
    mut sink: DuplexSink<Vec<u8>>,
) {
    // The client may have disconnected.
    let _ = match result {
        Ok(()) => sink.close().await,
        Err(status) => sink.fail(status).await,
    };
    // Dropping the stream before its end would cancel the call, and the client could see the
    // cancellation instead of the status.
    while let Some(Ok(_)) = requests.next().await {}
}

/// Returns a service that responds to each registration with the result of `handle`.
pub(crate) fn service(
    handle: impl Fn(GetMembersResponse) -> BoxFuture<'static, Result<GetMembersResponse, RpcStatus>>
    + Clone
    + Send
    + Sync
    + 'static,
) -> Service {
    let service = ServiceBuilder::new().add_duplex_streaming_handler(
        &any_method(REGISTER),
        move |ctx, mut requests, mut sink| {
            let handle = handle.clone();
            ctx.spawn(async move {
                let result = async {
                    let request = one_request(&mut requests).await;
                    let response = bytes_of(&handle(request_of(&request)?).await?)?;
                    let sent = sink.send((response, WriteFlags::default())).await;
                    sent.map_err(|_| RpcStatus::new(RpcStatusCode::CANCELLED))
                };
                let result = result.await;
                finish(result, requests, sink).await;
            });
        },
    );
    service.build()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_of_another_cluster_gets_a_retryable_error() {
        let mut request = GetMembersResponse::default();
        request.mut_header().set_cluster_id(7);
        assert!(check_cluster(&request, 7).is_ok());
        let status = check_cluster(&request, 8).unwrap_err();
        let error = RegisterError::from(grpcio::Error::RpcFailure(status));
        let RegisterError::Retryable(reason) = error else {
            panic!("{error:?}");
        };
        let why = "it belongs to cluster 7, and this is cluster 8";
        assert!(reason.contains(why), "{reason}");
    }
}
