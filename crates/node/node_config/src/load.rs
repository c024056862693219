//! Parses TOML text into a configuration, one key at a time.
//!
//! Each key of the file is applied to the defaults separately. This finds every invalid value, not
//! only the first, and reports each with its full key, its value and what was expected.
//!
//! An unknown key is an error: the server would otherwise run with the default of the key that was
//! meant, on another directory or as a cluster of its own. A key of TiKV is only a warning, so that
//! a file written for TiKV starts this server (see `tikv`), unless it requests an unsupported
//! guarantee, such as another engine.

use std::path::Path;

use toml::{Table, Value};

use super::{Config, Problem, tikv};
use crate::Error;

/// Keys that request an unsupported feature and are unsafe to ignore: the key, the one value that
/// is accepted, and the error message.
const REJECTED: &[(&str, Option<&str>, &str)] = &[
    ("storage.engine", Some("raft-kv"), "only \"raft-kv\""),
    (
        "rocksdb.block-cache-size",
        None,
        "set storage.block-cache.capacity",
    ),
];

/// Tables that are one value: their keys are user-defined, or depend on their `type`.
const FREE_TABLES: &[&str] = &[
    "server.labels",
    "replication",
    "schedule",
    "security.encryption.master-key",
    "security.encryption.previous-master-key",
];

/// A configuration loaded from a file, with the warnings about that file.
#[derive(Debug)]
pub struct Loaded {
    /// The defaults, overridden by the file's values.
    pub config: Config,
    /// The values that were adjusted, and the keys of TiKV that have no effect.
    pub warnings: Vec<String>,
}

/// Returns the text of a configuration file.
pub(crate) fn read(path: &Path) -> crate::Result<String> {
    online_config::read_text(path).map_err(|error| Error::Read {
        path: path.to_owned(),
        error,
    })
}

/// Parses `text` on top of the defaults.
pub(crate) fn load(text: &str) -> Result<Loaded, Vec<Problem>> {
    let file = text.parse::<Table>().map_err(|error| {
        let reason = format!("TOML: {}", error.to_string().trim_end());
        vec![Problem::new("(file)", "(text)", reason)]
    })?;
    let defaults = Table::try_from(Config::default())
        .map_err(|error| vec![Problem::new("(defaults)", "(built in)", error.to_string())])?;
    let known = leaves(&defaults);
    let names: Vec<&str> = known.iter().map(|(name, _)| name.as_str()).collect();

    let mut accepted = defaults.clone();
    let mut warnings = Vec::new();
    let mut problems = Vec::new();
    let mut keys_of_tikv = Vec::new();
    for (key, value) in tikv::renamed(leaves(&file), &mut warnings) {
        if !is_known(&key, &value, &known)
            && let Some(reason) = rejection(&key, &value)
        {
            problems.push(Problem::new(&key, &shown(&value), reason));
            continue;
        }
        let value = tikv::clamped(&key, value, &mut warnings);
        if is_known(&key, &value, &known) {
            let mut candidate = defaults.clone();
            put(&mut candidate, &key, value.clone());
            match candidate.try_into::<Config>() {
                Ok(_) => put(&mut accepted, &key, value),
                Err(error) => problems.push(Problem::new(&key, &shown(&value), cause(&error))),
            }
        } else if is_rejectable(&key) {
            continue;
        } else if tikv::is_key_of_tikv(&key) {
            keys_of_tikv.push(key);
        } else {
            let reason = tikv::no_such_key(&key, &names);
            problems.push(Problem::new(&key, &shown(&value), reason));
        }
    }

    warnings.extend(tikv::without_effect(&keys_of_tikv, &names));
    if !problems.is_empty() {
        return Err(problems);
    }
    let config = accepted
        .try_into()
        .map_err(|error: toml::de::Error| vec![Problem::new("(file)", "(all)", cause(&error))])?;
    Ok(Loaded { config, warnings })
}

/// Flattens a table into `section.key` and value. Arrays and `FREE_TABLES` count as values.
pub(crate) fn leaves(table: &Table) -> Vec<(String, Value)> {
    fn collect_leaves(prefix: &str, table: &Table, found: &mut Vec<(String, Value)>) {
        for (name, value) in table {
            let key = if prefix.is_empty() {
                name.clone()
            } else {
                format!("{prefix}.{name}")
            };
            match value {
                Value::Table(inner) if !FREE_TABLES.contains(&key.as_str()) => {
                    collect_leaves(&key, inner, found);
                }
                _ => found.push((key, value.clone())),
            }
        }
    }
    let mut found = Vec::new();
    collect_leaves("", table, &mut found);
    found
}

fn put(table: &mut Table, key: &str, value: Value) {
    match key.split_once('.') {
        None => {
            table.insert(key.to_owned(), value);
        }
        Some((section, rest)) => {
            let inner = table
                .entry(section.to_owned())
                .or_insert_with(|| Value::Table(Table::new()));
            if let Value::Table(inner) = inner {
                put(inner, rest, value);
            }
        }
    }
}

/// Returns whether the defaults contain `key`, or `key` names a section (in which case it is a
/// value of the wrong type, not an unknown key).
fn is_known(key: &str, value: &Value, known: &[(String, Value)]) -> bool {
    let section = format!("{key}.");
    known.iter().any(|(name, _)| {
        name == key || (!matches!(value, Value::Table(_)) && name.starts_with(&section))
    })
}

fn rejection(key: &str, value: &Value) -> Option<String> {
    REJECTED.iter().find_map(|(name, harmless, reason)| {
        let is_requested = *harmless != Some(shown(value).trim_matches('"'));
        (*name == key && is_requested).then(|| (*reason).to_owned())
    })
}

fn is_rejectable(key: &str) -> bool {
    REJECTED.iter().any(|(name, _, _)| *name == key)
}

/// Formats a value for an error message, truncated if it is long.
pub(crate) fn shown(value: &Value) -> String {
    const LONGEST: usize = 200;
    let mut text = value.to_string();
    if let Some((end, _)) = text.char_indices().nth(LONGEST) {
        text.truncate(end);
        text.push('…');
    }
    text
}

/// Returns the error message without its position, which refers to a generated table.
fn cause(error: &toml::de::Error) -> String {
    error.message().trim_end().to_owned()
}
