//! The keys of `[security.encryption]`. They are TiKV's, except for the master key of a program and
//! the choices of plain text. This module reads no file.

use std::path::PathBuf;

use online_config::{ConfigProblem, ReadableDuration};
use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

const ROTATION_PERIOD_DEFAULT: ReadableDuration = ReadableDuration::hours(7 * 24);
/// Each rotation adds a key for good, and rewrites the whole key file.
const ROTATION_PERIOD_MIN: ReadableDuration = ReadableDuration::secs(1);

/// How new files are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Method {
    /// Without encryption.
    #[default]
    #[serde(alias = "")]
    Plaintext,
    /// AES in counter mode, with keys of 128 bits.
    Aes128Ctr,
    /// AES in counter mode, with keys of 192 bits.
    Aes192Ctr,
    /// AES in counter mode, with keys of 256 bits.
    Aes256Ctr,
}

/// Where a master key comes from. A file or a program yields it as 64 hexadecimal digits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case", from = "MasterKeyTable")]
#[non_exhaustive]
pub enum MasterKeyConfig {
    /// There is none.
    #[default]
    Plaintext,
    /// A file, which belongs on another disk than the data.
    File {
        /// The path of the file.
        path: PathBuf,
    },
    /// The first line that a program prints, such as the client of a KMS.
    Program {
        /// The program and its arguments. No shell interprets them. They are visible in the list of
        /// processes and in the configuration, so they must hold no secret.
        command: Vec<String>,
    },
    /// TiKV's built-in KMS clients. A configuration may name one for as long as no key is needed.
    Kms,
}

/// A master key as files have it. Those of TiKV and PD may leave the table empty, or list the keys
/// of all types with empty values. [`Config::validate`] finds a key that a cipher lacks.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct MasterKeyTable {
    #[serde(rename = "type")]
    kind: MasterKeyKind,
    path: PathBuf,
    command: Vec<String>,

    // The keys of TiKV's KMS clients, which have no effect here.
    #[serde(rename = "key-id")]
    _key_id: IgnoredAny,
    #[serde(rename = "region")]
    _region: IgnoredAny,
    #[serde(rename = "endpoint")]
    _endpoint: IgnoredAny,
    #[serde(rename = "vendor")]
    _vendor: IgnoredAny,
    #[serde(rename = "aws")]
    _aws: IgnoredAny,
    #[serde(rename = "azure")]
    _azure: IgnoredAny,
    #[serde(rename = "gcp")]
    _gcp: IgnoredAny,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum MasterKeyKind {
    #[default]
    #[serde(alias = "")]
    Plaintext,
    File,
    Program,
    Kms,
}

impl From<MasterKeyTable> for MasterKeyConfig {
    fn from(table: MasterKeyTable) -> MasterKeyConfig {
        let MasterKeyTable {
            kind,
            path,
            command,
            ..
        } = table;

        match kind {
            MasterKeyKind::Plaintext => MasterKeyConfig::Plaintext,
            MasterKeyKind::File => MasterKeyConfig::File { path },
            MasterKeyKind::Program => MasterKeyConfig::Program { command },
            MasterKeyKind::Kms => MasterKeyConfig::Kms,
        }
    }
}

/// The settings of encryption at rest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct Config {
    /// The cipher of new files: `plaintext`, `aes128-ctr`, `aes192-ctr` or `aes256-ctr`. A change
    /// leaves existing files as they are.
    #[schemars(with = "String")]
    pub data_encryption_method: Method,
    /// The age at which a data key is replaced for new files.
    pub data_key_rotation_period: ReadableDuration,
    /// The key that wraps the data keys.
    #[schemars(with = "serde_json::Value")]
    pub master_key: MasterKeyConfig,
    /// The key that wrapped them before. It is needed until the server has rewrapped them once.
    #[schemars(with = "serde_json::Value")]
    pub previous_master_key: MasterKeyConfig,
    /// Whether a server without a cipher may decrypt its encrypted files, and may join an encrypted
    /// cluster. Set it to turn encryption off.
    pub allow_plaintext_data: bool,
    /// Whether a store with a cipher writes backups and logs that have no key.
    pub allow_plaintext_backups: bool,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            data_encryption_method: Method::Plaintext,
            data_key_rotation_period: ROTATION_PERIOD_DEFAULT,
            master_key: MasterKeyConfig::default(),
            previous_master_key: MasterKeyConfig::default(),
            allow_plaintext_data: false,
            allow_plaintext_backups: false,
        }
    }
}

impl Method {
    /// Returns the name in a configuration file.
    pub fn name(self) -> &'static str {
        match self {
            Method::Plaintext => "plaintext",
            Method::Aes128Ctr => "aes128-ctr",
            Method::Aes192Ctr => "aes192-ctr",
            Method::Aes256Ctr => "aes256-ctr",
        }
    }
}

impl Config {
    /// Returns whether new files are encrypted.
    pub fn is_enabled(&self) -> bool {
        self.data_encryption_method != Method::Plaintext
    }

    /// Returns whether the store rejects a backup or a log that has no key.
    pub fn backups_need_key(&self) -> bool {
        self.is_enabled() && !self.allow_plaintext_backups
    }

    /// Returns every invalid setting.
    pub fn validate(&self) -> Vec<ConfigProblem> {
        let mut problems = Vec::new();
        if !self.is_enabled() {
            // An operator that names a master key expects encryption, and has missed the cipher.
            if self.master_key != MasterKeyConfig::Plaintext && !self.allow_plaintext_data {
                problems.push(ConfigProblem {
                    key: "data-encryption-method",
                    value: "\"plaintext\"".to_owned(),
                    allowed: "a cipher such as \"aes256-ctr\", or else the server would write \
                              plain text despite its master key; to turn encryption off, set \
                              allow-plaintext-data = true"
                        .to_owned(),
                });
            }
            return problems;
        }

        let usable_types = "a cipher needs \"file\", or \"program\" with the client of a KMS";
        let unusable = match &self.master_key {
            MasterKeyConfig::Plaintext => Some(("master-key.type", "\"plaintext\"", usable_types)),
            MasterKeyConfig::Kms => Some(("master-key.type", "\"kms\"", usable_types)),
            MasterKeyConfig::File { path } if path.as_os_str().is_empty() => {
                Some(("master-key.path", "\"\"", "the path of the key's file"))
            }
            MasterKeyConfig::Program { command } if command.is_empty() => {
                Some(("master-key.command", "[]", "a program and its arguments"))
            }
            MasterKeyConfig::File { .. } | MasterKeyConfig::Program { .. } => None,
        };
        if let Some((key, value, allowed)) = unusable {
            problems.push(ConfigProblem {
                key,
                value: value.to_owned(),
                allowed: allowed.to_owned(),
            });
        }

        if self.data_key_rotation_period < ROTATION_PERIOD_MIN {
            problems.push(ConfigProblem {
                key: "data-key-rotation-period",
                value: self.data_key_rotation_period.to_string(),
                allowed: format!("at least {ROTATION_PERIOD_MIN}"),
            });
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    const CIPHER: &str = "data-encryption-method = 'aes256-ctr'\n";

    #[test_case("", &["master-key.type"])]
    #[test_case("master-key = {}", &["master-key.type"])]
    #[test_case("master-key = { type = '', path = '', key-id = '' }", &["master-key.type"])]
    #[test_case("master-key = { path = 'key' }", &["master-key.type"])]
    #[test_case("master-key = { type = 'file' }", &["master-key.path"])]
    #[test_case("master-key = { type = 'program' }", &["master-key.command"])]
    #[test_case("master-key = { type = 'kms', key-id = 'a', region = 'b' }", &["master-key.type"])]
    #[test_case("master-key = { type = 'file', path = 'key' }", &[])]
    #[test_case("master-key = { type = 'program', command = ['cat', 'key'] }", &[])]
    #[test_case("data-key-rotation-period = '0s'", &["master-key.type", "data-key-rotation-period"])]
    fn settings_are_checked_only_with_a_cipher(settings: &str, expected: &[&str]) {
        let plain = format!("allow-plaintext-data = true\n{settings}");
        let plain: Config = toml::from_str(&plain).unwrap();
        assert_eq!(plain.validate(), []);

        let encrypted: Config = toml::from_str(&format!("{CIPHER}{settings}")).unwrap();
        let keys = Vec::from_iter(encrypted.validate().into_iter().map(|problem| problem.key));
        assert_eq!(keys, expected);
    }

    #[test]
    fn unknown_key_of_a_master_key_is_rejected() {
        let settings = "master-key = { type = 'file', path = 'key', passphrase = 'secret' }";
        let error = toml::from_str::<Config>(settings).unwrap_err();

        assert!(
            error.to_string().contains("unknown field `passphrase`"),
            "{error}"
        );
    }

    #[test_case("", &[])]
    #[test_case("previous-master-key = { type = 'file', path = 'key' }", &[])]
    #[test_case("master-key = { type = 'file', path = 'key' }", &["data-encryption-method"])]
    fn master_key_needs_a_cipher(settings: &str, expected: &[&str]) {
        let config: Config = toml::from_str(settings).unwrap();

        let keys = Vec::from_iter(config.validate().into_iter().map(|problem| problem.key));
        assert_eq!(keys, expected);
    }

    #[test_case("master-key = { type = 'fil', path = 'key' }", "`file`")]
    #[test_case("data-encryption-method = 'sm4-ctr'", "`aes128-ctr`")]
    fn mistake_is_rejected_with_what_is_expected(settings: &str, expected: &str) {
        let error = toml::from_str::<Config>(settings).unwrap_err();

        assert!(error.message().contains(expected), "{error}");
    }
}
