//! The settings of a client.

use std::path::Path;
use std::time::Duration;

use crate::{Error, Result};

/// Where a client finds the cluster, and how long it waits for it.
///
/// ```
/// use std::time::Duration;
///
/// let config = client::Config::new("pd-1:2379,pd-2:2379,pd-3:2379")
///     .keyspace("shop")
///     .tls("ca.pem", "app.pem", "app-key.pem")
///     .timeout(Duration::from_secs(5));
/// ```
#[derive(Clone, Debug)]
pub struct Config {
    pub(crate) endpoints: Vec<String>,
    pub(crate) keyspace: Option<String>,
    pub(crate) certificates: security::Config,
    pub(crate) timeout: Duration,
    pub(crate) lock_ttl: Duration,
}

impl Config {
    /// Returns the default settings for the PD members at `endpoints`: one or more `host:port`,
    /// separated by commas. The client discovers the other members and the stores.
    #[must_use]
    pub fn new(endpoints: &str) -> Config {
        let endpoints = endpoints.split(',').map(str::trim);

        Config {
            endpoints: endpoints.map(str::to_owned).collect(),
            keyspace: None,
            certificates: security::Config::default(),
            timeout: Duration::from_secs(20),
            lock_ttl: Duration::from_secs(3),
        }
    }

    /// Confines the client to a keyspace. A cluster with API V2 needs one, such as `DEFAULT`, and a
    /// cluster with API V1 has none.
    #[must_use]
    pub fn keyspace(mut self, name: impl Into<String>) -> Config {
        self.keyspace = Some(name.into());
        self
    }

    /// Connects with TLS. The arguments are PEM files: the trusted CAs, the client's certificate
    /// and its private key. Each new connection reads them again.
    #[must_use]
    pub fn tls(
        mut self,
        ca: impl AsRef<Path>,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Config {
        self.certificates.ca_path = ca.as_ref().display().to_string();
        self.certificates.cert_path = certificate.as_ref().display().to_string();
        self.certificates.key_path = key.as_ref().display().to_string();
        self
    }

    /// Sets how long a call retries without progress, and how long
    /// [`transact`](crate::Client::transact) retries conflicts. The default is 20 s.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Config {
        self.timeout = timeout;
        self
    }

    /// Sets how long the locks of a transaction outlive its last heartbeat. After a crash of this
    /// program they block others for that time. After a longer pause of this program, others may
    /// roll its transactions back. The default is 3 s.
    #[must_use]
    pub fn lock_ttl(mut self, lock_ttl: Duration) -> Config {
        self.lock_ttl = lock_ttl;
        self
    }

    pub(crate) fn validate(&self) -> Result<()> {
        // The upper limit keeps deadlines from overflowing.
        const DAY: Duration = Duration::from_secs(24 * 60 * 60);
        const MILLISECOND: Duration = Duration::from_millis(1);

        let mut problems = Vec::new();
        for (name, value) in [("timeout", self.timeout), ("lock_ttl", self.lock_ttl)] {
            if !(MILLISECOND..=DAY).contains(&value) {
                problems.push(format!(
                    "{name} is {value:?}, but must be from 1 ms to 24 h"
                ));
            }
        }

        match problems.is_empty() {
            true => Ok(()),
            false => Err(Error::Invalid(problems.join("; "))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_separated_by_commas() {
        assert_eq!(Config::new("a:1, b:2").endpoints, ["a:1", "b:2"]);
    }

    #[test]
    fn every_invalid_duration_is_named() {
        let config = Config::new("a:1");
        assert_eq!(config.validate(), Ok(()));

        let invalid = config.timeout(Duration::MAX).lock_ttl(Duration::ZERO);
        let text = invalid.validate().unwrap_err().to_string();
        assert!(
            text.contains("timeout") && text.contains("lock_ttl"),
            "{text}"
        );
    }
}
