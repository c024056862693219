//! The client workloads that run together, and the checks of their histories.

use std::sync::Arc;
use std::time::Duration;

use runtime::{Instant, JoinHandle};

use crate::application::Application;
use crate::bank::Bank;
use crate::client::Client;
use crate::counters::Counters;
use crate::lists::Lists;
use crate::registers::Registers;
use crate::{faults, flashback, garbage};

const BANK_CLIENTS: usize = 3;
const WRITERS: usize = 3;
/// Number of clients that increment counters in pessimistic transactions.
const LOCKERS: usize = 2;
/// Number of clients that append to lists.
const APPENDERS: usize = 2;

/// The workloads and their histories.
#[derive(Default)]
pub(crate) struct Workloads {
    bank: Bank,
    pub(crate) registers: Registers,
    pub(crate) counters: Counters,
    lists: Lists,
}

impl Workloads {
    /// Writes the initial data.
    pub(crate) async fn open(client: &Client) -> Arc<Workloads> {
        let work = Workloads::default();
        work.bank.open(client).await;
        work.counters.open(client).await;
        work.lists.open(client).await;
        Arc::new(work)
    }

    /// Checks the histories of the transactions.
    pub(crate) async fn check_transactions(&self, client: &Client) {
        self.bank.check(client).await;
        self.counters.check(client).await;
        self.lists.check(client).await;
    }

    /// Checks the histories of the registers and of the transactions.
    pub(crate) async fn check(&self, client: &Client) {
        self.registers.check(client).await;
        self.check_transactions(client).await;
    }

    /// Starts the clients and random faults. Returns their tasks, and the time at which they end.
    pub(crate) fn spawn_under_faults(
        self: &Arc<Self>,
        client: &Client,
        slowdown: u64,
        length: Duration,
    ) -> (Vec<JoinHandle<()>>, Instant) {
        let cluster = &client.cluster;
        let clock = cluster.runtime.clock.clone();
        let end = clock.now() + length;

        let mut tasks = self.spawn(client, slowdown, move || clock.now() < end);
        let faults = faults::inject(cluster.clone(), length);
        tasks.push(cluster.runtime.spawner.spawn(faults));
        (tasks, end)
    }

    /// Starts the clients, which work while `goes_on` holds. `slowdown` multiplies their pauses.
    pub(crate) fn spawn(
        self: &Arc<Self>,
        client: &Client,
        slowdown: u64,
        goes_on: impl Fn() -> bool + Clone + Send + 'static,
    ) -> Vec<JoinHandle<()>> {
        let (spawner, mut tasks) = (&client.cluster.runtime.spawner, Vec::new());
        for _ in 0..BANK_CLIENTS {
            let (client, work, goes_on) = (client.clone(), self.clone(), goes_on.clone());
            tasks.push(spawner.spawn(async move {
                let mut application = Application::start(&client.cluster);
                let rng = &client.cluster.rng;

                while goes_on() {
                    client.pause(100 * slowdown).await;
                    if rng.chance(1, 4) || client.only_reads() {
                        work.bank.audit(&client).await;
                    } else if rng.chance(1, 3) {
                        work.bank.transfer_as(&mut application, rng).await;
                    } else {
                        work.bank.transfer(&client).await;
                    }
                }
            }));
        }
        for _ in 0..WRITERS {
            let (client, work, goes_on) = (client.clone(), self.clone(), goes_on.clone());
            let visitors = spawner.clone();
            tasks.push(spawner.spawn(async move {
                while goes_on() {
                    client.pause(50 * slowdown).await;
                    let (client, work) = (client.clone(), work.clone());
                    // Use a task per request, so that an unresponsive store does not block later
                    // requests.
                    drop(visitors.spawn(async move {
                        match client.cluster.rng.chance(1, 2) || client.only_reads() {
                            true => work.registers.get(&client).await,
                            false => work.registers.put(&client).await,
                        }
                    }));
                }
            }));
        }
        for _ in 0..LOCKERS {
            let (client, work, goes_on) = (client.clone(), self.clone(), goes_on.clone());
            tasks.push(spawner.spawn(async move {
                let mut application = Application::start(&client.cluster);

                while goes_on() {
                    client.pause(100 * slowdown).await;
                    match client.cluster.rng.chance(1, 3) {
                        _ if client.only_reads() => {}
                        true => work.counters.increment_as(&mut application, &client).await,
                        false => work.counters.increment(&client).await,
                    }
                }
            }));
        }
        for _ in 0..APPENDERS {
            let (client, work, goes_on) = (client.clone(), self.clone(), goes_on.clone());
            tasks.push(spawner.spawn(async move {
                while goes_on() {
                    client.pause(100 * slowdown).await;
                    match client.cluster.rng.chance(1, 3) {
                        _ if client.only_reads() => {}
                        true => work.lists.append_locked(&client).await,
                        false => work.lists.append(&client).await,
                    }
                }
            }));
        }
        let (reader, work, running) = (client.clone(), self.clone(), goes_on.clone());
        tasks.push(spawner.spawn(async move {
            while running() {
                work.bank.audit_replicas(&reader).await;
            }
        }));
        let (writer, running) = (client.clone(), goes_on.clone());
        tasks.push(spawner.spawn(async move {
            while running() {
                writer.pause(300 * slowdown).await;
                if !writer.only_reads() {
                    flashback::write(&writer).await;
                }
            }
        }));
        let (setter, running) = (client.clone(), goes_on.clone());
        tasks.push(spawner.spawn(async move {
            while running() {
                setter.pause(3_000 * slowdown).await;
                flashback::restore(&setter).await;
            }
        }));
        let (collector, running) = (client.clone(), goes_on.clone());
        tasks.push(spawner.spawn(async move {
            while running() {
                collector.pause(1_000 * slowdown).await;
                garbage::collect(&collector).await;
            }
        }));
        tasks
    }
}
