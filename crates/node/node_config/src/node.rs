//! [`NodeConfig`]: [`Config`] and [`ExtraConfig`] as one configuration file.
//!
//! Serialization merges the two into one table, and deserialization splits that table by key. So
//! the loader, the reference and online changes see one set of keys, and never ask which struct has
//! one. No key may be a field of both.

use std::path::Path;

use online_config::OnlineConfig;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use toml::{Table, Value};

use super::{Config, ExtraConfig, Loaded, Problem, load};
use crate::{Error, Result};

/// All settings of a node, as `tikv-server` reads them from its configuration file.
///
/// Code reads it by topic, through the sections of [`Config`], to which it dereferences, and
/// through its own methods. `server::NodeBuilder::from` starts a node with it.
///
/// # Examples
///
/// ```
/// use online_config::ReadableSize;
/// use node_config::NodeConfig;
///
/// let text = r#"
///     [server]
///     addr = "127.0.0.1:20161"
///     status-max-body-size = "256KiB"
/// "#;
/// let config = NodeConfig::from_toml(text)?.config;
///
/// assert_eq!(config.server.addr, "127.0.0.1:20161");
/// assert_eq!(config.status_max_body_size(), ReadableSize::kb(256));
/// assert!(config.validate().is_empty());
/// # Ok::<(), node_config::Error>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct NodeConfig {
    /// The settings whose structs are exhaustive, and so never gain a field.
    pub base: Config,
    /// All other settings.
    pub extra: ExtraConfig,
}

impl NodeConfig {
    /// Parses a configuration from TOML text, on top of the defaults. An unknown key is a warning.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Config`] with every value that does not parse. Ranges are left to
    /// [`validate`](Self::validate).
    pub fn from_toml(text: &str) -> Result<Loaded<NodeConfig>> {
        let mut loaded: Loaded<NodeConfig> = load::load(text).map_err(Error::Config)?;
        loaded.config.base.reconcile(&mut loaded.warnings);
        Ok(loaded)
    }

    /// Reads a configuration file.
    ///
    /// # Errors
    ///
    /// Returns [`Error::ReadConfig`], or the errors of [`from_toml`](Self::from_toml).
    pub fn from_file(path: &Path) -> Result<Loaded<NodeConfig>> {
        NodeConfig::from_toml(&load::read(path)?)
    }

    /// Returns all invalid values; the list is empty if the configuration is valid.
    pub fn validate(&self) -> Vec<Problem> {
        let mut problems = self.base.validate();
        self.extra.validate(&self.base.storage, &mut problems);
        self.extra
            .security
            .validate(&self.base.security.tls, &mut problems);

        if self.extra.server.wait_for_init && self.base.pd.initial_cluster.is_empty() {
            let text = "has no effect without `pd.initial-cluster`";
            problems.push(Problem::new("server.wait-for-init", "true", text));
        }
        problems
    }

    /// Returns the configuration with derived values filled in, as [`Config::effective`] does.
    pub fn effective(&self) -> NodeConfig {
        let mut extra = self.extra.clone();
        extra.cdc = self.effective_cdc();

        NodeConfig {
            base: self.base.effective(),
            extra,
        }
    }

    /// Serializes the configuration as TOML.
    pub fn to_toml(&self) -> String {
        // Every field is a string, a number, a boolean or a table of these.
        toml::to_string(self).unwrap_or_default()
    }
}

/// Gives all other settings their defaults.
impl From<Config> for NodeConfig {
    fn from(base: Config) -> Self {
        NodeConfig {
            base,
            extra: ExtraConfig::default(),
        }
    }
}

impl OnlineConfig for NodeConfig {
    const ONLINE_KEYS: &'static [&'static str] = &{
        let mut keys = [""; Config::ONLINE_KEYS.len() + ExtraConfig::ONLINE_KEYS.len()];

        let (base_keys, extra_keys) = keys.split_at_mut(Config::ONLINE_KEYS.len());
        base_keys.copy_from_slice(Config::ONLINE_KEYS);
        extra_keys.copy_from_slice(ExtraConfig::ONLINE_KEYS);

        keys
    };
}

impl Serialize for NodeConfig {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        let mut table = Table::try_from(&self.base).map_err(ser::Error::custom)?;
        let extra = Table::try_from(&self.extra).map_err(ser::Error::custom)?;

        merge(&mut table, extra);
        table.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for NodeConfig {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        let mut table = Table::deserialize(deserializer)?;

        // The keys must leave the table, because `[rocksdb]` rejects those that it does not know.
        let extra_defaults = Table::try_from(ExtraConfig::default()).map_err(de::Error::custom)?;
        let extra = split_off(&mut table, &extra_defaults, "");

        let invalid = |error: toml::de::Error| de::Error::custom(error.message());
        Ok(NodeConfig {
            base: table.try_into().map_err(invalid)?,
            extra: extra.try_into().map_err(invalid)?,
        })
    }
}

/// Adds the keys of `other` to `table`. A section that both have gets the keys of both.
fn merge(table: &mut Table, other: Table) {
    for (name, value) in other {
        match (table.get_mut(&name), value) {
            (Some(Value::Table(section)), Value::Table(other_section)) => {
                merge(section, other_section);
            }
            (_, value) => {
                table.insert(name, value);
            }
        }
    }
}

/// Removes the keys that `template` has from `table`, and returns them with their values. Both
/// are the section whose keys begin with `prefix`.
fn split_off(table: &mut Table, template: &Table, prefix: &str) -> Table {
    let mut taken = Table::new();

    for (name, default) in template {
        let Some(value) = table.remove(name) else {
            continue;
        };

        let key = format!("{prefix}{name}");
        let is_section = !load::FREE_TABLES.contains(&key.as_str());

        let value = match (value, default) {
            // An empty default is no section, but a value with user-defined keys.
            (Value::Table(mut section), Value::Table(keys)) if is_section && !keys.is_empty() => {
                let taken_keys = split_off(&mut section, keys, &format!("{key}."));
                if !section.is_empty() {
                    table.insert(name.clone(), Value::Table(section));
                }
                Value::Table(taken_keys)
            }
            (value, _) => value,
        };
        taken.insert(name.clone(), value);
    }

    taken
}

#[cfg(test)]
mod tests;
