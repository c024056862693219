//! The environment variables from which a process takes its own endpoints and credentials.

use std::collections::BTreeMap;

/// A copy of the environment variables. An empty variable counts as unset.
#[derive(Clone, Default)]
pub struct Environment(BTreeMap<String, String>);

impl Environment {
    /// Copies the variables of this process.
    #[must_use]
    pub fn of_process() -> Environment {
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });

        variables.collect()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns the first of the variables `names` that is set.
    pub(crate) fn first_of(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.get(name))
    }

    /// Returns the variables that start with `prefix` and name a setting of `object_store`.
    pub(crate) fn settings<K: std::str::FromStr>(&self, prefix: &str) -> Vec<(K, &str)> {
        let variables = self.0.iter().filter(|(name, _)| name.starts_with(prefix));

        variables
            .filter_map(|(name, value)| Some((name.to_lowercase().parse().ok()?, value.as_str())))
            .collect()
    }
}

impl<N: Into<String>, V: Into<String>> FromIterator<(N, V)> for Environment {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(variables: I) -> Environment {
        let variables = variables
            .into_iter()
            .map(|(name, value)| (name.into(), value.into()));

        Environment(variables.filter(|(_, value)| !value.is_empty()).collect())
    }
}

/// Sets an option to `default`, unless the option has a value.
pub(crate) fn fill(option: &mut String, default: Option<&str>) {
    if option.is_empty() {
        default.unwrap_or_default().clone_into(option);
    }
}
