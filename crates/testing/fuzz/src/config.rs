//! Configuration files.

use node_config::Config;

/// Fuzzes the configuration parser: an accepted file round-trips, and a valid one can be used.
pub fn config(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    let loaded = match Config::from_toml(text) {
        Ok(loaded) => loaded,
        Err(error) => {
            assert!(!error.to_string().is_empty());
            return;
        }
    };
    let config = loaded.config;
    let again = Config::from_toml(&config.to_toml());
    match again {
        Ok(again) => {
            assert_eq!(again.config, config);
            assert_eq!(again.warnings, Vec::<String>::new());
        }
        Err(error) => panic!("the serialized configuration is rejected: {error}"),
    }
    let problems = config.validate();
    for problem in &problems {
        assert!(!problem.to_string().is_empty());
    }
    if problems.is_empty() {
        let _ = (config.storage(), config.logger(), config.kv_engine());
        let _ = config.local_engine();
        let effective = config.effective();
        assert_eq!(
            effective.validate(),
            [],
            "the effective configuration is valid"
        );
        assert_eq!(
            effective.effective(),
            effective,
            "nothing is left to fill in"
        );
    }
}
