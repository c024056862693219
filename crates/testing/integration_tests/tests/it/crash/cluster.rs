//! Three servers with three replicas of every region, one of which is killed repeatedly under load.
//!
//! The clients, the history and the checker are those of the single-server test. Here clients need
//! not wait for the killed server: the others continue, and it catches up when it returns.

use std::future::pending;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use test_cluster::{PdServer, TikvServer};
use test_tools::tier::time_limit;
use tokio::time::{Instant, timeout};

use super::{Model, Shared, check, environment, load, open_accounts, runtime, seed};
use crate::clients;
use crate::replicas::{FIRST_REGIONS, until, voters};

/// Default number of kills. `CRASH_KILLS=150` takes about 10 minutes.
const KILLS: u32 = 5;
/// Elections within 1 to 2 s instead of 10 times as long.
const CONFIG: &str = "[raftstore]\nraft-base-tick-interval = \"100ms\"\npd-heartbeat-tick-interval = \"1s\"\n\
    pd-store-heartbeat-tick-interval = \"1s\"";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until every region responds. PD's view may predate the last election, and the client gives
/// up before an election is over.
async fn until_served(server: &TikvServer) {
    let client = clients::transactional(server).await;
    let deadline = Instant::now() + time_limit(TIMEOUT);
    let now = client.current_timestamp().await.unwrap();
    while let Err(error) = client.scan_locks(&now, .., 1).await {
        assert!(Instant::now() < deadline, "no leader: {error}");
    }
}

/// Lets the clients work for a while.
async fn wait(length: Duration) {
    let _ = timeout(length, pending::<()>()).await;
}

#[test]
fn nothing_is_lost_while_one_of_three_servers_dies() {
    let kills = environment("CRASH_KILLS").map_or(KILLS, |kills| kills.try_into().unwrap());
    let mut rng = StdRng::seed_from_u64(seed());
    let runtime = runtime();
    let mut pd = runtime.block_on(PdServer::start()).unwrap();
    let endpoint = pd.address().to_string();
    let start = || async {
        let server = TikvServer::builder().pd_endpoints(endpoint.clone());
        server.config(CONFIG).start().await.unwrap()
    };
    let mut servers: Vec<_> = (0..3).map(|_| runtime.block_on(start())).collect();
    let three = ("three replicas", FIRST_REGIONS);
    let replicated = until(&endpoint, three, |region, _| voters(region) == 3);
    runtime.block_on(replicated);
    let model = Shared::new(Model {
        repeats: true,
        ..Model::new()
    });
    runtime.block_on(open_accounts(&servers[0]));

    for round in 0..kills {
        model.with(|model| model.round = round);
        let clients = super::runtime();
        let work = load::run(servers[0].pd_endpoints(), model.clone(), rng.random());
        clients.spawn(work);
        let victim = rng.random_range(0..servers.len());
        // How long they work before and after is what is random here; nothing is awaited.
        let before = Duration::from_millis(rng.random_range(0..1_000));
        let after = Duration::from_millis(rng.random_range(500..3_000));
        clients.block_on(wait(before));
        servers[victim].kill().unwrap();
        clients.block_on(wait(after));
        clients.shutdown_timeout(Duration::from_secs(10));
        let others = &servers[(victim + 1) % servers.len()];
        // `tikv-client` does not retry what has failed at a dead store.
        let dead = servers[victim].client_address().to_string();
        runtime.block_on(async {
            let others_lead = ("another leader", FIRST_REGIONS);
            until(&endpoint, others_lead, |_, leader| leader != dead).await;
            until_served(others).await;
        });
        if let Err(error) = runtime.block_on(check(others, &model)) {
            panic!("kill {round}, while {victim} is down: {error:?}");
        }
        runtime.block_on(servers[victim].restart()).unwrap();
    }
    let done = model.with(|model| std::mem::take(&mut model.acknowledged));
    println!("{kills} kills: {done:?}");
    let least = [done.raw, done.groups, done.transfers, done.timestamps];
    assert!(
        least.iter().all(|count| *count >= u64::from(kills)),
        "{done:?} is no load"
    );
    for server in &mut servers {
        runtime.block_on(server.stop()).unwrap();
    }
    runtime.block_on(pd.stop()).unwrap();
}
