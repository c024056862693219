//! The host names under which a port serves: the defence against DNS rebinding.
//!
//! A web page can point its own host name at a server. The browser then takes the server for the
//! page's origin, and lets the page read the responses. Only the `Host` header gives that away: it
//! has the page's name, which the server does not know.

use std::net::IpAddr;

/// The pattern that matches every host name.
const ANY_HOST: &str = "*";

/// Which clients must call a port by a known name. IP addresses and `localhost` are always known.
#[derive(Clone, Debug)]
pub enum HostRule {
    /// No client must. This is for a port with TLS, where a browser rejects the server's
    /// certificate for the name of a page.
    AnyName,
    /// Only browsers must. Programs reach a port through Services, load balancers and DNS aliases
    /// that the server has never heard of.
    Browsers {
        /// The server's own names.
        names: Vec<String>,
    },
    /// All clients must.
    AllClients {
        /// The known names. See [`is_host_pattern`].
        patterns: Vec<String>,
    },
}

impl HostRule {
    /// Returns [`HostRule::Browsers`] for a server with `own_addresses`, as they are configured:
    /// `host:port`, or a URL.
    #[must_use]
    pub fn for_browsers<'a>(own_addresses: impl IntoIterator<Item = &'a str>) -> HostRule {
        let names = own_addresses.into_iter().filter_map(host_of);

        HostRule::Browsers {
            names: names.map(str::to_owned).collect(),
        }
    }
}

/// Returns whether `pattern` is a host name without a port, `*.` before one, or `*`.
#[must_use]
pub fn is_host_pattern(pattern: &str) -> bool {
    let name = pattern.strip_prefix("*.").unwrap_or(pattern);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);

    pattern == ANY_HOST || (!name.is_empty() && name.bytes().all(is_allowed))
}

/// Returns whether `name` is an IP address or `localhost`, or matches one of `patterns`.
pub(crate) fn is_known(name: &str, patterns: &[String]) -> bool {
    // An IPv6 address is in brackets.
    if name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
        return true;
    }

    // A name may end with the dot of the DNS root.
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let matches = |pattern: &String| {
        let pattern = pattern.trim_end_matches('.').to_ascii_lowercase();

        match pattern.strip_prefix('*') {
            Some(suffix) => name.ends_with(suffix),
            None => name == pattern,
        }
    };

    name == "localhost" || patterns.iter().any(matches)
}

/// Returns the host in `host:port` or in `scheme://host:port`.
fn host_of(address: &str) -> Option<&str> {
    let without_scheme = address.rsplit("://").next()?;
    let (host, _port) = without_scheme.rsplit_once(':')?;

    Some(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_localhost_and_listed_names_are_known() {
        let patterns = ["kv", "*.svc.example"].map(str::to_owned);

        for name in ["127.0.0.1", "[::1]", "LOCALHOST.", "kv", "a.b.svc.example"] {
            assert!(is_known(name, &patterns), "{name}");
        }

        for name in ["notsvc.example", "127.0.0.1.page.example", "kv.example"] {
            assert!(!is_known(name, &patterns), "{name}");
        }
    }

    #[test]
    fn host_is_found_in_an_address_and_in_a_url() {
        assert_eq!(host_of("kv-0.kv:20180"), Some("kv-0.kv"));
        assert_eq!(host_of("http://pd.example:2379/"), Some("pd.example"));
        assert_eq!(host_of(""), None);
    }
}
