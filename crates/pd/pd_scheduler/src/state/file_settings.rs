//! The `[replication]` and `[schedule]` sections of a configuration file. As in upstream PD they
//! give a new cluster its first settings, and `/config` changes them afterwards.

use pd_core::change::Change;
use pd_core::state::PdState;
use serde_json::Value;

use super::known_settings;
use super::placement_settings::has_effect;
use super::settings::{self, Overrides};
use crate::error::Error;

/// The keys that upstream PD takes in these sections of its file, beside the settings of `/config`.
/// Most are deprecated.
const FILE_ONLY_KEYS: [&str; 13] = [
    "schedule.affinity-schedule-limit",
    "schedule.disable-location-replacement",
    "schedule.disable-make-up-replica",
    "schedule.disable-raft-learner",
    "schedule.disable-remove-down-replica",
    "schedule.disable-remove-extra-replica",
    "schedule.disable-replace-offline-replica",
    "schedule.schedulers",
    "schedule.schedulers-payload",
    "schedule.schedulers-v2",
    "schedule.store-balance-rate",
    "schedule.store-limit",
    "schedule.store-limit-mode",
];

/// The validated settings of a configuration file.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FileSettings(Overrides);

impl FileSettings {
    /// Adds the key `name` of `section`. Returns a warning if the key has no effect.
    ///
    /// # Errors
    ///
    /// Fails with the reason if upstream PD has no such key, or the value is invalid.
    fn insert(
        &mut self,
        section: &str,
        name: &str,
        value: Value,
    ) -> Result<Option<String>, String> {
        let key = format!("{section}.{name}");
        if !has_effect(&key) {
            let known = keys_of_pd();
            if known.contains(&key) {
                return Ok(Some(format!("{key} has no effect")));
            }

            let known = Vec::from_iter(known.iter().map(String::as_str));
            return Err(online_config::no_such_key(&key, &known));
        }

        let requested = [(key, value)].into_iter().collect();
        let overrides = settings::check(requested, None).map_err(|error| error.to_string())?;
        self.0.extend(overrides);
        Ok(None)
    }

    /// Adds the keys of `section`, a table. Returns the warnings, and the invalid keys with their
    /// values and the reasons.
    pub fn extend(
        &mut self,
        section: &str,
        table: &impl serde::Serialize,
    ) -> (Vec<String>, Vec<[String; 3]>) {
        let mut warnings = Vec::new();
        let mut invalid = Vec::new();

        let table = serde_json::to_value(table).unwrap_or_default();
        for (name, value) in table.as_object().into_iter().flatten() {
            match self.insert(section, name, value.clone()) {
                Ok(warning) => warnings.extend(warning),
                Err(reason) => {
                    invalid.push([format!("{section}.{name}"), value.to_string(), reason])
                }
            }
        }
        (warnings, invalid)
    }
}

/// Returns the keys that upstream PD has in `[replication]` and `[schedule]`.
fn keys_of_pd() -> Vec<String> {
    let mut keys = Vec::from_iter(FILE_ONLY_KEYS.map(str::to_owned));

    for (section, settings) in [
        ("replication", known_settings::replication()),
        ("schedule", known_settings::schedule()),
    ] {
        keys.extend(
            settings
                .iter()
                .map(|(name, ..)| format!("{section}.{name}")),
        );
    }
    keys
}

/// Plans storing the settings if the cluster is new. Otherwise returns the names of those that
/// differ from the cluster's.
pub fn plan(
    from_file: FileSettings,
    state: &PdState,
    cluster_id: u64,
) -> crate::error::Result<(Vec<Change>, Vec<String>)> {
    let FileSettings(from_file) = from_file;
    let stored = match settings::stored(state.etcd(), cluster_id) {
        // PD must start, because an operator repairs the document through PD. The scheduler
        // reports it.
        Err(Error::Corrupt(_)) => return Ok((Vec::new(), Vec::new())),
        stored => stored?,
    };

    // A recovered PD has lost its settings, but knows no store yet either.
    let is_new_cluster = state.stores().iter().next().is_none();
    if is_new_cluster && !from_file.is_empty() {
        let changes = settings::plan(state.etcd(), cluster_id, from_file)?;
        return Ok((changes, Vec::new()));
    }

    let file_values = settings::effective(&from_file);
    let cluster_values = settings::effective(&stored);
    let differs = |key: &String| {
        key.split_once('.').is_some_and(|(section, name)| {
            file_values[section][name] != cluster_values[section][name]
        })
    };
    Ok((Vec::new(), from_file.into_keys().filter(differs).collect()))
}
