//! Online changes on a controller without a node.

use std::fs;
use std::sync::Arc;

use serde_json::json;

use super::*;
use crate::Config;

fn controller(file: Option<PathBuf>) -> (ConfigController, Arc<Mutex<Vec<Config>>>) {
    let controller = ConfigController::new(Config::default(), file);
    let applied = Arc::new(Mutex::new(Vec::new()));
    let sink = applied.clone();
    let keys = &[
        "log.level",
        "slow-log-threshold",
        "storage.block-cache.capacity",
    ];
    controller.subscribe(keys, move |config| sink.lock().push(config.clone()));
    (controller, applied)
}

fn change(controller: &ConfigController, change: Json) -> Result<()> {
    match change {
        Json::Object(change) => controller.change(&change, Persist::ToFile),
        other => panic!("{other}"),
    }
}

fn problems(result: Result<()>) -> Vec<String> {
    match result {
        Err(Error::Invalid(problems)) => problems.iter().map(ToString::to_string).collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn change_is_stored_and_dispatched() {
    let (controller, applied) = controller(None);
    let wanted = json!({"log.level": "debug", "slow-log-threshold": "5ms"});
    change(&controller, wanted).unwrap();
    assert_eq!(controller.config().log.level, logger::Level::Debug);
    let applied = applied.lock();
    assert_eq!(applied.len(), 1, "a handler is called once per change");
    assert_eq!(applied[0], controller.config());
    assert_eq!(applied[0].slow_log_threshold.as_millis(), 5);
}

#[test]
fn all_problems_are_reported_and_nothing_is_applied() {
    let (controller, applied) = controller(None);
    let wanted = json!({
        "log.level": "loud",
        "log.levle": "debug",
        "server.addr": "a:1",
        "slow-log-threshold": ["1s"],
        "storage.block-cache.capacity": "1GiB",
    });
    assert_eq!(
        problems(change(&controller, wanted)),
        [
            "log.levle = debug: no such key, did you mean log.level?",
            "server.addr = a:1: cannot be changed while the server runs",
            "slow-log-threshold = [\"1s\"]: must be a string, a number, true or false",
            "log.level = loud: invalid log level \"loud\": expected trace, debug, info, warn or \
             error",
        ]
    );
    assert_eq!(controller.config(), Config::default());
    assert!(applied.lock().is_empty());
}

#[test]
fn change_that_fails_validation_is_rejected() {
    let (controller, applied) = controller(None);
    let found = problems(change(
        &controller,
        json!({"storage.block-cache.capacity": "5B", "log.level": "warn"}),
    ));
    assert!(
        found[0].starts_with("storage.block-cache.capacity = 5B: must be"),
        "{found:?}"
    );
    assert_eq!(controller.config(), Config::default());
    assert!(applied.lock().is_empty());
}

#[test]
fn persisting_a_change_preserves_the_rest_of_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("config.toml");
    fs::write(
        &file,
        "# mine\n[log]\nlevel = \"info\" # usual\nformat = \"json\"\n",
    )
    .unwrap();
    let (controller, _) = controller(Some(file.clone()));
    let wanted = json!({"log.level": "warn", "storage.block-cache.capacity": "64MiB"});
    change(&controller, wanted).unwrap();
    let text = fs::read_to_string(&file).unwrap();
    assert!(
        text.starts_with("# mine\n[log]\nlevel = \"warn\" # usual\nformat = \"json\"\n"),
        "{text}"
    );
    let again = Config::from_file(&file).unwrap();
    assert_eq!(again.warnings, Vec::<String>::new());
    assert_eq!(again.config.memory_plan().block_cache, 64 << 20);

    let no_file = serde_json::Map::from_iter([("log.level".to_owned(), json!("error"))]);
    controller.change(&no_file, Persist::No).unwrap();
    assert_eq!(fs::read_to_string(&file).unwrap(), text);
}

#[test]
fn change_is_rejected_if_the_file_cannot_be_written() {
    let dir = tempfile::tempdir().unwrap();
    let (controller, applied) = controller(Some(dir.path().join("gone/config.toml")));
    let error = change(&controller, json!({"log.level": "warn"})).unwrap_err();
    assert!(matches!(error, Error::Write { .. }), "{error}");
    assert_eq!(controller.config(), Config::default());
    assert!(applied.lock().is_empty());
}

#[test]
fn reload_applies_only_online_keys() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("config.toml");
    let (controller, applied) = controller(Some(file.clone()));
    let with = |text: &str| {
        fs::write(&file, text).unwrap();
        controller.reload()
    };
    with("server.addr = 'a:1'\nslow-log-threshold = '7s'\n[log]\nlevel = 'warn'\n").unwrap();
    let config = controller.config();
    assert_eq!(config.log.level, logger::Level::Warn);
    assert_eq!(config.slow_log_threshold.as_millis(), 7000);
    assert_eq!(config.server, Config::default().server);
    assert_eq!(applied.lock().len(), 1);

    let wrong = with("slow-log-threshold = '1s'\n[log]\nlevel = 'loud'\n");
    assert!(problems(wrong)[0].starts_with("log.level"));
    assert_eq!(controller.config(), config);

    // A key that was removed from the file reverts to its default.
    with("").unwrap();
    assert_eq!(controller.config(), Config::default());
    fs::remove_file(&file).unwrap();
    let error = controller.reload().unwrap_err();
    assert!(matches!(error, Error::Read { .. }), "{error}");
}

#[test]
fn reload_fails_without_a_configuration_file() {
    let (controller, _) = controller(None);
    assert!(problems(controller.reload())[0].contains("without a configuration file"));
}
