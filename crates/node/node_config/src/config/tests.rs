//! Valid and invalid configuration files.

use std::time::Duration;

use test_case::test_case;

use super::*;

fn loaded(text: &str) -> Loaded {
    Config::from_toml(text).unwrap()
}

fn rejected(text: &str) -> Vec<Problem> {
    match Config::from_toml(text) {
        Err(Error::Invalid(problems)) => problems,
        other => panic!("accepted {text}: {other:?}"),
    }
}

#[test]
fn defaults_are_valid_and_survive_a_round_trip() {
    let config = Config::default();
    assert_eq!(config.validate(), []);
    let again = loaded(&config.to_toml());
    assert_eq!(again.config, config);
    assert_eq!(again.warnings, Vec::<String>::new());
}

#[test]
fn keys_have_the_names_of_tikv() {
    let text = r#"
        memory-usage-limit = "1GiB"
        [log]
        level = "warn"
        [log.file]
        filename = "/tmp/x.log"
        [server]
        addr = "0.0.0.0:20160"
        advertise-addr = "10.0.0.1:20160"
        grpc-concurrency = 4
        labels = { zone = "z1", host = "h1" }
        [storage]
        data-dir = "/data"
        scheduler-concurrency = 1024
        api-version = 1
        [storage.block-cache]
        capacity = "256MiB"
        [readpool.unified]
        max-thread-count = 3
        [raftstore]
        pd-store-heartbeat-tick-interval = "3s"
        [pd]
        endpoints = ["pd-0:2379", "http://pd-1:2379"]
        [security]
        insecure = true
        redact-info-log = true
    "#;
    let Loaded { config, warnings } = loaded(text);
    assert_eq!(warnings, Vec::<String>::new());
    assert_eq!(config.validate(), []);
    assert_eq!(config.memory_plan().limit, 1 << 30);
    assert_eq!(config.memory_plan().block_cache, 256 << 20);
    assert_eq!(config.server.advertised(), "10.0.0.1:20160");
    assert_eq!(
        config.server.labels.get("zone").map(String::as_str),
        Some("z1")
    );
    assert_eq!(config.storage.storage.scheduler_concurrency, 1024);
    assert_eq!(config.readpool.threads(), 3);
    assert_eq!(
        config.raftstore.pd_store_heartbeat_tick_interval.0,
        Duration::from_secs(3)
    );
    assert_eq!(config.pd.endpoints.len(), 2);
}

#[test]
fn every_unknown_key_is_an_error() {
    let problems = rejected("server.advertize-addr = 'a:1'\nsomething.else.entirely = 1");
    let lines = Vec::from_iter(problems.iter().map(ToString::to_string));

    assert_eq!(
        lines,
        [
            "server.advertize-addr = \"a:1\": no such key, did you mean server.advertise-addr?",
            "something.else.entirely = 1: no such key",
        ]
    );
}

#[test]
fn unknown_setting_of_pd_is_an_error() {
    let problems = loaded("replication.max_replicas = 5").config.validate();

    let reason = "no such key, did you mean replication.max-replicas?";
    assert_eq!(
        problems,
        [Problem::new("replication.max_replicas", "5", reason)]
    );
}

#[test]
fn every_wrong_value_names_key_value_and_what_was_expected() {
    let problems = rejected(
        "memory-usage-limit = \"lots\"\n[server]\ngrpc-concurrency = -1\naddr = 5\n\
         [storage]\nmax-key-size = \"8 furlongs\"\n[log]\nformat = \"xml\"\nlevel = \"loud\"\n\
         [security]\nredact-info-log = 7\n",
    );
    let lines: Vec<String> = problems.iter().map(ToString::to_string).collect();
    assert_eq!(problems.len(), 7, "{lines:#?}");
    for start in [
        "memory-usage-limit = \"lots\": ",
        "server.grpc-concurrency = -1: ",
        "server.addr = 5: ",
        "storage.max-key-size = \"8 furlongs\": ",
        "log.format = \"xml\": ",
        "log.level = \"loud\": ",
        "security.redact-info-log = 7: must be true, false or \"marker\"",
    ] {
        assert!(
            lines.iter().any(|line| line.starts_with(start)),
            "{start} in {lines:#?}"
        );
    }
}

#[test]
fn a_value_in_the_place_of_a_section_is_a_wrong_value() {
    let problems = rejected("server = 5\n");
    assert_eq!(problems[0].key, "server");
}

#[test]
fn values_out_of_range_are_all_found() {
    let Loaded { config, .. } = loaded(
        "[server]\naddr = \"nowhere\"\ngrpc-concurrent-stream = 0\ngrpc-keepalive-time = \"0s\"\n\
         max-grpc-recv-msg-len = \"1KiB\"\nlabels = { \"a b\" = \"c\" }\n\
         [storage]\napi-version = 3\nscheduler-concurrency = 0\n\
         [raftstore]\npd-heartbeat-tick-interval = \"1ms\"\n\
         [pd]\nendpoints = [\"pd\"]\n",
    );
    let problems = config.validate();
    let keys: Vec<&str> = problems
        .iter()
        .map(|problem| problem.key.as_str())
        .collect();
    for key in [
        "server.addr",
        "server.grpc-concurrent-stream",
        "server.grpc-keepalive-time",
        "server.max-grpc-recv-msg-len",
        "server.labels.a b",
        "storage.api-version",
        "storage.scheduler-concurrency",
        "raftstore.pd-heartbeat-tick-interval",
        "pd.endpoints",
    ] {
        assert!(keys.contains(&key), "{key} in {keys:?}");
    }
    assert!(problems.iter().any(|problem| problem.to_string()
        == "server.grpc-concurrent-stream = 0: must be from 1 to 1000000"));
}

#[test]
fn api_version_and_enable_ttl_select_the_format() {
    use api_version::ApiVersion;
    for (text, format) in [
        ("", ApiVersion::V1),
        ("api-version = 1\nenable-ttl = true", ApiVersion::V1ttl),
        ("api-version = 2\nenable-ttl = true", ApiVersion::V2),
    ] {
        let Loaded { config, .. } = loaded(&format!("[storage]\n{text}\n"));
        assert_eq!(config.validate(), []);
        assert_eq!(config.storage.format(), format);
    }
    let Loaded { config, .. } = loaded("[storage]\napi-version = 2\n");
    let problems = config.validate();
    assert_eq!(problems.len(), 1, "{problems:?}");
    assert_eq!(
        problems[0].to_string(),
        "storage.enable-ttl = false: must be true with storage.api-version = 2, where values may always expire"
    );
}

#[test]
fn wildcard_address_is_not_advertised() {
    let Loaded { config, .. } = loaded("security.insecure = true\nserver.addr = '0.0.0.0:20160'");
    let problems = config.validate();
    assert_eq!(problems.len(), 1, "{problems:?}");
    assert_eq!(problems[0].key, "server.advertise-addr");
}

#[test]
fn peer_port_needs_an_address_of_its_own_that_can_be_dialed() {
    for (setting, key) in [
        ("peer-addr = '127.0.0.1:20160'", "server.peer-addr"),
        ("peer-addr = '0.0.0.0:20170'", "server.advertise-peer-addr"),
        ("advertise-peer-addr = 'a:1'", "server.advertise-peer-addr"),
    ] {
        let text = format!("security.insecure = true\n[server]\n{setting}");
        let problems = loaded(&text).config.validate();
        assert!(
            matches!(&problems[..], [it] if it.key == key),
            "{problems:?}"
        );
    }
}

#[test]
fn unsupported_engine_is_rejected() {
    let problems = rejected("[storage]\nengine = \"partitioned-raft-kv\"\n");
    assert_eq!(problems.len(), 1, "{problems:?}");

    assert_eq!(
        loaded("[storage]\nengine = \"raft-kv\"\n").warnings,
        Vec::<String>::new()
    );
}

#[test]
fn tls_paths_must_be_set_together() {
    let Loaded { config, warnings } = loaded(
        "[security]\nca-path = \"/ca.pem\"\ncert-path = \"/cert.pem\"\nkey-path = \"/key.pem\"\n\
         cert-allowed-cn = [\"tidb\"]\nredact-info-log = \"marker\"\n",
    );
    assert_eq!(warnings, Vec::<String>::new());
    assert_eq!(config.validate(), []);
    assert!(config.security.tls.is_enabled());
    assert!(config.security.tls.cert_allowed_cn.contains("tidb"));
    let Loaded { config, .. } = loaded("[security]\nca-path = \"/ca.pem\"\n");
    let keys: Vec<_> = config.validate().into_iter().map(|p| p.key).collect();
    assert_eq!(keys, ["security.cert-path", "security.key-path"]);
    let problems = rejected("[security]\ncert-allowed-cn = \"tidb\"\n");
    assert!(
        problems[0].to_string().contains("expected a sequence"),
        "{}",
        problems[0]
    );
}

#[test]
fn toml_syntax_error_reports_its_line() {
    let problems = rejected("[server\naddr = 1");
    assert!(
        problems[0].to_string().contains("line 1"),
        "{}",
        problems[0]
    );
}

#[test]
fn every_online_key_exists() {
    let values = Config::default().to_value().unwrap();

    for key in Config::ONLINE_KEYS {
        assert!(values.contains_key(*key), "{key}");
    }
}

/// These sections have keys of their own, and those of a lower crate's struct.
#[test]
fn flattened_sections_survive_a_round_trip() {
    let text = "[gc]\nbatch-keys = 7\nratio-threshold = -1\n\
                [rocksdb]\nmax-open-files = 64\nscrub-interval = '1h'\n\
                [rocksdb.writecf]\nbloom-filter-bits-per-key = 12";

    let mut expected = Config::default();
    expected.gc.collector.batch_keys = 7;
    expected.gc.ratio_threshold = -1.0;
    expected.rocksdb.engine.max_open_files = 64;
    expected.rocksdb.engine.writecf.bloom_filter_bits_per_key = 12.0;
    expected.rocksdb.scrub_interval = ReadableDuration::hours(1);

    for text in [text, &expected.to_toml()] {
        let Loaded { config, warnings } = loaded(text);
        assert_eq!(config, expected);
        assert_eq!(warnings, [""; 0]);
    }

    let problems = rejected("rocksdb.max-open-files = 'many'");
    assert_eq!(problems[0].key, "rocksdb.max-open-files");
}

#[test]
fn problems_of_several_sections_are_reported_together() {
    let text = "storage.block-cache.capacity = '5B'\nserver.status-max-body-size = '5B'";
    let problems = loaded(text).config.validate();

    let keys = Vec::from_iter(problems.iter().map(|problem| problem.key.as_str()));
    assert_eq!(
        keys,
        [
            "server.status-max-body-size",
            "storage.block-cache.capacity"
        ]
    );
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
    } = Config::from_toml(text).unwrap();
    assert_eq!((warnings, config.validate()), (vec![], vec![]));

    let level = online_config::ConfigValue::String("debug".to_owned());
    config
        .update(&[("log.level".to_owned(), level)].into())
        .unwrap();

    let settings = config.security.encryption;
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

#[test_case("plaintext", "" => logger::RedactMode::Off)]
#[test_case("aes256-ctr", "" => logger::RedactMode::On)]
#[test_case("aes256-ctr", "redact-info-log = false" => logger::RedactMode::Off)]
fn encryption_redacts_the_log_by_default(method: &str, setting: &str) -> logger::RedactMode {
    let text = format!("[security]\nencryption.data-encryption-method = '{method}'\n{setting}");

    Config::from_toml(&text)
        .unwrap()
        .config
        .security
        .redact_mode()
}

#[test]
fn cipher_needs_a_master_key() {
    let text = "security.encryption.data-encryption-method = 'aes128-ctr'";
    let problems = Config::from_toml(text).unwrap().config.validate();

    assert_eq!(problems[0].key, "security.encryption.master-key.type");
}

#[test_case("pd.initial_cluster = ['a:1']", "pd.initial-cluster")]
#[test_case("data_dir = '/data'", "storage.data-dir")]
#[test_case("pd.wait-for-init = true", "server.wait-for-init")]
#[test_case("pd.gc-life-time = '1h'", "pd.embedded.gc-life-time")]
#[test_case("[raftdb]\ndata-dir = '/data'", "storage.data-dir")]
#[test_case("[securty]\nca-path = 'a'", "security.ca-path")]
#[test_case("security.cert-allowed-cns = ['a']", "security.cert-allowed-cn")]
#[test_case("backup.allowed_storage = ['a']", "backup.allowed-storage")]
#[test_case(
    "[encryption]\ndata-encryption-method = 'aes128-ctr'",
    "security.encryption.data-encryption-method"
)]
fn error_names_the_key_that_was_meant(text: &str, meant: &str) {
    let error = Config::from_toml(text).unwrap_err().to_string();

    assert!(error.contains(&format!("did you mean {meant}?")), "{error}");
}

#[test_case("memory-usage-limit = '256MiB'" => 128; "floor")]
#[test_case("memory-usage-limit = '2GiB'" => 256; "share of the limit")]
#[test_case("memory-usage-limit = '64GiB'" => 512; "ceiling")]
#[test_case("memory-usage-limit = '1GiB'\ncdc.sink-memory-quota = '600MiB'" => 600; "explicit")]
fn quota_of_change_feeds_in_mib(text: &str) -> u64 {
    let config = Config::from_toml(text).unwrap().config;
    assert!(config.validate().is_empty());

    config.effective().cdc.sink_memory_quota.0 >> 20
}
