//! The time in which no PD serves, and so no service can renew its GC barrier.

use crate::Writes;
use crate::dump::Dump;
use crate::error::Result;
use crate::layout::{self, SafePoint};

const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// The time since the last PD that served was fenced.
#[derive(Clone, Copy, Debug)]
pub struct Pause {
    /// In seconds since the Unix epoch.
    pub began_at: i64,
    /// In seconds since the Unix epoch.
    pub now: i64,
}

impl Pause {
    pub(crate) fn now_nanos(self) -> i64 {
        self.now.saturating_mul(NANOS_PER_SECOND)
    }

    /// Returns an expiry time that the pause has not brought nearer.
    pub(crate) fn extend(self, expires_at: i64) -> i64 {
        let seconds = (self.now - self.began_at).max(0);

        expires_at.saturating_add(seconds)
    }

    /// Returns the writes that give the pause back to the services of TiKV's PD, if it is to serve
    /// again with its own data.
    ///
    /// # Errors
    ///
    /// Fails if a service safe point is malformed.
    pub fn extend_services(self, dump: &Dump) -> Result<Writes> {
        let of_cluster = dump.own_below(layout::SERVICE_SAFE_POINTS);
        let of_keyspaces = dump.own_below(layout::KEYSPACE_SERVICE_SAFE_POINTS);
        let mut writes = Writes::new();

        for value in of_cluster.chain(of_keyspaces) {
            let mut service: SafePoint = value.json()?;
            service.expired_at = service.expired_at.map(|time| self.extend(time));

            let key = format!("{}{}", dump.root, value.name);
            let json = serde_json::to_vec(&service).expect("it has no map");
            writes.insert(key.into_bytes(), Some(json));
        }
        Ok(writes)
    }
}
