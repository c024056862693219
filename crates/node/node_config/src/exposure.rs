//! Whether other machines can reach the ports of a server, and the defaults that follow from that.
//!
//! A server whose ports are all on loopback is taken for a developer's, and starts with one
//! command. Any other needs TLS or `security.insecure`, and founds a cluster only on
//! `tikv-ctl init`.

use security::{PLAIN_TEXT_DANGER, is_loopback};

use crate::{Config, Problem};

impl Config {
    /// Returns whether no other machine can reach any port of the server.
    pub fn listens_only_on_loopback(&self) -> bool {
        self.addresses_beyond_loopback().is_empty()
    }

    /// Returns whether the server serves plain text beyond loopback.
    pub fn is_insecure(&self) -> bool {
        !self.security.tls.is_enabled() && !self.listens_only_on_loopback()
    }

    /// Returns whether the embedded PD founds a cluster only on `tikv-ctl init`. An empty server
    /// cannot tell its first start from a disk that is lost or not mounted.
    pub fn waits_for_init(&self) -> bool {
        // A list to join that includes the server itself is an initial cluster too.
        let is_alone = self.pd.initial_cluster.is_empty() && self.pd.join.is_empty();

        self.server.wait_for_init || !is_alone || !self.listens_only_on_loopback()
    }

    /// Rejects plain text beyond loopback, unless the operator has chosen it.
    pub(crate) fn validate_exposure(&self, problems: &mut Vec<Problem>) {
        if self.security.insecure || self.security.tls.is_enabled() {
            return;
        }

        // One remedy covers all ports, so one problem is enough.
        if let Some((key, address)) = self.addresses_beyond_loopback().first() {
            problems.push(Problem::new(key, address, PLAIN_TEXT_DANGER));
        }
    }

    /// Returns the key and the address of each port that other machines may reach.
    fn addresses_beyond_loopback(&self) -> Vec<(&'static str, &str)> {
        let mut addresses = vec![
            ("server.addr", self.server.addr.as_str()),
            ("server.peer-addr", self.server.peer_addr.as_str()),
            ("server.status-addr", self.server.status_addr.as_str()),
            ("api.addr", self.api.addr.as_str()),
        ];

        if self.pd.endpoints.is_empty() {
            let embedded = &self.pd.embedded;
            addresses.push(("pd.embedded.addr", embedded.addr.as_str()));
            addresses.push(("pd.embedded.peer-addr", embedded.peer_addr.as_str()));
        }

        // A port that is off has an empty address, and a malformed one is a problem of its own.
        addresses.retain(|(_, address)| address.contains(':') && !is_loopback(address));
        addresses
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;
    use crate::load::leaves;

    const TLS: &str = "security = { ca-path = 'a', cert-path = 'b', key-path = 'c' }";

    fn config(text: &str) -> Config {
        Config::from_toml(text).unwrap().config
    }

    /// Finds the ports by their keys, so that a new one cannot be forgotten.
    #[test]
    fn every_port_beyond_loopback_needs_tls_or_the_setting() {
        let defaults = toml::Table::try_from(Config::default()).unwrap();
        let mut keys = Vec::from_iter(leaves(&defaults).into_iter().map(|(key, _)| key));
        keys.retain(|key| key.ends_with("addr") && !key.contains("advertise"));
        assert!(keys.len() >= 6, "{keys:?}");

        for key in keys {
            let address = format!("{key} = '192.0.2.1:1'");
            let refusal = Problem::new(&key, "192.0.2.1:1", PLAIN_TEXT_DANGER);
            assert_eq!(config(&address).validate(), [refusal]);

            let insecure = config(&format!("{address}\nsecurity.insecure = true"));
            assert_eq!(insecure.validate(), []);
            assert!(insecure.is_insecure());

            let with_tls = config(&format!("{address}\n{TLS}"));
            assert_eq!(with_tls.validate(), []);
            assert!(!with_tls.is_insecure());
        }
    }

    #[test]
    fn setting_alone_does_not_make_a_server_insecure() {
        assert!(!config("security.insecure = true").is_insecure());
    }

    #[test_case("" => false; "single server on loopback")]
    #[test_case("server.wait-for-init = true" => true; "on request")]
    #[test_case("api.addr = '192.0.2.1:1'" => true; "beyond loopback")]
    #[test_case("pd.initial-cluster = ['127.0.0.1:2379']" => true; "initial cluster")]
    #[test_case("pd.join = ['127.0.0.1:2379']" => true; "joins itself")]
    fn server_waits_for_init(text: &str) -> bool {
        config(text).waits_for_init()
    }
}
