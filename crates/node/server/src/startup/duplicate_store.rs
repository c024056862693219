//! Detects a data directory that was copied from a store that is still running. The copy would take
//! over that store's address in PD, and vote without knowing the votes and log entries that the
//! running store has persisted.

use std::sync::Arc;
use std::time::Duration;

use grpcio::{CallOption, Environment};
use kvproto::kvrpcpb::GetHealthFeedbackRequest;
use kvproto::metapb::Store;
use kvproto::tikvpb::TikvClient;
use security::{Dial, Recipient, Security};

/// The delay added to startup if the store's previous address drops packets.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns whether this very store responds at its address. Must be called before this
/// node starts listening.
pub(super) async fn is_running_at(
    store: &Store,
    cluster_id: u64,
    security: &Security,
    env: Arc<Environment>,
) -> bool {
    let recipient = Recipient::server(cluster_id, store.get_id());
    let client = TikvClient::new(Dial::new(env, recipient).open(security, store.get_address()));

    let mut request = GetHealthFeedbackRequest::default();
    // Stores of other clusters reject the request.
    request.mut_context().set_cluster_id(cluster_id);
    let option = CallOption::default().timeout(PROBE_TIMEOUT);
    let Ok(response) = client.get_health_feedback_async_opt(&request, option) else {
        return false;
    };
    let store_id = response
        .await
        .map(|it| it.get_health_feedback().get_store_id());
    store_id.is_ok_and(|it| it == store.get_id())
}
