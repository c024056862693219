//! The register workload: clients write and read raw keys, and the history must be linearizable.

use parking_lot::Mutex;
use test_tools::registers::Register;
use test_tools::{LogicalClock, requests};

use crate::client::{Client, Reply, is_in_doubt};

const KEYS: [&str; 6] = ["b", "f", "j", "n", "r", "v"];

#[derive(Default)]
pub(crate) struct Registers {
    registers: Mutex<[Register; KEYS.len()]>,
    clock: LogicalClock,
}

impl Registers {
    pub(crate) async fn put(&self, client: &Client) {
        let put = |key: &'static [u8], value: u64| {
            client.send(key, requests::raw_put(key, value.to_string()))
        };
        self.write(client, put).await;
    }

    /// Writes a new value to a random register by means of `send`.
    pub(crate) async fn write<F: Future<Output = Reply<()>>>(
        &self,
        client: &Client,
        send: impl FnOnce(&'static [u8], u64) -> F,
    ) {
        let which = client.cluster.rng.below(KEYS.len() as u64) as usize;
        let began = self.clock.next();
        let value = self.registers.lock()[which].begin(began);
        let reply = send(KEYS[which].as_bytes(), value);
        if self.record_write(which, value, &reply.await) {
            client.cluster.count("raw write acknowledged");
            // Read right after the acknowledgement, possibly from a former leader.
            for _ in 0..2 {
                self.read(client, which).await;
            }
        }
    }

    /// Records the outcome of a write. Returns whether it was acknowledged.
    fn record_write(&self, which: usize, value: u64, reply: &Reply<()>) -> bool {
        let now = self.clock.next();
        let register = &mut self.registers.lock()[which];
        match reply {
            Reply::Response(Ok(())) => register.done(value, now),
            Reply::Response(Err(error)) if is_in_doubt(error) => {}
            Reply::Response(Err(_)) | Reply::Unreachable => register.rejected(value),
            Reply::Lost => {}
        }
        matches!(reply, Reply::Response(Ok(())))
    }

    pub(crate) async fn get(&self, client: &Client) {
        let which = client.cluster.rng.below(KEYS.len() as u64) as usize;
        self.read(client, which).await;
    }

    /// Reads a register and checks the value. Returns whether the read succeeded.
    async fn read(&self, client: &Client, which: usize) -> bool {
        let key = KEYS[which].as_bytes().to_vec();
        let began = self.clock.next();
        let reply = client.send_read(&key, requests::raw_get(&key));
        let Reply::Response(Ok(found)) = reply.await else {
            return false;
        };
        let found = found.map_or(0, |it| String::from_utf8(it).unwrap().parse().unwrap());
        let now = self.clock.next();
        let violation = self.registers.lock()[which].read(found, began, now);
        if let Some(violation) = violation {
            panic!("{}: {violation}", KEYS[which]);
        }
        client.cluster.count("raw read served");
        true
    }

    /// Reads every register, retrying until each read succeeds.
    pub(crate) async fn check(&self, client: &Client) {
        for which in 0..KEYS.len() {
            while !self.read(client, which).await {
                client.pause(100).await;
            }
        }
    }
}
