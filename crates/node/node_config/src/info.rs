//! The machine-readable configuration listing, in the format of TiKV's `--config-info`.

use serde_json::{Map, Value, json};
use toml::Table;

use super::{Config, load};

impl Config {
    /// Returns every key with its default and, where it differs, its value in this configuration.
    pub fn info(&self) -> Value {
        let flat = |config: &Config| {
            let table = Table::try_from(config).unwrap_or_default();
            load::leaves(&table)
        };

        let parameters: Vec<Value> = flat(&Config::default())
            .into_iter()
            .zip(flat(self))
            .map(|((name, default), (_, value))| {
                let mut parameter = Map::new();
                parameter.insert("Name".to_owned(), name.into());
                if value != default {
                    parameter.insert("ValueInFile".to_owned(), json!(value));
                }
                parameter.insert("DefaultValue".to_owned(), json!(default));
                parameter.into()
            })
            .collect();

        json!({
            "Component": "TiKV Server",
            "Version": env!("CARGO_PKG_VERSION"),
            "Parameters": parameters,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_keys_list_default_and_value() {
        let text = "log.level = 'warn'\nserver.labels = { zone = 'z1' }\nslow-log-threshold = '1s'";
        let info = Config::from_toml(text).unwrap().config.info();
        let parameters = info["Parameters"].as_array().unwrap();
        let keys = load::leaves(&Table::try_from(Config::default()).unwrap());
        assert_eq!(parameters.len(), keys.len());
        let set: Vec<_> = parameters
            .iter()
            .filter(|parameter| parameter.get("ValueInFile").is_some())
            .collect();
        let expected = [
            json!({"Name": "log.level", "DefaultValue": "info", "ValueInFile": "warn"}),
            json!({"Name": "server.labels", "DefaultValue": {}, "ValueInFile": {"zone": "z1"}}),
        ];
        assert_eq!(set, expected.iter().collect::<Vec<_>>());
        let level = parameters
            .iter()
            .find(|key| key["Name"] == "storage.api-version");
        assert_eq!(
            level,
            Some(&json!({"Name": "storage.api-version", "DefaultValue": 1}))
        );
    }
}
