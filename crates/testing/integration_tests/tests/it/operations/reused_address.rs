//! A server of another cluster takes over the IP of the PD leader.

use std::sync::{Arc, Mutex};

use kvproto::etcdserverpb::{KvClient, PutRequest, RangeRequest};
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::site::{Site, assert_exit, ctl};
use crate::wire::channel;

const KEY: &[u8] = b"/election";

/// A proxy that stands for a name in DNS: only new connections go to a new target.
struct Name {
    address: String,
    target: Arc<Mutex<String>>,
    connections: Arc<Mutex<JoinSet<()>>>,
    runtime: Runtime,
}

impl Name {
    fn of(target: &str) -> Name {
        let runtime = Runtime::new().unwrap();
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let name = Name {
            address: listener.local_addr().unwrap().to_string(),
            target: Arc::new(Mutex::new(target.to_owned())),
            connections: Arc::default(),
            runtime,
        };

        let target = name.target.clone();
        let connections = name.connections.clone();
        name.runtime.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let target = target.lock().unwrap().clone();
                connections.lock().unwrap().spawn(relay(client, target));
            }
        });
        name
    }

    fn point_to(&self, target: &str) {
        target.clone_into(&mut self.target.lock().unwrap());
    }

    fn close_connections(&self) {
        let mut connections = std::mem::take(&mut *self.connections.lock().unwrap());

        self.runtime.block_on(connections.shutdown());
    }
}

async fn relay(mut client: TcpStream, target: String) {
    if let Ok(mut server) = TcpStream::connect(target).await {
        // Either side may reset the connection.
        let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
    }
}

fn put(pd: &str) -> grpcio::Result<()> {
    let mut request = PutRequest::default();
    request.set_key(KEY.to_vec());

    KvClient::new(channel(pd)).put(&request).map(drop)
}

fn has_key(pd: &str) -> bool {
    let mut request = RangeRequest::default();
    request.set_key(KEY.to_vec());

    let response = KvClient::new(channel(pd)).range(&request).unwrap();
    response.get_count() == 1
}

#[test]
fn follower_forwards_nothing_to_another_cluster_and_finds_its_leader_again() {
    let other = Site::with_first_of(1);
    let other_pd = &other.machines[0].pd;

    // The second member of two is a learner, so the first stays the leader.
    let mut site = Site::new(0, 2);
    let name = Name::of(&site.machines[0].pd);
    site.start_serving(0, &format!("--advertise-pd-addr {}", name.address));
    site.start_serving(1, &format!("--join {}", name.address));
    let leader = &site.machines[0].pd;
    let follower = &site.machines[1].pd;

    name.point_to(other_pd);
    name.close_connections();

    site.until("the other cluster rejects a forwarded call", || {
        let error = put(follower).unwrap_err();
        error.to_string().contains("but the address belongs to")
    });
    assert!(!has_key(other_pd));

    let change = json!({ "leader-schedule-limit": 77 }).to_string();
    let (code, body) = site.http(follower, "POST /pd/api/v1/config", &change);
    assert_eq!(code, 503, "{body}");

    // The connections to the other cluster stay open.
    name.point_to(leader);

    site.until("the follower reaches its leader", || put(follower).is_ok());
    assert!(has_key(leader));
    assert!(!has_key(other_pd));
}

#[test]
fn ctl_does_not_take_another_server_for_a_store() {
    let [pd, store, foreign] = [0, 1, 2];
    let mut site = Site::new(1, 2);
    site.start(pd, "");
    site.start_serving(store, &format!("--pd-endpoints {}", site.machines[pd].pd));
    site.kill(store);

    site.machines[foreign].status = site.machines[store].status.clone();
    site.start_serving(foreign, "");

    for command in ["encryption status", "config show"] {
        assert_exit(ctl(&site.machines[pd].pd, command, ""), 1, "is not store");
    }
}

#[test]
fn status_names_the_other_cluster_and_spares_its_data() {
    let [leader, member, foreign] = [0, 1, 2];
    let mut site = Site::new(0, 3);

    // The other cluster is the older one.
    site.start_serving(foreign, "");
    let foreign_id = site.get("/member/self")["cluster-id"].take();
    site.kill(foreign);

    site.start_serving(leader, "");
    site.start_serving(member, &format!("--join {}", site.machines[leader].pd));
    site.kill(member);

    site.machines[foreign].pd = site.machines[member].pd.clone();
    site.restart(foreign);

    let advice = format!("stop the server of cluster {foreign_id} at that address, and keep its");
    site.until(&advice, || {
        let (_, status) = ctl(&site.machines[leader].pd, "status", "");
        status.contains(&advice)
    });
}
