//! Files with keys of both `Config` and `ExtraConfig`.

use online_config::ReadableSize;
use test_case::test_case;

use super::*;

const BODY_SIZE: &str = "server.status-max-body-size";

fn keys_of(problems: &[Problem]) -> Vec<&str> {
    problems
        .iter()
        .map(|problem| problem.key.as_str())
        .collect()
}

fn rejected(text: &str) -> Vec<Problem> {
    match NodeConfig::from_toml(text) {
        Err(Error::Config(problems)) => problems,
        other => panic!("accepted {text}: {other:?}"),
    }
}

#[test]
fn no_key_is_a_field_of_both_structs() {
    let base = Config::default().to_value().unwrap();
    let extra = ExtraConfig::default().to_value().unwrap();

    for key in extra.keys() {
        assert!(!base.contains_key(key), "{key}");
    }
    for key in ExtraConfig::ONLINE_KEYS {
        assert!(extra.contains_key(*key), "{key}");
    }
}

#[test]
fn one_section_sets_fields_of_both_structs() {
    let text = "[server]\ngrpc-concurrency = 3\nstatus-max-body-size = '8KiB'";
    let loaded = NodeConfig::from_toml(text).unwrap();

    let mut expected = NodeConfig::default();
    expected.base.server.grpc_concurrency = 3;
    expected.extra.server.status_max_body_size = ReadableSize::kb(8);
    assert_eq!(loaded.config, expected);
    assert_eq!(loaded.warnings, [""; 0]);

    let again = NodeConfig::from_toml(&expected.to_toml()).unwrap();
    assert_eq!(again.config, expected);
    assert_eq!(again.warnings, [""; 0]);
}

#[test]
fn file_without_extra_keys_is_read_as_config_reads_it() {
    let text = "log-level = 'warn'\nserver.labels = { zone = 'z1' }\nserver.adr = 'a:1'\n\
                pessimistic-txn.wake-up-delay-duration = '1h'\nreplication.max-replicas = 5";
    let node = NodeConfig::from_toml(text).unwrap();
    let base = Config::from_toml(text).unwrap();

    assert_eq!(node.config, NodeConfig::from(base.config));
    assert_eq!(node.warnings, base.warnings);
    assert_eq!(node.warnings.len(), 3, "{:?}", node.warnings);

    for invalid in [
        "log.level = 'loud'\nrocksdb.max-open-files = 'many'",
        "server = 5",
    ] {
        let Err(Error::Config(problems)) = Config::from_toml(invalid) else {
            panic!("accepted {invalid}");
        };
        assert_eq!(keys_of(&rejected(invalid)), keys_of(&problems));
    }
}

#[test]
fn problems_of_both_structs_are_reported_together() {
    let problems = rejected("log.level = 'loud'\nserver.status-max-body-size = 'much'");
    assert_eq!(keys_of(&problems), ["log.level", BODY_SIZE]);

    let text = "storage.block-cache.capacity = '5B'\nserver.status-max-body-size = '5B'";
    let problems = NodeConfig::from_toml(text).unwrap().config.validate();
    assert_eq!(
        keys_of(&problems),
        ["storage.block-cache.capacity", BODY_SIZE]
    );

    assert_eq!(NodeConfig::default().validate(), []);
}

#[test]
fn misspelled_extra_key_gets_a_suggestion() {
    let loaded = NodeConfig::from_toml("server.status-max-body-sise = '8KiB'").unwrap();

    let [warning] = &loaded.warnings[..] else {
        panic!("{:?}", loaded.warnings);
    };
    assert!(
        warning.ends_with(&format!("did you mean {BODY_SIZE}?")),
        "{warning}"
    );
}

#[test]
fn new_sections_nested_sections_and_free_tables_are_split_and_merged() {
    let table = |text: &str| text.parse::<Table>().unwrap();
    let base = table("log.level = 'warn'\nrocksdb.max-open-files = 64");
    let extra = table("rocksdb.blob.size = 2\nsql.port = 4001\nsql.users = { root = 'x' }");
    let template = table("rocksdb.blob.size = 1\nsql = { port = 4000, users = {}, host = '' }");

    let mut file = base.clone();
    merge(&mut file, extra.clone());
    assert_eq!(file["rocksdb"].as_table().unwrap().len(), 2);

    assert_eq!(split_off(&mut file, &template, ""), extra);
    assert_eq!(file, base);
}

#[test]
fn master_keys_are_read_whole_and_survive_an_online_change() {
    let text = "[security]\nredact-info-log = true\n\
                [security.encryption]\ndata-encryption-method = 'aes128-ctr'\n\
                previous-master-key = { type = 'program', command = ['kms', 'get'] }\n\
                [security.encryption.master-key]\ntype = 'file'\npath = '/key'\n";

    let Loaded {
        mut config,
        warnings,
    } = NodeConfig::from_toml(text).unwrap();
    assert_eq!((warnings, config.validate()), (vec![], vec![]));

    let level = online_config::ConfigValue::String("debug".to_owned());
    config
        .update(&[("log.level".to_owned(), level)].into())
        .unwrap();

    let settings = config.extra.security.encryption;
    let path = "/key".into();
    let command = vec!["kms".to_owned(), "get".to_owned()];
    assert_eq!(
        settings.master_key,
        encryption::MasterKeyConfig::File { path }
    );
    assert_eq!(
        settings.previous_master_key,
        encryption::MasterKeyConfig::Program { command }
    );
}

#[test]
fn cipher_needs_a_master_key() {
    let text = "security.encryption.data-encryption-method = 'aes128-ctr'";
    let problems = NodeConfig::from_toml(text).unwrap().config.validate();

    assert_eq!(problems[0].key, "security.encryption.master-key.type");
}

#[test_case::test_case("[securty]\nca-path = 'a'", "security.ca-path")]
#[test_case::test_case("security.cert-allowed-cns = ['a']", "security.cert-allowed-cn")]
#[test_case::test_case("backup.allowed_storage = ['a']", "backup.allowed-storage")]
#[test_case::test_case(
    "[encryption]\ndata-encryption-method = 'aes128-ctr'",
    "security.encryption.data-encryption-method"
)]
fn near_miss_of_a_security_key_is_an_error(text: &str, meant: &str) {
    let error = NodeConfig::from_toml(text).unwrap_err().to_string();

    assert!(error.contains(&format!("did you mean {meant}?")), "{error}");
}

#[test_case("memory-usage-limit = '256MiB'" => 128; "floor")]
#[test_case("memory-usage-limit = '2GiB'" => 256; "share of the limit")]
#[test_case("memory-usage-limit = '64GiB'" => 512; "ceiling")]
#[test_case("memory-usage-limit = '1GiB'\ncdc.sink-memory-quota = '600MiB'" => 600; "explicit")]
fn quota_of_change_feeds_in_mib(text: &str) -> u64 {
    let config = NodeConfig::from_toml(text).unwrap().config;
    assert!(config.validate().is_empty());

    config.effective().cdc().sink_memory_quota.0 >> 20
}
