//! A server that is stopped transfers its leaders first, so that clients do not wait for an
//! election.

use std::time::Duration;

use test_cluster::PdServer;
use tokio::time::timeout;

use crate::clients;
use crate::replicas::{until_others_lead, until_replicated};
use crate::servers::start_stores;

/// Shorter than any election with the default settings.
const SOON: Duration = Duration::from_secs(8);

#[tokio::test]
async fn a_server_that_is_stopped_leaves_no_region_without_a_leader() {
    let mut pd = PdServer::start().await.unwrap();
    let endpoint = pd.address().to_string();
    let mut servers = start_stores(&pd, 3, "").await;
    until_replicated(&endpoint).await;
    let client = clients::raw(&servers[0]).await;
    client.put("k".to_owned(), "v".to_owned()).await.unwrap();

    for gone in 0..2 {
        let mut server = servers.remove(0);
        server.stop().await.unwrap();
        let others_lead = until_others_lead(&server, &endpoint);
        timeout(SOON, others_lead).await.expect("no new leaders");
        let client = clients::raw(&servers[0]).await;
        let value = timeout(SOON, client.get("k".to_owned())).await;
        let value = value.expect("the read timed out").unwrap();
        assert_eq!(value.as_deref(), Some(&b"v"[..]), "without {gone}");
        server.restart().await.unwrap();
        servers.push(server);
    }
    for server in &mut servers {
        server.stop().await.unwrap();
    }
    pd.stop().await.unwrap();
}
