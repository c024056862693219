//! A server that is stopped transfers its leaders first, so that clients do not wait for an
//! election.

use std::time::Duration;

use test_cluster::{PdServer, TikvServer};
use tokio::time::timeout;

use crate::clients;
use crate::replicas::{FIRST_REGIONS, until, voters};

/// Shorter than any election with the default settings.
const SOON: Duration = Duration::from_secs(8);

#[tokio::test]
async fn a_server_that_is_stopped_leaves_no_region_without_a_leader() {
    let mut pd = PdServer::start().await.unwrap();
    let endpoint = pd.address().to_string();
    let mut servers = Vec::new();
    for _ in 0..3 {
        let server = TikvServer::builder().pd_endpoints(endpoint.clone());
        servers.push(server.start().await.unwrap());
    }
    let three = ("three replicas", FIRST_REGIONS);
    until(&endpoint, three, |region, _| voters(region) == 3).await;
    let client = clients::raw(&servers[0]).await;
    client.put("k".to_owned(), "v".to_owned()).await.unwrap();

    for gone in 0..2 {
        let mut server = servers.remove(0);
        let address = server.client_address().to_string();
        server.stop().await.unwrap();
        let others_lead = until(&endpoint, ("other leaders", FIRST_REGIONS), |_, leader| {
            leader != address
        });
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
