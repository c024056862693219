//! The `ChangeData` stream of a watch to one store.
//!
//! It has a connection of its own. If the watch is not polled, its messages back up, and they must
//! not share a flow-control window with the client's requests.

use std::sync::Arc;

use futures::channel::mpsc::UnboundedReceiver;
use futures::stream::{self, BoxStream};
use futures::{SinkExt as _, StreamExt as _, TryStreamExt as _};
use grpcio::{CallOption, WriteFlags};
use kvproto::cdcpb::{ChangeDataClient, ChangeDataEvent, ChangeDataRequest};

use super::stores::{Dialer, call_error};
use crate::transport::CallError;
use crate::watch::wire::WatchHeaders;

type Messages = BoxStream<'static, Result<ChangeDataEvent, CallError>>;

pub(super) fn open(
    dialer: &Arc<Dialer>,
    store_id: u64,
    headers: WatchHeaders,
    requests: UnboundedReceiver<ChangeDataRequest>,
) -> Messages {
    let cluster_id = dialer.cluster_id();
    let dial = dialer.start_channel(store_id);

    let opened = async move {
        let client = ChangeDataClient::new(dial.await.map_err(CallError::NotSent)?);

        let not_sent = |error: grpcio::Error| CallError::NotSent(error.to_string());
        let options = CallOption::default().headers(headers.to_metadata().map_err(not_sent)?);
        let (mut sink, messages) = client.event_feed_v2_opt(options).map_err(not_sent)?;

        let mut requests = requests.map(move |mut request| {
            request.mut_header().set_cluster_id(cluster_id);
            Ok((request, WriteFlags::default()))
        });
        client.spawn(async move {
            // After a failure the sink is kept until the watch drops the stream. Dropping it would
            // replace the status that the store has sent.
            if sink.send_all(&mut requests).await.is_err() {
                requests.count().await;
            }
        });

        // The stream keeps the connection open.
        Ok(messages.map_err(move |error| {
            let _connection = &client;
            call_error(&error)
        }))
    };
    stream::once(opened).try_flatten().boxed()
}
