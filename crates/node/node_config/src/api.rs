//! The settings of the HTTP API.

use api_version::ApiVersion;
use http_port::is_host_pattern;
use online_config::{ReadableDuration, ReadableSize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::checks::{Empty, address, within};
use super::{Problem, StorageConfig};

/// `[api]`: the HTTP API for keys, transactions and watches.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ApiConfig {
    /// Address on which the HTTP API listens, such as "127.0.0.1:20280". Empty means that it is
    /// off. Without TLS, every program that reaches it can read and write all keys.
    pub addr: String,
    /// Host names by which clients may call the API, such as "kv.example.com" or "*.example.com".
    /// IP addresses, `localhost` and the server's own names always work, and with TLS any name
    /// does. This keeps out web pages that point a name of theirs at the server. "*" allows all.
    pub allowed_hosts: Vec<String>,
    /// Maximum size of a request body, from 1 KiB to 64 MiB. A larger request fails with status
    /// 413, and so does a value beyond `storage.max-write-size`.
    pub max_body_size: ReadableSize,
    /// Maximum number of open watches on this server. A further one fails with status 429. A low
    /// limit of open files lowers it, which the log says at the start.
    pub max_watches: usize,
    /// How long a repeat of a write with an `Idempotency-Key` gets the first response, from 1s to
    /// 24h. It must exceed the time for which clients and proxies repeat a request.
    pub idempotency_ttl: ReadableDuration,
    /// Size of the records for TTLs and idempotency keys that each caller may write through this
    /// server in 10 minutes, from 1 KiB to 1 TiB. A TTL takes about 100 bytes, and an idempotency
    /// key 250 and the response. A further write fails with status 429.
    pub record_quota: ReadableSize,
}

impl Default for ApiConfig {
    fn default() -> Self {
        ApiConfig {
            addr: String::new(),
            allowed_hosts: Vec::new(),
            max_body_size: ReadableSize::mb(4),
            max_watches: 20_000,
            idempotency_ttl: ReadableDuration::minutes(10),
            record_quota: ReadableSize::gb(1),
        }
    }
}

impl ApiConfig {
    pub(crate) fn validate(&self, storage: &StorageConfig, problems: &mut Vec<Problem>) {
        address(problems, "api.addr", &self.addr, Empty::Allowed);

        if !self.addr.is_empty() && storage.format() == ApiVersion::V1ttl {
            let reason = "the API needs transactions, which API V1 lacks with storage.enable-ttl";
            problems.push(Problem::new("api.addr", &self.addr, reason));
        }

        for host in &self.allowed_hosts {
            if !is_host_pattern(host) {
                let reason = "must be a host name without a scheme or a port";
                problems.push(Problem::new("api.allowed-hosts", host, reason));
            }
        }

        within(
            problems,
            "api.max-body-size",
            &self.max_body_size,
            &ReadableSize::kb(1),
            &ReadableSize::mb(64),
        );
        within(
            problems,
            "api.max-watches",
            &self.max_watches,
            &0,
            &1_000_000,
        );
        within(
            problems,
            "api.idempotency-ttl",
            &self.idempotency_ttl,
            &ReadableDuration::secs(1),
            &ReadableDuration::hours(24),
        );
        within(
            problems,
            "api.record-quota",
            &self.record_quota,
            &ReadableSize::kb(1),
            &ReadableSize::gb(1024),
        );
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use crate::Config;

    #[test_case("api.addr = '127.0.0.1:0'\napi.allowed-hosts = ['kv', '*.example.com']" => 0; "valid")]
    #[test_case("api.addr = '20280'" => 1; "only a port")]
    #[test_case("api.allowed-hosts = ['kv:80', 'http://kv']" => 2; "port and scheme")]
    #[test_case("api.addr = '127.0.0.1:0'\nstorage.enable-ttl = true" => 1; "no transactions")]
    fn problems(file: &str) -> usize {
        let config = Config::from_toml(file).unwrap().config;
        config.validate().len()
    }
}
