//! Streams to the `Snapshot` RPC of another store, and the meaning of their final status. See
//! [`SnapshotPart`] for the protocol.

use futures::SinkExt as _;
use grpcio::{
    ClientCStreamReceiver, ClientCStreamSender, Error, RpcStatus, RpcStatusCode, WriteFlags,
};
use kvproto::raft_serverpb::{Done, RaftMessage, SnapshotChunk};
use kvproto::tikvpb::TikvClient;

use super::super::stream::StreamError;
use super::super::target::Target;
use crate::receiver::SnapshotPart;

/// The reason why a stream did not complete a snapshot.
#[derive(Debug)]
pub(super) enum Failure {
    /// A new connection may succeed.
    Broken(String),
    /// A retry would fail again.
    Final(String),
}

impl From<StreamError> for Failure {
    fn from(error: StreamError) -> Self {
        match error {
            StreamError::Broken(reason) => Failure::Broken(reason),
            StreamError::Removed => {
                Failure::Final("the store was removed from the cluster".to_owned())
            }
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let reason = error.to_string();
        match error {
            Error::RpcFailure(status) if !is_broken(&status) => Failure::Final(reason),
            _ => Failure::Broken(reason),
        }
    }
}

/// Returns whether a status is retryable: a connection failure, a stopping store, or a resume
/// offset that does not match the store's.
fn is_broken(status: &RpcStatus) -> bool {
    let code = status.code();
    code == RpcStatusCode::UNAVAILABLE
        || code == RpcStatusCode::CANCELLED
        || code == RpcStatusCode::OUT_OF_RANGE
}

/// How much of a snapshot the other store has received.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Received {
    All,
    Bytes(u64),
}

/// Opens a stream for `part`, or for the complete snapshot.
pub(super) fn open(
    target: &Target,
    client: &TikvClient,
    part: Option<SnapshotPart>,
) -> grpcio::Result<(
    ClientCStreamSender<SnapshotChunk>,
    ClientCStreamReceiver<Done>,
)> {
    let value = part.map(SnapshotPart::to_header);
    let header = value.as_deref().map(|value| (SnapshotPart::HEADER, value));
    client.snapshot_opt(target.call_option(header)?)
}

/// Connects and queries how much of the snapshot for `message` the other store has received.
pub(super) async fn query_received(
    target: &Target,
    message: &RaftMessage,
) -> Result<(TikvClient, Received), Failure> {
    let client = TikvClient::new(target.connect().await?.channel);
    let (mut sender, end) = open(target, &client, Some(SnapshotPart::Ask))?;
    let mut chunk = SnapshotChunk::default();
    chunk.set_message(message.clone());
    // If this fails, the status of the call reports the error.
    if sender.send((chunk, WriteFlags::default())).await.is_ok() {
        let _ = sender.close().await;
    }
    Ok((client, parse_received(end.await)?))
}

fn parse_received(result: grpcio::Result<Done>) -> Result<Received, Failure> {
    match result {
        // The snapshot had arrived completely; only the response was lost.
        Ok(_) => Ok(Received::All),
        Err(Error::RpcFailure(status))
            if let Some(bytes) = SnapshotPart::resume_offset(&status) =>
        {
            Ok(Received::Bytes(bytes))
        }
        Err(error) => match Failure::from(error) {
            // The store does not support the query and treats it as a snapshot without files.
            Failure::Final(_) => Ok(Received::Bytes(0)),
            broken @ Failure::Broken(_) => Err(broken),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_without_resume_support_counts_as_zero_bytes() {
        let parse_received =
            |code| parse_received(Err(Error::RpcFailure(RpcStatus::new(code)))).ok();
        assert_eq!(
            parse_received(RpcStatusCode::UNKNOWN),
            Some(Received::Bytes(0))
        );
        assert_eq!(parse_received(RpcStatusCode::UNAVAILABLE), None);
    }
}
