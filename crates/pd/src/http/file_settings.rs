//! The `[replication]` and `[schedule]` sections of a configuration file. As in upstream PD they
//! give a new cluster its first settings, and `/config` changes them afterwards.

use pd_core::change::Change;
use pd_core::state::PdState;
use serde_json::Value;

use super::placement_settings::has_effect;
use super::settings::{self, Overrides};

/// The validated settings of a configuration file.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FileSettings(Overrides);

impl FileSettings {
    /// Adds the key `name` of `section`. Returns a warning if the key has no effect.
    ///
    /// # Errors
    ///
    /// Fails with the reason if the value is invalid.
    fn insert(
        &mut self,
        section: &str,
        name: &str,
        value: Value,
    ) -> Result<Option<String>, String> {
        let key = format!("{section}.{name}");
        if !has_effect(&key) {
            let known = settings::effective(&Overrides::new());
            return Ok(Some(match known.get(section).and_then(|it| it.get(name)) {
                Some(_) => format!("{key} has no effect"),
                None => format!("unknown key {key:?}"),
            }));
        }
        self.0
            .extend(settings::check([(key, value)].into_iter().collect(), None)?);
        Ok(None)
    }

    /// Adds the keys of `section`, a table. Returns the warnings, and the invalid keys with their
    /// values and the reasons.
    pub fn extend(
        &mut self,
        section: &str,
        table: &impl serde::Serialize,
    ) -> (Vec<String>, Vec<[String; 3]>) {
        let (mut warnings, mut invalid) = (Vec::new(), Vec::new());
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

    /// Plans storing the settings if the cluster is new. Otherwise returns those that differ.
    pub(crate) fn plan(
        self,
        state: &PdState,
        cluster_id: u64,
    ) -> crate::Result<(Vec<Change>, Vec<String>)> {
        let stored = settings::stored(state.etcd(), cluster_id);
        // A recovered PD has lost its settings, but knows no store yet either.
        if state.stores().iter().next().is_none() && !self.0.is_empty() {
            let changes = settings::plan(state.etcd(), cluster_id, self.0)?;
            return Ok((changes.into_iter().map(Change::Etcd).collect(), Vec::new()));
        }
        let (ours, theirs) = (settings::effective(&self.0), settings::effective(&stored));
        let differs = |key: &String| {
            let parts = key.split_once('.');
            parts.is_some_and(|(section, name)| ours[section][name] != theirs[section][name])
        };
        Ok((Vec::new(), self.0.into_keys().filter(differs).collect()))
    }
}
