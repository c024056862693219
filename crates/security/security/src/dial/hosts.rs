//! Remembers the IPs of host names, so that new connections outlast a failure of DNS.
//!
//! gRPC does not tell what it has resolved. So each dial also starts a lookup in the background,
//! unless one is running. Later dials use the remembered IPs only while lookups hang or fail for a
//! temporary reason. If DNS responds that the name does not exist, they are forgotten.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;
use std::time::Duration;

use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType};
use parking_lot::Mutex;
use runtime::{Clock, Instant};
use tokio::sync::Notify;

/// A lookup that takes longer counts as hanging.
const LOOKUP_MAX: Duration = Duration::from_millis(300);

/// Like the resolver itself, this belongs to the process: its channels go to the same few hosts.
static HOSTS: LazyLock<Mutex<HashMap<String, Host>>> = LazyLock::new(Mutex::default);
static CLOCK: LazyLock<Clock> = LazyLock::new(Clock::system);
static LOOKUP_ENDED: Notify = Notify::const_new();

enum Lookup {
    /// The list is empty if the name does not exist.
    Resolved(Vec<IpAddr>),
    NoResponse,
}

#[derive(Default)]
struct Host {
    /// The last response of DNS.
    ips: Vec<IpAddr>,
    has_last_lookup_failed: bool,
    /// The start of the running lookup.
    resolving_since: Option<Instant>,
}

impl Host {
    /// Returns `false` if a lookup is running already.
    fn begin_lookup(&mut self, now: Instant) -> bool {
        let is_idle = self.resolving_since.is_none();

        self.resolving_since.get_or_insert(now);
        is_idle
    }

    fn end_lookup(&mut self, lookup: Lookup) {
        self.resolving_since = None;
        self.has_last_lookup_failed = matches!(lookup, Lookup::NoResponse);

        if let Lookup::Resolved(ips) = lookup {
            self.ips = ips;
        }
    }

    fn fallback(&self, now: Instant) -> Option<&[IpAddr]> {
        let is_hanging = self
            .resolving_since
            .is_some_and(|since| now > since + LOOKUP_MAX);
        let is_dns_down = is_hanging || self.has_last_lookup_failed;

        (is_dns_down && !self.ips.is_empty()).then_some(&self.ips)
    }
}

/// Returns the sockets that `address` (`host:port`) had last, if DNS cannot resolve it now.
pub fn fallback_addresses(address: &str) -> Option<Vec<SocketAddr>> {
    let (name, port) = name_and_port(address)?;
    remember_host(address);

    let hosts = HOSTS.lock();
    let ips = hosts.get(name)?.fallback(CLOCK.now())?;

    Some(ips.iter().map(|ip| SocketAddr::new(*ip, port)).collect())
}

/// Returns the sockets of `address` (`host:port`), for a connection that gRPC does not make. A
/// lookup on one of tokio's threads would hold up the shutdown while DNS hangs.
pub(crate) async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    let Some((name, port)) = name_and_port(address) else {
        return Ok(vec![address.parse().map_err(io::Error::other)?]);
    };

    // This also starts a lookup.
    if let Some(sockets) = fallback_addresses(address) {
        return Ok(sockets);
    }

    loop {
        let ended = LOOKUP_ENDED.notified();

        if let Some(host) = HOSTS.lock().get(name)
            && host.resolving_since.is_none()
        {
            return Ok(host
                .ips
                .iter()
                .map(|ip| SocketAddr::new(*ip, port))
                .collect());
        }
        ended.await;
    }
}

/// Looks up the host of `address` in the background, for a later dial while DNS is down.
#[expect(
    clippy::disallowed_methods,
    reason = "a lookup cannot be cancelled, so no shutdown may join its thread"
)]
pub fn remember_host(address: &str) {
    let Some((name, _)) = name_and_port(address) else {
        return;
    };

    let mut hosts = HOSTS.lock();
    let host = hosts.entry(name.to_owned()).or_default();
    if !host.begin_lookup(CLOCK.now()) {
        return;
    }

    let name = name.to_owned();
    let thread = std::thread::Builder::new().name("dns".to_owned());
    let spawned = thread.spawn(move || {
        let lookup = look_up(&name);
        HOSTS.lock().entry(name).or_default().end_lookup(lookup);
        LOOKUP_ENDED.notify_waiters();
    });

    if spawned.is_err() {
        host.resolving_since = None;
    }
}

/// Returns `None` unless `address` has a host name to resolve.
fn name_and_port(address: &str) -> Option<(&str, u16)> {
    if address.parse::<SocketAddr>().is_ok() {
        return None;
    }

    let (name, port) = address.split_once(':')?;
    Some((name, port.parse().ok()?))
}

fn look_up(name: &str) -> Lookup {
    let hints = AddrInfoHints {
        socktype: SockType::Stream.into(),
        ..AddrInfoHints::default()
    };

    match dns_lookup::getaddrinfo(Some(name), None, Some(hints)) {
        Ok(records) => {
            let ips = records.flatten().map(|record| record.sockaddr.ip());
            Lookup::Resolved(ips.collect())
        }
        Err(error) => match error.kind() {
            LookupErrorKind::NoName | LookupErrorKind::NoData => Lookup::Resolved(Vec::new()),
            _ => Lookup::NoResponse,
        },
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use runtime::VirtualClock;
    use test_case::test_case;

    use super::*;

    const IPS: &[IpAddr] = &[IpAddr::V4(Ipv4Addr::LOCALHOST)];

    fn resolved_host() -> Host {
        let mut host = Host::default();
        host.end_lookup(Lookup::Resolved(IPS.to_vec()));
        host
    }

    #[test]
    fn last_ips_are_used_from_a_hanging_lookup_until_dns_responds() {
        let clock = VirtualClock::new();
        let mut host = resolved_host();

        assert!(host.begin_lookup(clock.now()));
        assert_eq!(host.fallback(clock.now()), None);

        clock.advance(LOOKUP_MAX * 2);
        assert!(!host.begin_lookup(clock.now()));
        assert_eq!(host.fallback(clock.now()), Some(IPS));

        host.end_lookup(Lookup::NoResponse);
        assert!(host.begin_lookup(clock.now()));
        assert_eq!(host.fallback(clock.now()), Some(IPS));

        host.end_lookup(Lookup::Resolved(IPS.to_vec()));
        assert_eq!(host.fallback(clock.now()), None);
    }

    #[test]
    fn ips_of_a_deleted_name_are_forgotten() {
        let mut host = resolved_host();

        host.end_lookup(Lookup::Resolved(Vec::new()));
        host.end_lookup(Lookup::NoResponse);

        assert_eq!(host.fallback(VirtualClock::new().now()), None);
    }

    #[test_case("kv-0.kv:2379" => Some(("kv-0.kv", 2379)); "a name")]
    #[test_case("127.0.0.1:2379" => None; "IPv4")]
    #[test_case("[::1]:2379" => None; "IPv6")]
    #[test_case("unix:/run/pd.sock" => None; "a Unix socket")]
    fn only_names_are_resolved(address: &str) -> Option<(&str, u16)> {
        name_and_port(address)
    }
}
