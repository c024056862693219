//! The `[security]` sections: TLS, the redaction of logs, and encryption at rest.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Problem;

/// `[security]`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct SecurityConfig {
    /// TLS certificates and allowed clients.
    #[serde(flatten)]
    pub tls: security::Config,
    /// Whether the server may listen beyond loopback without TLS. Every program that reaches one of
    /// its ports can then read and change all data, and `tikv-ctl status` says so. It has no effect
    /// with TLS.
    pub insecure: bool,
    /// Redaction of keys and values in the log: `false` prints them, `true` replaces them with `?`,
    /// and `"marker"` encloses them in markers. `"auto"` is `true` with encryption at rest, and
    /// else `false`.
    #[schemars(with = "serde_json::Value")]
    pub redact_info_log: RedactInfoLog,
    /// Common names or subject alternative names in the certificates of the other stores and PD
    /// members. Once the cluster enforces roles, only these may act as its servers, and they may do
    /// everything. The common name of this server's own certificate always counts.
    pub node_names: BTreeSet<String>,
    /// Encryption at rest.
    pub encryption: encryption::Config,
}

/// The value of [`SecurityConfig::redact_info_log`]: a boolean or a mode name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, expecting = "must be true, false or \"marker\"")]
pub enum RedactInfoLog {
    /// Redaction on or off.
    Switch(bool),
    /// A named mode.
    Mode(RedactName),
}

/// The mode names of [`RedactInfoLog::Mode`], parsed case-insensitively.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", try_from = "String")]
pub enum RedactName {
    /// Like `true`.
    On,
    /// Like `false`.
    Off,
    /// Encloses keys and values in markers.
    Marker,
    /// Like `true` on a server that encrypts its data, and else like `false`.
    Auto,
}

impl TryFrom<String> for RedactName {
    type Error = logger::InvalidRedactMode;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        if text.eq_ignore_ascii_case("auto") {
            return Ok(RedactName::Auto);
        }

        Ok(match text.parse()? {
            logger::RedactMode::Off => RedactName::Off,
            logger::RedactMode::On => RedactName::On,
            logger::RedactMode::Marker => RedactName::Marker,
        })
    }
}

impl Default for RedactInfoLog {
    fn default() -> Self {
        RedactInfoLog::Mode(RedactName::Auto)
    }
}

impl SecurityConfig {
    pub(crate) fn validate(&self, problems: &mut Vec<Problem>) {
        for problem in self.tls.validate() {
            let key = format!("security.{}", problem.key);
            problems.push(Problem::new(&key, &problem.value, problem.allowed));
        }

        problems.extend(encryption_problems(&self.encryption));

        if !self.node_names.is_empty() && !self.tls.is_enabled() {
            problems.push(Problem::new(
                "security.node-names",
                &format!("{:?}", self.node_names),
                "without ca-path, cert-path and key-path no server presents a certificate",
            ));
        }
    }

    /// Returns the redaction mode of the log.
    pub fn redact_mode(&self) -> logger::RedactMode {
        match self.redact_info_log {
            RedactInfoLog::Switch(false) | RedactInfoLog::Mode(RedactName::Off) => {
                logger::RedactMode::Off
            }
            RedactInfoLog::Switch(true) | RedactInfoLog::Mode(RedactName::On) => {
                logger::RedactMode::On
            }
            RedactInfoLog::Mode(RedactName::Marker) => logger::RedactMode::Marker,
            // The log is a plain file, and would show what the encryption hides.
            RedactInfoLog::Mode(RedactName::Auto) if self.encryption.is_enabled() => {
                logger::RedactMode::On
            }
            RedactInfoLog::Mode(RedactName::Auto) => logger::RedactMode::Off,
        }
    }
}

/// Returns the invalid settings of `[security.encryption]`, under their full keys.
pub fn encryption_problems(settings: &encryption::Config) -> Vec<Problem> {
    let with_section = |problem: online_config::ConfigProblem| {
        let key = format!("security.encryption.{}", problem.key);
        Problem::new(&key, &problem.value, problem.allowed)
    };

    settings.validate().into_iter().map(with_section).collect()
}
