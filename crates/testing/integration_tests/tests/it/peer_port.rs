//! Stores with a separate port for other stores.

use test_cluster::{PdServer, free_address};

use crate::clients;
use crate::replicas::until_replicated;
use crate::servers::start_store;

/// No process listens on the addresses that are advertised to clients, so the stores can replicate
/// only through their peer ports.
#[tokio::test]
async fn stores_replicate_through_their_peer_ports() {
    let pd = PdServer::start().await.unwrap();
    let endpoint = pd.address().to_string();
    let mut servers = Vec::new();
    for number in 0..3 {
        let mut config = format!("[server]\npeer-addr = '{}'\n", free_address());
        if number > 0 {
            config.push_str(&format!("advertise-addr = '{}'", free_address()));
        }
        servers.push(start_store(&pd, &config).await);
        if number == 0 {
            let client = clients::raw(&servers[0]).await;
            client.put("k".to_owned(), "v".to_owned()).await.unwrap();
        }
    }
    until_replicated(&endpoint).await;
    for server in &mut servers {
        server.stop().await.unwrap();
    }
}
