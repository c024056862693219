//! The response sides of the stores' region heartbeat streams, on which PD sends operator steps.

use std::collections::HashMap;
use std::sync::Arc;

use kvproto_messages::pdpb::RegionHeartbeatResponse;
use parking_lot::Mutex;
use tokio::sync::mpsc;

/// The maximum number of steps queued for a store. Excess steps are dropped, and the scheduler
/// resends them.
const WAITING_MAX: usize = 1024;

type Senders = Arc<Mutex<HashMap<u64, mpsc::Sender<RegionHeartbeatResponse>>>>;

/// By store, the stream that it used last.
#[derive(Default)]
pub(super) struct HeartbeatStreams {
    senders: Senders,
}

/// The response side of one heartbeat stream.
pub struct HeartbeatStream {
    senders: Senders,
    sender: mpsc::Sender<RegionHeartbeatResponse>,
    receiver: mpsc::Receiver<RegionHeartbeatResponse>,
}

impl HeartbeatStreams {
    pub(super) fn open(&self) -> HeartbeatStream {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        HeartbeatStream {
            senders: Arc::clone(&self.senders),
            sender,
            receiver,
        }
    }

    pub(super) fn send(&self, store_id: u64, command: RegionHeartbeatResponse) {
        let senders = self.senders.lock();
        if let Some(sender) = senders.get(&store_id) {
            // A full queue means that the store is not reading; the step is resent later.
            let _ = sender.try_send(command);
        }
    }
}

impl HeartbeatStream {
    /// Routes the store's steps to this stream, on which it has sent a heartbeat.
    pub fn bind(&self, store_id: u64) {
        let mut senders = self.senders.lock();
        let known = senders.get(&store_id);
        if !known.is_some_and(|known| known.same_channel(&self.sender)) {
            senders.insert(store_id, self.sender.clone());
        }
    }

    /// Waits for the next step.
    pub async fn next(&mut self) -> Option<RegionHeartbeatResponse> {
        self.receiver.recv().await
    }

    /// Returns a queued step, if any.
    pub fn waiting(&mut self) -> Option<RegionHeartbeatResponse> {
        self.receiver.try_recv().ok()
    }
}

impl Drop for HeartbeatStream {
    fn drop(&mut self) {
        let mut senders = self.senders.lock();
        senders.retain(|_, sender| !sender.same_channel(&self.sender));
    }
}
