//! Three servers with three replicas of every region, one of which is killed repeatedly under load.
//!
//! The clients, the history and the checker are those of the single-server test. Here clients need
//! not wait for the killed server: the others continue, and it catches up when it returns.

use std::future::pending;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use test_cluster::{PdServer, TikvServer, retry};
use tokio::time::timeout;

use super::{Model, Shared, check, environment, load, open_accounts, runtime, seed};
use crate::clients;
use crate::replicas::{until_others_lead, until_replicated};
use crate::servers::{FAST_ELECTIONS, start_stores};

/// Default number of kills. `CRASH_KILLS=150` takes about 10 minutes.
const KILLS: u32 = 5;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until every region responds. PD's view may predate the last election, and the client gives
/// up before an election is over.
async fn until_served(server: &TikvServer) {
    let client = clients::transactional(server).await;
    let now = client.current_timestamp().await.unwrap();
    retry(TIMEOUT, || client.scan_locks(&now, .., 1)).await;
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
    let mut servers = runtime.block_on(start_stores(&pd, 3, FAST_ELECTIONS));
    runtime.block_on(until_replicated(&endpoint));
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
        runtime.block_on(until_others_lead(&servers[victim], &endpoint));
        runtime.block_on(until_served(others));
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
