//! The id of a new keyspace, when a store has data under ids that PD does not know.

use std::sync::Arc;

use cluster_control::extension::{Extension as _, StoreProfile};
use cluster_control::{KEYSPACES_WITH_DATA, rpc};
use futures::future::{FutureExt as _, ready};
use grpcio::{ServerBuilder, ServerCredentials};
use serde_json::{Value, json};

use crate::world::World;

const IDS_WITH_DATA: [u32; 2] = [1, 2];
const FIRST_ID_WITHOUT_DATA: u64 = 3;

/// Bootstraps the cluster with a fake store that reports [`IDS_WITH_DATA`].
fn bootstrap_with_fake_store(world: &World) -> grpcio::Server {
    let service = rpc::service(KEYSPACES_WITH_DATA, |_first_id: u32| {
        ready(Ok(IDS_WITH_DATA)).boxed()
    });
    let mut server = ServerBuilder::new(Arc::clone(&world.env))
        .register_service(service)
        .build()
        .unwrap();
    let port = server
        .add_listening_port("127.0.0.1:0", ServerCredentials::insecure())
        .unwrap();
    server.start();

    // PD asks only the stores that have a profile, because TiKV lacks the RPC.
    let mut bootstrap = world.bootstrap_request();
    let store = bootstrap.mut_store();
    store.set_address(format!("127.0.0.1:{port}"));
    StoreProfile::default().attach(store);

    granted!(world, world.pd.bootstrap(&bootstrap));
    server
}

/// Creates a keyspace, and returns its id.
pub(crate) fn create_keyspace(world: &World, definition: &Value) -> u64 {
    let path = "/pd/api/v2/keyspaces";
    let (status, body) = world.http("POST", path, &definition.to_string());
    assert_eq!(status, 200, "{body}");

    let keyspace: Value = serde_json::from_str(&body).unwrap();
    keyspace["id"].as_u64().unwrap()
}

#[test]
fn pd_assigns_an_id_with_data_only_on_request() {
    let world = World::new();
    let _store = bootstrap_with_fake_store(&world);

    let id = create_keyspace(&world, &json!({"name": "new"}));
    assert_eq!(id, FIRST_ID_WITHOUT_DATA);

    let id = create_keyspace(&world, &json!({"name": "recovered", "id": 1}));
    assert_eq!(id, 1);
}
