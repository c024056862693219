//! A BatchCommands stream, which carries all concurrent requests to one store.
//!
//! No request waits for others to join it. A caller that finds the stream idle writes its request
//! itself, which saves a thread hop. Otherwise it queues the request, and a task on the gRPC thread
//! sends all that has queued up as one message. So batches grow with the load.

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures::channel::oneshot;
use futures::future::select;
use futures::{SinkExt as _, StreamExt as _};
use grpcio::{ClientDuplexReceiver, ClientDuplexSender, WriteFlags};
use kvproto::tikvpb::{
    BatchCommandsRequest, BatchCommandsRequest_Request_oneof_cmd as Request, BatchCommandsResponse,
    BatchCommandsResponse_Response_oneof_cmd as Response, TikvClient,
};
use parking_lot::Mutex;

use super::stores::call_error;
use crate::transport::CallError;

/// A message is closed once it has this many requests or bytes.
const MESSAGE_REQUESTS_MAX: usize = 128;
const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// The response is `None` if the store does not know the request's case.
type CallResult = Result<Option<Response>, CallError>;

/// Dropping it ends the stream.
pub(super) struct BatchStream(Arc<Mutex<State>>);

struct State {
    /// `None` once the stream has ended.
    sink: Option<ClientDuplexSender<BatchCommandsRequest>>,
    /// gRPC panics if a sink is polled again after an error. The sink is kept all the same, because
    /// dropping it would replace the status of the stream.
    has_write_failed: bool,
    next_id: u64,
    unsent: VecDeque<Unsent>,
    /// The callers by request id, whether their request is sent or not.
    callers: HashMap<u64, oneshot::Sender<CallResult>>,
    /// Set while the sending task waits for a request.
    idle_sender: Option<Waker>,
}

struct Unsent {
    id: u64,
    request: Request,
    bytes: usize,
}

impl BatchStream {
    pub(super) fn open(client: &TikvClient) -> grpcio::Result<BatchStream> {
        let (sink, responses) = client.batch_commands()?;
        let state = Arc::new(Mutex::new(State {
            sink: Some(sink),
            has_write_failed: false,
            next_id: 1,
            unsent: VecDeque::new(),
            callers: HashMap::new(),
            idle_sender: None,
        }));

        client.spawn(run(state.clone(), responses));
        Ok(BatchStream(state))
    }

    pub(super) fn is_open(&self) -> bool {
        self.0.lock().sink.is_some()
    }

    /// Sends a request of about `bytes`, and waits for its response.
    pub(super) async fn call(&self, request: Request, bytes: usize) -> CallResult {
        let (caller, response) = oneshot::channel();
        let id = self.enqueue(request, bytes, caller)?;

        let registration = Registration { stream: self, id };
        let result = response.await;

        // The receiving task has removed the caller already.
        std::mem::forget(registration);
        result.unwrap_or_else(|_| Err(CallError::NoResponse(ENDED.to_owned())))
    }

    fn enqueue(
        &self,
        request: Request,
        bytes: usize,
        caller: oneshot::Sender<CallResult>,
    ) -> Result<u64, CallError> {
        let mut state = self.0.lock();
        if state.sink.is_none() {
            return Err(CallError::NotSent(ENDED.to_owned()));
        }

        // Only then is it certain that the sending task does not wait for the sink. Polling the
        // sink here would replace that task's waker.
        let is_idle = state.callers.is_empty() && state.unsent.is_empty();

        let id = state.next_id;
        state.next_id += 1;
        state.callers.insert(id, caller);
        state.unsent.push_back(Unsent { id, request, bytes });

        if is_idle {
            // If the stream has failed, the receiving task reports why.
            let _ = state.poll_send(&mut Context::from_waker(Waker::noop()));
        }

        let sender = match state.unsent.is_empty() {
            true => None,
            false => state.idle_sender.take(),
        };
        drop(state);

        if let Some(sender) = sender {
            sender.wake();
        }
        Ok(id)
    }
}

impl Drop for BatchStream {
    fn drop(&mut self) {
        // Dropping the sink cancels the call, which ends the receiving task.
        let sink = self.0.lock().sink.take();
        drop(sink);
    }
}

const ENDED: &str = "the connection has ended";

/// Removes a caller whose future is dropped. Its request is then not sent any more.
struct Registration<'a> {
    stream: &'a BatchStream,
    id: u64,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.stream.0.lock().callers.remove(&self.id);
    }
}

impl State {
    /// Writes messages until no request is left or the sink is busy.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<grpcio::Result<()>> {
        if self.has_write_failed {
            return Poll::Ready(Err(grpcio::Error::RemoteStopped));
        }

        let result = std::task::ready!(self.poll_write(context));
        self.has_write_failed = result.is_err();
        Poll::Ready(result)
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<grpcio::Result<()>> {
        while !self.unsent.is_empty() {
            let Some(sink) = &mut self.sink else {
                return Poll::Ready(Err(grpcio::Error::RemoteStopped));
            };
            std::task::ready!(sink.poll_ready_unpin(context))?;

            let mut message = BatchCommandsRequest::default();
            let mut message_bytes = 0;
            while message.request_ids.len() < MESSAGE_REQUESTS_MAX
                && message_bytes < MESSAGE_BYTES_MAX
                && let Some(Unsent { id, request, bytes }) = self.unsent.pop_front()
            {
                if self.callers.contains_key(&id) {
                    message.request_ids.push(id);
                    message.requests.push_default().cmd = Some(request);
                    message_bytes += bytes;
                }
            }

            if !message.request_ids.is_empty() {
                sink.start_send_unpin((message, WriteFlags::default()))?;
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// Sends and receives until the stream ends, and then fails the remaining callers.
async fn run(state: Arc<Mutex<State>>, responses: ClientDuplexReceiver<BatchCommandsResponse>) {
    // It never completes: after a failed write, the receiver gets the status of the stream.
    let sending = poll_fn(|context| {
        let mut state = state.lock();
        if let Poll::Ready(Ok(())) = state.poll_send(context) {
            state.idle_sender = Some(context.waker().clone());
        }
        Poll::<CallError>::Pending
    });
    let receiving = pin!(receive(&state, responses));
    let (error, _) = select(receiving, sending).await.factor_first();

    let mut state = state.lock();
    let sink = state.sink.take();
    let unsent = std::mem::take(&mut state.unsent);
    let mut callers = std::mem::take(&mut state.callers);
    state.idle_sender = None;
    drop(state);
    drop(sink);

    // A caller may be gone by now.
    for request in unsent {
        if let Some(caller) = callers.remove(&request.id) {
            let _ = caller.send(Err(CallError::NotSent(error.to_string())));
        }
    }
    for caller in callers.into_values() {
        let _ = caller.send(Err(error.clone()));
    }
}

/// Delivers responses. Returns the error for the requests that have none when the stream ends.
async fn receive(
    state: &Mutex<State>,
    mut responses: ClientDuplexReceiver<BatchCommandsResponse>,
) -> CallError {
    let mut has_served = false;

    loop {
        let message = match responses.next().await {
            Some(Ok(message)) => message,
            // A store rejects a stream when it opens. A later status cannot tell which of the
            // requests were executed.
            Some(Err(error)) if !has_served => return call_error(&error),
            Some(Err(error)) => return CallError::NoResponse(error.to_string()),
            None => return CallError::NoResponse(ENDED.to_owned()),
        };
        has_served = true;

        let callers: Vec<_> = {
            let mut state = state.lock();
            let ids = message.request_ids.iter();
            ids.map(|id| state.callers.remove(id)).collect()
        };

        for (caller, response) in callers.into_iter().zip(message.responses) {
            if let Some(caller) = caller {
                // The caller may be gone by now.
                let _ = caller.send(Ok(response.cmd));
            }
        }
    }
}
