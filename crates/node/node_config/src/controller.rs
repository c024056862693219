//! Online configuration changes: validation, persistence to the configuration file, and dispatch to
//! the components.
//!
//! 1. A change is a set of keys with new values. It is applied key by key to a copy of the current
//!    configuration, so that every unknown key, immutable key and invalid value is reported. The
//!    copy is then validated as a whole, as at startup.
//! 2. If there is any problem, nothing changes. Otherwise the change is written to the
//!    configuration file (if the node has one and the caller requests it). A failed write also
//!    rejects the change.
//! 3. Only then do the components receive the new configuration. Applying it cannot fail: every
//!    possible failure is caught by validation. So a change is atomic.
//!
//! Changes are serialized: the lock is held throughout. Each component registers the keys that it
//! handles, and an unregistered key cannot change. This module knows no component by name.

use std::path::PathBuf;

use online_config::{ConfigChange, ConfigValue, OnlineConfig as _};
use parking_lot::Mutex;
use serde_json::Value as Json;

use crate::file::write_keys;
use crate::tikv::own_name;
use crate::{Config, Error, Problem, Result};

/// Whether a change survives a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Persist {
    /// The change is written to the configuration file, if there is one.
    ToFile,
    /// The change applies only to this process.
    No,
}

/// Applies a new configuration to a component.
type Handler = Box<dyn Fn(&Config) + Send + Sync>;

struct Subscriber {
    keys: Vec<&'static str>,
    handler: Handler,
}

struct State {
    config: Config,
    parts: Vec<Subscriber>,
}

impl State {
    /// Returns whether a component handles changes of `key`.
    fn is_handled(&self, key: &str) -> bool {
        self.parts.iter().any(|part| part.keys.contains(&key))
    }
}

/// Holds the current configuration and the handlers for changes of it.
pub struct ConfigController {
    state: Mutex<State>,
    file: Option<PathBuf>,
}

impl ConfigController {
    /// Creates a controller for the initial `config`, which was read from `file` if that is set.
    pub fn new(config: Config, file: Option<PathBuf>) -> Self {
        ConfigController {
            state: Mutex::new(State {
                config,
                parts: Vec::new(),
            }),
            file,
        }
    }

    /// Returns the current configuration.
    pub fn config(&self) -> Config {
        self.state.lock().config.clone()
    }

    /// Calls `handler` after every change of one of `keys`. The handler must not call the
    /// controller.
    pub fn subscribe(
        &self,
        keys: &[&'static str],
        handler: impl Fn(&Config) + Send + Sync + 'static,
    ) {
        debug_assert!(
            keys.iter().all(|key| Config::ONLINE_KEYS.contains(key)),
            "{keys:?}"
        );
        self.state.lock().parts.push(Subscriber {
            keys: keys.to_vec(),
            handler: Box::new(handler),
        });
    }

    /// Calls `handler` after every change of an online key that starts with `prefix`.
    pub fn subscribe_prefix(
        &self,
        prefix: &str,
        handler: impl Fn(&Config) + Send + Sync + 'static,
    ) {
        let online_keys = Config::ONLINE_KEYS.iter().copied();
        let keys = Vec::from_iter(online_keys.filter(|key| key.starts_with(prefix)));
        assert!(!keys.is_empty(), "no key below {prefix} can change");

        self.subscribe(&keys, handler);
    }

    /// Drops all handlers, after which no key can change.
    pub fn close(&self) {
        let parts = std::mem::take(&mut self.state.lock().parts);
        // Dropped outside the lock, because the last handler may close an engine.
        drop(parts);
    }

    /// Returns what the configuration file says now, or `None` if there is none.
    pub fn read_file(&self) -> Result<Option<Config>> {
        let Some(file) = &self.file else {
            return Ok(None);
        };

        let loaded = Config::from_file(file)?;
        for warning in loaded.warnings {
            tracing::warn!("{warning}");
        }
        Ok(Some(loaded.config))
    }

    /// Records settings that their owner has applied, because that can fail.
    pub fn record_encryption(&self, settings: encryption::Config) {
        self.state.lock().config.security.encryption = settings;
    }

    /// Rereads the configuration file and applies the changed keys that can change online. Applies
    /// nothing if the file or one of those values is invalid.
    pub fn reload(&self) -> Result<()> {
        let Some(in_file) = self.read_file()? else {
            let allowed = "the server was started without a configuration file";
            return Err(Error::Invalid(vec![Problem::new(
                "(file)", "(none)", allowed,
            )]));
        };
        let change: serde_json::Map<String, Json> = {
            let state = self.state.lock();
            let differs = state.config.diff(&in_file).unwrap_or_default();
            let online = differs.into_iter().filter(|(key, _)| state.is_handled(key));
            online.map(|(key, value)| (key, json(&value))).collect()
        };
        self.change(&change, Persist::No)
    }

    /// Applies `change` atomically.
    pub fn change(&self, change: &serde_json::Map<String, Json>, persist: Persist) -> Result<()> {
        let renamed = change
            .iter()
            .map(|(key, value)| (own_name(key).to_owned(), value.clone()));
        let change = &serde_json::Map::from_iter(renamed);

        let mut state = self.state.lock();
        let (candidate, values) = attempt(&state, change)?;
        if let (Persist::ToFile, Some(file)) = (persist, &self.file) {
            write_keys(file, &values).map_err(|error| Error::Write {
                path: file.clone(),
                error,
            })?;
        }
        state.config = candidate;
        let touched = |part: &&Subscriber| part.keys.iter().any(|key| values.contains_key(*key));
        for part in state.parts.iter().filter(touched) {
            (part.handler)(&state.config);
        }
        for key in values.keys() {
            let value = change.get(key).unwrap_or(&Json::Null);
            tracing::info!(key, %value, "configuration changed");
        }
        Ok(())
    }
}

/// Returns the configuration with `change` applied, and the change converted to typed values.
fn attempt(
    state: &State,
    change: &serde_json::Map<String, Json>,
) -> Result<(Config, ConfigChange)> {
    let mut candidate = state.config.clone();
    let known = candidate.to_value().unwrap_or_default();
    let mut problems = Vec::new();
    let mut values = ConfigChange::new();
    for (key, value) in change {
        match typed(state, &known, key, value) {
            Err(allowed) => problems.push(Problem::new(key, &shown(value), allowed)),
            Ok(value) => {
                values.insert(key.clone(), value);
            }
        }
    }
    for (key, typed) in &values {
        let one = ConfigChange::from([(key.clone(), typed.clone())]);
        if let Err(error) = candidate.update(&one) {
            let allowed = match error {
                online_config::Error::InvalidValue { reason, .. } => reason,
                other => other.to_string(),
            };
            let value = change.get(key).map(shown).unwrap_or_default();
            problems.push(Problem::new(key, &value, allowed.trim_end()));
        }
    }
    if problems.is_empty() {
        problems = candidate.validate();
    }
    if problems.is_empty() {
        Ok((candidate, values))
    } else {
        Err(Error::Invalid(problems))
    }
}

/// Converts `value` to the type of `key`, or returns a description of the allowed values.
fn typed(
    state: &State,
    known: &ConfigChange,
    key: &str,
    value: &Json,
) -> std::result::Result<ConfigValue, String> {
    let Some(now) = known.get(key) else {
        let names = Vec::from_iter(known.keys().map(String::as_str));
        return Err(online_config::no_such_key(key, &names));
    };
    if !state.is_handled(key) {
        return Err("cannot be changed while the server runs".to_owned());
    }
    let typed = match value {
        Json::Bool(value) => ConfigValue::Bool(*value),
        Json::Number(number) => match (number.as_i64(), number.as_f64()) {
            (Some(integer), _) => ConfigValue::Integer(integer),
            (None, Some(value)) => ConfigValue::Float(value),
            (None, None) => return Err("must be a 64-bit number".to_owned()),
        },
        // TiKV's tools send every value as a string.
        Json::String(text) => match now {
            ConfigValue::Bool(_) => text.parse().map(ConfigValue::Bool).ok(),
            ConfigValue::Integer(_) => text.parse().map(ConfigValue::Integer).ok(),
            ConfigValue::Float(_) => text.parse().map(ConfigValue::Float).ok(),
            _ => None,
        }
        .unwrap_or_else(|| ConfigValue::String(text.clone())),
        Json::Null | Json::Array(_) | Json::Object(_) => {
            return Err("must be a string, a number, true or false".to_owned());
        }
    };
    Ok(match (typed, now) {
        // An integer for a floating-point key.
        (ConfigValue::Integer(integer), ConfigValue::Float(_)) => {
            ConfigValue::Float(integer as f64)
        }
        (typed, _) => typed,
    })
}

/// Converts the value of an online key to JSON; no online key is a list.
fn json(value: &ConfigValue) -> Json {
    match value {
        ConfigValue::Bool(value) => (*value).into(),
        ConfigValue::Integer(value) => (*value).into(),
        ConfigValue::Float(value) => (*value).into(),
        ConfigValue::String(value) => value.as_str().into(),
        ConfigValue::List(_) | ConfigValue::Unset => Json::Null,
    }
}

/// Formats a value for an error message, truncated if it is long.
fn shown(value: &Json) -> String {
    const LONGEST: usize = 200;
    let mut text = match value {
        Json::String(text) => text.clone(),
        other => other.to_string(),
    };
    if let Some((end, _)) = text.char_indices().nth(LONGEST) {
        text.truncate(end);
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests;
