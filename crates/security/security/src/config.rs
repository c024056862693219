//! The TLS keys of `[security]`. They are the same as in TiKV, except for the list of subject
//! alternative names. This module does not read the files.

use std::collections::BTreeSet;

use online_config::ConfigProblem;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Certificate paths and client allow lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct Config {
    /// Path of the PEM file with the CA certificates that are trusted for clients and other
    /// servers. An empty path disables TLS. Set it together with `cert-path` and `key-path`; every
    /// port then uses TLS, and gRPC clients must present a certificate signed by one of these CAs.
    pub ca_path: String,
    /// Path of the PEM file with this server's certificate, followed by its intermediate
    /// certificates. The server also presents it as a client certificate. Files replaced at runtime
    /// take effect with the next connection.
    pub cert_path: String,
    /// Path of the PEM file with the unencrypted private key of the certificate. Only the server's
    /// user should be able to read it.
    pub key_path: String,
    /// Common names of the client certificates that may connect, matched exactly. An empty list
    /// allows any common name. Set it if the CA also signs certificates for other services.
    pub cert_allowed_cn: BTreeSet<String>,
    /// Subject alternative names (DNS names, IP addresses or URIs, as written in the certificate)
    /// of the client certificates that may connect; one match is enough. An empty list allows any
    /// name. If `cert-allowed-cn` is also set, a client must pass both lists.
    pub cert_allowed_san: BTreeSet<String>,
}

impl Config {
    /// Returns whether certificates are configured.
    pub fn is_enabled(&self) -> bool {
        self.paths().iter().all(|(_, path)| !path.is_empty())
    }

    /// Returns every invalid setting.
    pub fn validate(&self) -> Vec<ConfigProblem> {
        let paths = self.paths();
        if self.is_enabled() {
            return Vec::new();
        }
        if paths.iter().any(|(_, path)| !path.is_empty()) {
            let missing = paths.iter().filter(|(_, path)| path.is_empty());
            return missing
                .map(|(key, path)| ConfigProblem {
                    key,
                    value: format!("{path:?}"),
                    allowed: "ca-path, cert-path and key-path are set together or not at all"
                        .to_owned(),
                })
                .collect();
        }
        let lists = [
            ("cert-allowed-cn", &self.cert_allowed_cn),
            ("cert-allowed-san", &self.cert_allowed_san),
        ];
        let set = lists.into_iter().filter(|(_, list)| !list.is_empty());
        set.map(|(key, list)| ConfigProblem {
            key,
            value: format!("{list:?}"),
            allowed: "without ca-path, cert-path and key-path no client presents a certificate"
                .to_owned(),
        })
        .collect()
    }

    fn paths(&self) -> [(&'static str, &str); 3] {
        [
            ("ca-path", &self.ca_path),
            ("cert-path", &self.cert_path),
            ("key-path", &self.key_path),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(text: &str) -> Vec<&'static str> {
        let config: Config = toml::from_str(text).unwrap();
        config
            .validate()
            .iter()
            .map(|problem| problem.key)
            .collect()
    }

    #[test]
    fn files_come_together() {
        assert_eq!(problems(""), Vec::<&str>::new());
        assert!(!Config::default().is_enabled());
        let all = "ca-path = 'a'\ncert-path = 'b'\nkey-path = 'c'";
        assert_eq!(problems(all), Vec::<&str>::new());
        assert_eq!(problems("ca-path = 'a'"), ["cert-path", "key-path"]);
        assert_eq!(problems("cert-path = 'b'\nkey-path = 'c'"), ["ca-path"]);
    }

    #[test]
    fn allow_list_without_certificates_is_rejected() {
        assert_eq!(problems("cert-allowed-cn = ['a']"), ["cert-allowed-cn"]);
        assert_eq!(problems("cert-allowed-san = ['a']"), ["cert-allowed-san"]);
        let all = "ca-path = 'a'\ncert-path = 'b'\nkey-path = 'c'\ncert-allowed-cn = ['x']";
        assert_eq!(problems(all), Vec::<&str>::new());
    }
}
