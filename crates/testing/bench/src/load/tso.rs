//! TSO load: streams that request timestamps in batches, as a busy client does.

use std::collections::VecDeque;

use anyhow::ensure;
use kvproto::pdpb;

use super::stream::{Conversation, converse};
use crate::sample::Sample;
use crate::target::Pd;
use crate::window::{Timing, measure};

struct Timestamps {
    cluster_id: u64,
    batch: u32,
    /// The server responds in request order.
    pending_slots: VecDeque<usize>,
}

impl Conversation for Timestamps {
    /// One message requests one batch, so slots are sent one at a time.
    type Request = pdpb::TsoRequest;
    type Response = pdpb::TsoResponse;

    fn ask(&mut self, slots: &[usize]) -> pdpb::TsoRequest {
        self.pending_slots.extend(slots);
        let mut request = pdpb::TsoRequest::default();
        request.mut_header().set_cluster_id(self.cluster_id);
        request.set_count(self.batch);
        request
    }

    fn read(
        &mut self,
        response: pdpb::TsoResponse,
        responded: &mut Vec<(usize, anyhow::Result<u64>)>,
    ) -> anyhow::Result<()> {
        let error = response.get_header().get_error();
        ensure!(
            error.get_message().is_empty() && response.get_count() == self.batch,
            "Tso: {response:?}"
        );
        responded.extend(
            self.pending_slots
                .pop_front()
                .map(|slot| (slot, Ok(u64::from(self.batch)))),
        );
        Ok(())
    }
}

/// Keeps a request for `batch` timestamps in flight on each of `streams` streams.
pub(crate) fn timestamps(
    pd: &Pd,
    streams: usize,
    batch: u32,
    timing: Timing,
    server: u32,
) -> anyhow::Result<Sample> {
    measure(timing, Some(server), |workers| {
        for number in 0..streams {
            let client = pdpb::PdClient::new(pd.connections.channel(number));
            let (sink, responses) = client.tso()?;
            let talk = Timestamps {
                cluster_id: pd.cluster_id,
                batch,
                pending_slots: VecDeque::new(),
            };
            let worker = workers.worker();
            pd.connections.spawn(number, async move {
                converse(talk, 1, worker, sink, responses).await;
            });
        }
        Ok(())
    })
}
