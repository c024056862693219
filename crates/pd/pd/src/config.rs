//! PD's configuration and its validation.

use std::sync::Arc;
use std::time::Duration;

use pd_etcd::EtcdLimits;
use runtime::quota::Quota;
use security::Security;

use crate::{Error, FatalHandler, Result};

/// Called to change the log level.
pub type LogLevelHandler = Arc<dyn Fn(logger::Level) + Send + Sync>;

/// The minimum GC life time and run interval. Below it, even short transactions would lose the
/// versions that they read.
pub const GC_TIME_MIN: Duration = Duration::from_secs(10);
/// The maximum GC life time and run interval: 10 years.
pub const GC_TIME_MAX: Duration = Duration::from_secs(10 * 366 * 86_400);

/// The default of [`PdConfig::grpc_concurrent_streams`].
const GRPC_STREAMS_MAX: i32 = 1024;

/// The configuration of a PD member.
#[derive(Clone)]
pub struct PdConfig {
    /// The member's name. Default `pd`.
    pub name: String,
    /// The addresses to listen on: `host:port`, `http://host:port`, or `https://host:port` with
    /// certificates. Port 0 picks a free port.
    pub client_urls: Vec<String>,
    /// The URLs advertised to clients. If empty, `client_urls` with the bound ports and with a
    /// wildcard host replaced by the loopback address.
    pub advertise_client_urls: Vec<String>,
    /// The URLs advertised to other members. If empty, the URLs on which the member listens for
    /// peers, or the client URLs if there are none.
    pub peer_urls: Vec<String>,
    /// The deploy path reported in the member list. Default: the directory of the running program.
    pub deploy_path: String,
    /// The reported version, in the format of store versions.
    pub version: String,
    /// The reported source revision.
    pub git_hash: String,
    /// The number of gRPC threads. Default 1, because PD's load is low.
    pub grpc_threads: usize,
    /// The maximum number of concurrent calls on one connection. Default 1024.
    pub grpc_concurrent_streams: i32,
    /// The memory in bytes that gRPC may use for all connections. Default 512 MiB.
    pub grpc_memory_quota: usize,
    /// The memory for large requests, unread responses and etcd watchers. Default: a quota of its
    /// own, of 256 MiB.
    pub memory: Quota,
    /// The limits of the etcd store.
    pub etcd: EtcdLimits,
    /// How long old versions stay readable while no client runs GC; 0 leaves GC to clients. Default
    /// 10 minutes. Each GC run resolves the locks of dead transactions in every region, using the
    /// addresses that the stores advertise.
    pub gc_life_time: Duration,
    /// The interval between advances of the safe point. Default 5 minutes.
    pub gc_run_interval: Duration,
    /// Whether to take GC back at startup from a client that had taken it over. Default false: only
    /// an operator knows that the client is gone permanently.
    pub gc_reclaim: bool,
    /// Whether to split regions at keyspace boundaries, which the scans of some clients need in
    /// order to terminate. Default true.
    pub separate_keyspaces: bool,
    /// The certificates for the port and for connections to stores. Default: none, plaintext.
    pub security: Security,
    /// Called when a disk write fails. Default: log the error and abort the process.
    pub on_fatal: FatalHandler,
    /// Applies a log level that is set over HTTP. Default: none, which rejects the request, because
    /// the log belongs to the program that embeds PD.
    pub on_log_level: Option<LogLevelHandler>,
}

impl Default for PdConfig {
    fn default() -> Self {
        PdConfig {
            name: "pd".to_owned(),
            client_urls: vec!["127.0.0.1:2379".to_owned()],
            advertise_client_urls: Vec::new(),
            peer_urls: Vec::new(),
            deploy_path: program_directory(),
            version: "8.5.5".to_owned(),
            git_hash: String::new(),
            grpc_threads: 1,
            grpc_concurrent_streams: GRPC_STREAMS_MAX,
            grpc_memory_quota: 512 << 20,
            memory: Quota::root("pd", 256 << 20),
            etcd: EtcdLimits::default(),
            gc_life_time: Duration::from_secs(600),
            gc_run_interval: Duration::from_secs(300),
            gc_reclaim: false,
            separate_keyspaces: true,
            security: Security::disabled(),
            on_fatal: Arc::new(|reason| {
                tracing::error!(reason, "fatal PD error, aborting");
                std::process::abort();
            }),
            on_log_level: None,
        }
    }
}

fn program_directory() -> String {
    let program = std::env::current_exe().ok();
    let directory = program.as_deref().and_then(std::path::Path::parent);
    directory.map_or_else(String::new, |directory| directory.display().to_string())
}

impl PdConfig {
    /// Validates the configuration. The error lists every problem.
    pub fn validate(&self) -> Result<()> {
        let mut problems = Vec::new();
        if self.name.is_empty() {
            problems.push("name must not be empty".to_owned());
        }
        if self.client_urls.is_empty() {
            problems.push("client-urls must name at least one address".to_owned());
        }
        let urls = self.client_urls.iter().map(|url| ("client-urls", url));
        let advertised = self.advertise_client_urls.iter();
        let all = urls.chain(advertised.map(|url| ("advertise-client-urls", url)));
        problems.extend(all.filter_map(|(key, url)| {
            split_url(url)
                .and_then(|_| fits(url, &self.security))
                .err()
                .map(|problem| format!("{key}: {url:?}: {problem}"))
        }));
        if let Err(error) = pd_core::version::parse(&self.version) {
            problems.push(error.to_string());
        }
        if !(1..=128).contains(&self.grpc_threads) {
            problems.push(format!(
                "grpc-threads is {}, must be 1 to 128",
                self.grpc_threads
            ));
        }
        if self.grpc_concurrent_streams < 1 {
            problems.push(format!(
                "grpc-concurrent-streams is {}, must be at least 1",
                self.grpc_concurrent_streams
            ));
        }
        // Below twice the largest message a single request could starve every other.
        if self.grpc_memory_quota < 2 * crate::frontend::MESSAGE_BYTES_MAX {
            problems.push(format!(
                "grpc-memory-quota is {}, must be at least {}",
                self.grpc_memory_quota,
                2 * crate::frontend::MESSAGE_BYTES_MAX
            ));
        }
        for (key, duration) in [
            ("gc-life-time", self.gc_life_time),
            ("gc-run-interval", self.gc_run_interval),
        ] {
            let off = key == "gc-life-time" && duration.is_zero();
            if !off && !(GC_TIME_MIN..=GC_TIME_MAX).contains(&duration) {
                problems.push(format!(
                    "{key} is {duration:?}, must be {GC_TIME_MIN:?} to {GC_TIME_MAX:?}"
                ));
            }
        }
        let limits = self.etcd.problems().into_iter();
        problems.extend(limits.map(|(field, value, least, most)| {
            format!("etcd.{field} is {value}, must be {least} to {most}")
        }));
        if problems.is_empty() {
            Ok(())
        } else {
            Err(Error::Config(problems.join("; ")))
        }
    }
}

/// Checks that the URL's scheme, if any, matches the TLS configuration.
fn fits(url: &str, security: &Security) -> std::result::Result<(), String> {
    match url.split_once("://") {
        Some(("http", _)) if security.is_enabled() => {
            Err("certificates are configured, use https".to_owned())
        }
        Some(("https", _)) if !security.is_enabled() => {
            Err("no certificates are configured, use http".to_owned())
        }
        _ => Ok(()),
    }
}

/// Splits a URL or address into host and port.
pub(crate) fn split_url(url: &str) -> std::result::Result<(&str, u16), String> {
    let address = match url.split_once("://") {
        None => url,
        Some(("http" | "https", rest)) => rest.trim_end_matches('/'),
        Some((scheme, _)) => {
            return Err(format!(
                "scheme {scheme:?} is not supported, use http or https"
            ));
        }
    };
    let (host, port) = address.rsplit_once(':').ok_or("a port is missing")?;
    if host.is_empty() {
        return Err("a host is missing".to_owned());
    }
    // Else "::1" would be read as host ":" and port 1.
    if host.contains(':') && !(host.starts_with('[') && host.ends_with(']')) {
        return Err("an IPv6 host must be in brackets".to_owned());
    }
    let port = port
        .parse()
        .map_err(|_| format!("{port:?} is not a port number"))?;
    Ok((host, port))
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case("http://127.0.0.1:2379", Ok(("127.0.0.1", 2379)); "url")]
    #[test_case("http://pd-0.pd:0/", Ok(("pd-0.pd", 0)); "trailing slash, free port")]
    #[test_case("[::1]:80", Ok(("[::1]", 80)); "ipv6")]
    #[test_case("localhost", Err("a port is missing"); "no port")]
    #[test_case(":1", Err("a host is missing"); "no host")]
    #[test_case("::1:1", Err("an IPv6 host must be in brackets"); "bare ipv6")]
    #[test_case("a:70000", Err("\"70000\" is not a port number"); "port range")]
    #[test_case("https://a:1", Ok(("a", 1)); "encrypted")]
    #[test_case("ftp://a:1", Err("scheme \"ftp\" is not supported, use http or https"); "scheme")]
    fn urls(url: &str, expected: std::result::Result<(&str, u16), &str>) {
        assert_eq!(split_url(url), expected.map_err(str::to_owned));
    }

    #[test]
    fn every_problem_is_named() {
        let config = PdConfig {
            name: String::new(),
            client_urls: vec!["x".to_owned()],
            advertise_client_urls: vec!["y".to_owned()],
            version: "new".to_owned(),
            grpc_threads: 0,
            grpc_concurrent_streams: 0,
            grpc_memory_quota: 1,
            gc_life_time: Duration::from_secs(1),
            gc_run_interval: Duration::ZERO,
            etcd: EtcdLimits {
                leases_max: 0,
                response_bytes_max: usize::MAX,
                ..EtcdLimits::default()
            },
            ..PdConfig::default()
        };
        let text = config.validate().unwrap_err().to_string();
        for part in [
            "name",
            "client-urls: \"x\"",
            "advertise-client-urls: \"y\"",
            "\"new\"",
            "grpc-threads is 0",
            "grpc-concurrent-streams is 0",
            "grpc-memory-quota is 1",
            "gc-life-time is 1s",
            "gc-run-interval is 0ns",
            "etcd.leases_max is 0, must be 16 to",
            "etcd.response_bytes_max is",
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
        assert_eq!(PdConfig::default().validate(), Ok(()));
        let off = PdConfig {
            gc_life_time: Duration::ZERO,
            ..PdConfig::default()
        };
        assert_eq!(off.validate(), Ok(()));
    }
}
