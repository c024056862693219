//! Tells the addresses that only this machine reaches from those that need TLS.

use std::net::IpAddr;

/// Why a server without certificates does not listen beyond loopback, and the ways forward.
pub const PLAIN_TEXT_DANGER: &str = "without TLS, every program that reaches this address could \
    read and change all data. Configure certificates (see docs/operate/security.md), or accept \
    that with --insecure or security.insecure = true";

/// Returns whether only this machine reaches a port that listens on `address`, which is `host:port`
/// or a URL. Of names only `localhost` counts, because any other may resolve differently tomorrow.
#[must_use]
pub fn is_loopback(address: &str) -> bool {
    let address = address.split_once("://").map_or(address, |(_, rest)| rest);
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);

    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().is_loopback(),
        Err(_) => host.eq_ignore_ascii_case("localhost"),
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case("127.0.0.1:2379" => true; "usual address")]
    #[test_case("http://127.8.0.1:2379/" => true; "url in the same network")]
    #[test_case("[::1]:2379" => true; "ipv6")]
    #[test_case("[::ffff:127.0.0.1]:2379" => true; "ipv4 within ipv6")]
    #[test_case("localhost:2379" => true; "localhost")]
    #[test_case("0.0.0.0:2379" => false; "all interfaces")]
    #[test_case("[::]:2379" => false; "all interfaces of ipv6")]
    #[test_case("10.0.0.1:2379" => false; "private network")]
    #[test_case("127.0.0.1.example.com:2379" => false; "name that looks like loopback")]
    fn address_is_loopback(address: &str) -> bool {
        is_loopback(address)
    }
}
