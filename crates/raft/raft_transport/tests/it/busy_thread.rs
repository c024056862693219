//! Liveness heartbeats beside a gRPC thread whose completion queue is never empty.

use std::env;
use std::process::Command;
use std::sync::Arc;

use futures::channel::oneshot;
use futures::executor::block_on;
use futures::future::{AbortHandle, FutureExt as _, abortable, ready};
use futures::stream::{self, StreamExt as _};
use grpcio::{ChannelBuilder, Client, ConnectivityState};
use liveness::{Liveness, SUPPORT_DURATION_MAX, Settings};

use crate::fixture::{Fixture, STORE};
use crate::loopback::client_without_reports;

const TEST_NAME: &str = "busy_thread::heartbeats_get_responses_while_the_grpc_thread_is_busy";
const IS_ALONE: &str = "RAFT_TRANSPORT_TEST_IS_ALONE";

const HEARTBEATS_MAX: usize = 200;
const RESPONSES: usize = 5;

/// Queues one event after another for the fixture's gRPC thread, until that is aborted.
fn keep_busy(fixture: &Fixture) -> AbortHandle {
    let channel = ChannelBuilder::new(fixture.env.clone()).connect("unix:/dev/null");
    let client = Client::new(channel.clone());
    let (start, started) = oneshot::channel();

    let (events, abort) = abortable(async move {
        // The first poll is on the calling thread.
        started.await.unwrap();

        loop {
            // The channel is idle, so its state differs from this one already.
            let state = ConnectivityState::GRPC_CHANNEL_READY;
            let changed = channel.wait_for_state_change(state, SUPPORT_DURATION_MAX);
            changed.await;
        }
    });

    client.spawn(events.map(drop));
    start.send(()).unwrap();
    abort
}

#[test]
fn heartbeats_get_responses_while_the_grpc_thread_is_busy() {
    // The idle gRPC thread of any other test would poll the sockets.
    if env::var_os(IS_ALONE).is_none() {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--exact", TEST_NAME]).env(IS_ALONE, "1");

        let output = command.output().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(stdout.contains("ok. 1 passed"), "{output:?}");
        return;
    }

    let settings = Settings::default();
    let sender = Liveness::new(STORE + 1, 6, settings.clone());
    let receiver = Liveness::new(STORE, 5, settings.clone());

    let fixture = Fixture::with_liveness(Arc::new(receiver));
    let (client, _trigger) = client_without_reports(&fixture);
    let transport = client.liveness_transport();
    let busy = keep_busy(&fixture);

    let ticks = stream::iter(0..HEARTBEATS_MAX);
    let heartbeats = ticks
        .then(|_| fixture.runtime.timer.sleep(settings.beat_interval))
        .map(|()| transport.ask(STORE, sender.next_heartbeat(STORE)));
    let responses = heartbeats
        .buffer_unordered(HEARTBEATS_MAX)
        .filter(|result| ready(result.is_ok()));

    let response_count = block_on(responses.take(RESPONSES).count());
    busy.abort();

    assert_eq!(response_count, RESPONSES);
}
