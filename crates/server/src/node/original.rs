//! Whether the store that is about to start runs already, on the directory of which this one is a copy. The copy would take its
//! address away, and vote without knowing what the original has promised.

use std::sync::Arc;
use std::time::Duration;

use grpcio::{CallOption, ChannelBuilder, Environment};
use kvproto::kvrpcpb::GetHealthFeedbackRequest;
use kvproto::tikvpb::TikvClient;
use security::Security;

use crate::bootstrap::Identity;

/// So much longer a start takes where the former address swallows what is sent to it.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// Whether this very store answers at `address`. To be asked before it listens itself.
pub(super) async fn answers_at(
    address: &str,
    identity: &Identity,
    security: &Security,
    env: Arc<Environment>,
) -> bool {
    let builder = ChannelBuilder::new(env).use_local_subchannel_pool(true);
    let client = TikvClient::new(security.channel(builder, address));
    let mut request = GetHealthFeedbackRequest::default();
    // Stores of other clusters refuse it.
    request.mut_context().set_cluster_id(identity.cluster_id);
    let option = CallOption::default().timeout(ANSWER_MAX);
    let Ok(answer) = client.get_health_feedback_async_opt(&request, option) else {
        return false;
    };
    let store_id = answer
        .await
        .map(|it| it.get_health_feedback().get_store_id());
    store_id.is_ok_and(|it| it == identity.store_id)
}
