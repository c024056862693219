//! Stops a server whose cluster is new, and has taken the address of a member of an older one.
//!
//! That happens when a server loses its disk and founds a cluster on the empty directory. The
//! clients of the older cluster still list its address, so they would read an empty database there,
//! and their writes would be lost.
//!
//! 1. The members of the older cluster greet the address every second (`hello`).
//! 2. The server recognizes such a greeting ([`must_stop`]), records it in a marker, and stops.
//! 3. The marker rejects every later start at that address. Otherwise a supervisor would restart
//!    the server, and it would serve until the next greeting.
//!
//! On loopback the server stops before it founds a cluster (`address_claims`), unless the members
//! of the older one are down then, or run an earlier release.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::path::Path;

use pd::{Error, PdConfig, Result};

use crate::channels::address;
use crate::directory::file_error;
use crate::hello::Hello;

/// Returns when a cluster was founded, in seconds since the Unix epoch.
pub(crate) fn founded_at(cluster_id: u64) -> u64 {
    cluster_id >> 32
}

/// Returns whether the server that `ours` describes must stop after the greeting `theirs`.
pub(crate) fn must_stop(ours: &Hello, theirs: &Hello, waits_for_init: bool) -> bool {
    let is_older = founded_at(theirs.cluster_id) < founded_at(ours.cluster_id);

    // A greeting may also arrive because a name of the other cluster still leads to this IP.
    let lists_our_address = theirs.member_urls.iter().any(|url| ours.advertises(url));

    // An admin may have founded this cluster to replace the older one. A leftover server of that
    // one, which serves nothing without a quorum, must not stop its replacement.
    let older_cluster_counts = !waits_for_init || theirs.leads_in.is_some();

    is_older && lists_our_address && older_cluster_counts
}

/// Writes the marker, and returns the error with which the server stops.
pub(crate) fn record(marker: &Path, config: &PdConfig) -> Error {
    let own_address = own_address(config);

    let written = File::create(marker).and_then(|mut file| {
        file.write_all(own_address.as_bytes())?;
        file.sync_all()
    });
    if let Err(error) = written {
        tracing::warn!(%error, "failed to record that an older cluster has this address");
    }

    Error::NotAMember(explanation(marker, own_address))
}

/// Fails if the server has been stopped at the address that it has now.
pub(crate) fn check(marker: &Path, config: &PdConfig) -> Result<()> {
    let own_address = own_address(config);

    match fs::read_to_string(marker) {
        Ok(recorded) if recorded == own_address => {
            Err(Error::Refused(explanation(marker, own_address)))
        }
        Ok(_) => Ok(()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(file_error(marker, &error)),
    }
}

fn own_address(config: &PdConfig) -> &str {
    let mut urls = config
        .advertise_client_urls
        .iter()
        .chain(&config.client_urls);

    urls.next().map_or("", |url| address(url))
}

fn explanation(marker: &Path, own_address: &str) -> String {
    format!(
        "an older cluster has a PD member at {own_address}, and its clients would read and write \
         this newer cluster instead. If this server has lost its data, mount its disk, or start it \
         on an empty directory with --join. To keep the newer cluster, give its PD another address, \
         or stop the older cluster for good and delete {}",
        marker.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const URL: &str = "http://127.0.0.1:2379";
    const OTHER_URL: &str = "http://127.0.0.1:2389";

    const FOUNDED_BY_ITSELF: bool = false;
    const FOUNDED_ON_INIT: bool = true;

    fn newer_server() -> Hello {
        Hello {
            cluster_id: 200 << 32,
            client_urls: vec![URL.to_owned()],
            ..Hello::default()
        }
    }

    fn older_member() -> Hello {
        Hello {
            cluster_id: 100 << 32,
            member_urls: vec![URL.to_owned()],
            ..Hello::default()
        }
    }

    fn config_at(url: &str) -> PdConfig {
        PdConfig {
            client_urls: vec![url.to_owned()],
            ..PdConfig::default()
        }
    }

    #[test]
    fn cluster_of_an_admin_yields_only_to_a_leader() {
        let ours = newer_server();
        let mut theirs = older_member();

        assert!(must_stop(&ours, &theirs, FOUNDED_BY_ITSELF));
        assert!(!must_stop(&ours, &theirs, FOUNDED_ON_INIT));

        theirs.leads_in = Some(3);
        assert!(must_stop(&ours, &theirs, FOUNDED_ON_INIT));
    }

    #[test]
    fn greeting_for_another_address_stops_nothing() {
        let mut theirs = older_member();
        theirs.member_urls = vec![OTHER_URL.to_owned()];

        assert!(!must_stop(&newer_server(), &theirs, FOUNDED_BY_ITSELF));
    }

    #[test]
    fn cluster_that_is_not_older_stops_nothing() {
        let ours = newer_server();
        let mut theirs = older_member();
        theirs.cluster_id = ours.cluster_id + 1;

        assert!(!must_stop(&ours, &theirs, FOUNDED_BY_ITSELF));
    }

    #[test]
    fn marker_rejects_only_the_recorded_address() {
        let dir = tempfile::tempdir().unwrap();
        let marker = dir.path().join("marker");
        check(&marker, &config_at(URL)).unwrap();

        record(&marker, &config_at(URL));

        check(&marker, &config_at(URL)).unwrap_err();
        check(&marker, &config_at(OTHER_URL)).unwrap();
    }
}
