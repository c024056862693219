//! Ends the streams of a client that is no node, when roles begin to be enforced.

use std::pin::pin;

use futures::future::select;
use security::Caller;

/// Runs `serving` until `caller` loses a right. Dropping it then cancels its call.
pub(crate) async fn unless_revoked(caller: Option<Caller>, serving: impl Future<Output = ()>) {
    // A node keeps its rights, so its messages need not pay for a check.
    let Some(caller) = caller.filter(|caller| !caller.rights().is_node()) else {
        return serving.await;
    };

    let revoked = pin!(Caller::revoked(Some(&caller)));
    select(revoked, pin!(serving)).await;
}
