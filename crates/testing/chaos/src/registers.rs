//! The register workload: clients write and read raw keys, and the history must be linearizable.

use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::StdRng;
use test_tools::LogicalClock;
use test_tools::registers::Register;
use tikv_client::RawClient;

const KEYS: [&str; 6] = ["b", "e", "j", "n", "r", "v"];

/// The registers of one round.
pub(crate) struct Registers {
    round: u32,
    registers: Mutex<[Register; KEYS.len()]>,
    clock: LogicalClock,
}

impl Registers {
    pub(crate) fn new(round: u32) -> Registers {
        Registers {
            round,
            registers: Mutex::default(),
            clock: LogicalClock::default(),
        }
    }

    fn key(&self, which: usize) -> String {
        format!("{}/register/{}", KEYS[which], self.round)
    }

    /// Writes a random register.
    pub(crate) async fn put(
        &self,
        client: &RawClient,
        rng: &mut StdRng,
    ) -> tikv_client::Result<()> {
        let which = rng.random_range(0..KEYS.len());
        let value = self.registers.lock()[which].begin(self.clock.next());
        // After an error the write may still have been applied, or may be applied later.
        client.put(self.key(which), value.to_string()).await?;
        self.registers.lock()[which].done(value, self.clock.next());
        Ok(())
    }

    /// Reads a random register. Returns the violation, if any.
    pub(crate) async fn get(
        &self,
        client: &RawClient,
        rng: &mut StdRng,
    ) -> tikv_client::Result<Option<String>> {
        self.read(client, rng.random_range(0..KEYS.len())).await
    }

    async fn read(&self, client: &RawClient, which: usize) -> tikv_client::Result<Option<String>> {
        let began = self.clock.next();
        let found = client.get(self.key(which)).await?.unwrap_or_default();
        let text = String::from_utf8_lossy(&found);
        let number = match text.is_empty() {
            true => Ok(0),
            false => text.parse(),
        };
        let Ok(number) = number else {
            return Ok(Some(format!("{} is {text:?}", self.key(which))));
        };
        let violation = self.registers.lock()[which].read(number, began, self.clock.next());
        Ok(violation.map(|violation| format!("{}: {violation}", self.key(which))))
    }

    /// Reads every register. Returns the first violation, if any.
    pub(crate) async fn check(&self, client: &RawClient) -> tikv_client::Result<Option<String>> {
        for which in 0..KEYS.len() {
            if let Some(violation) = self.read(client, which).await? {
                return Ok(Some(violation));
            }
        }
        Ok(None)
    }
}
