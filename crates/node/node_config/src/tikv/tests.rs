//! Configurations that TiKV accepts.

use super::*;
use crate::{Error, Loaded, RedactName};

/// Loads a configuration that must be valid, and returns it with its warnings.
fn accepted(text: &str) -> (Config, Vec<String>) {
    let Loaded { config, warnings } = match Config::from_toml(text) {
        Ok(loaded) => loaded,
        Err(error) => panic!("{text}\n{error}"),
    };
    assert_eq!(config.validate(), [], "{text}");
    (config, warnings)
}

fn rejected(text: &str) -> String {
    match Config::from_toml(text) {
        Err(Error::Invalid(problems)) => format!("{problems:?}"),
        other => panic!("{text}\n{other:?}"),
    }
}

#[test]
fn the_defaults_of_tikv_are_accepted() {
    let (config, warnings) = accepted(DEFAULTS);
    assert_eq!(config.storage.storage.scheduler_concurrency, 524_288);
    for line in &warnings {
        assert!(!line.contains("unknown"), "{line}");
        assert!(!line.contains("did you mean"), "{line}");
    }
    let sections = [
        "here: raftdb",
        "here: raft-engine",
        "here: coprocessor",
        "readpool.coprocessor, readpool.storage, readpool.unified.auto-adjust-pool-size",
        "security.encryption.file-dictionary-rewrite-threshold, security.override-ssl-target",
    ];
    for section in sections {
        let lines = warnings.iter().filter(|line| line.contains(section));
        assert_eq!(lines.count(), 1, "{section} in {warnings:#?}");
    }
}

#[test]
fn every_key_of_tikv_is_accepted_alone() {
    let table: Table = toml::from_str(DEFAULTS).unwrap();
    for (key, value) in leaves(&table) {
        accepted(&format!("{key} = {value}"));
    }
}

#[test]
fn tikv_key_is_not_reported_as_unknown() {
    let warnings_of = |text: &str| accepted(text).1;
    let nothing = "TiKV settings without effect here: ";
    for (text, part) in [
        ("raftdb.max-open-files = 5", "raftdb"),
        ("raft-engine.enable = true", "raft-engine.enable"),
        (
            "raftstore.messages-per-tick = 5",
            "raftstore.messages-per-tick",
        ),
        (
            "rocksdb.writecf.level0-stop-writes-trigger = 5",
            "rocksdb.writecf.level0-stop-writes-trigger",
        ),
    ] {
        assert_eq!(warnings_of(text), [format!("{nothing}{part}")]);
    }
}

#[test]
fn misspelt_key_of_tikv_is_rejected() {
    for (text, meant) in [
        (
            "raftstore.messages-per-tikc = 5",
            "raftstore.messages-per-tick",
        ),
        (
            "rocksdb.defualtcf.num-levels = 5",
            "rocksdb.defaultcf.num-levels",
        ),
    ] {
        let problems = rejected(text);
        assert!(problems.contains(meant), "{problems}");
    }
}

#[test]
fn rare_keys_of_tikv_are_accepted() {
    let of_other_families = ["rocksdb.writecf.titan.level-merge", "raftdb.defaultcf.ttl"];

    for key in RARE_KEYS.iter().chain(&of_other_families) {
        let (config, warnings) = accepted(&format!("{key} = 1"));

        assert_eq!(config, Config::default(), "{key}");
        assert_eq!(warnings.len(), 1, "{key}");
    }
}

#[test]
fn files_of_tiup_and_of_the_tidb_operator_are_accepted() {
    accepted(
        "[rocksdb]\nmax-open-files = 256\n[raftdb]\nmax-open-files = 256\n\
         [storage]\nreserve-space = 0\nreserve-raft-space = 0\n\
         [readpool.storage]\nuse-unified-pool = false\n[server.labels]\nzone = 'a'\n\
         [security]\nca-path = 'a'\ncert-path = 'b'\nkey-path = 'c'\ncert-allowed-cn = ['d']",
    );
}

#[test]
fn tikv_only_values_are_accepted() {
    for (text, lines) in [
        ("server.max-grpc-send-msg-len = 10485760", 1),
        ("server.max-grpc-send-msg-len = -1", 1),
        ("storage.max-ts.action-on-invalid-update = 'panic'", 1),
        ("rocksdb.titan.enabled = true", 1),
        ("rocksdb.titan.enabled = false", 1),
        (
            "security.encryption.data-encryption-method = 'plaintext'",
            0,
        ),
        ("security.encryption.master-key.type = 'plaintext'", 0),
        ("log.level = 'fatal'", 0),
        ("log.level = 'critical'", 0),
        ("security.redact-info-log = 'true'", 0),
        ("storage.scheduler-concurrency = 4194304", 1),
        ("rocksdb.defaultcf.max-write-buffer-number = 1", 1),
        ("rocksdb.lockcf.max-write-buffer-number = 0", 1),
        ("server.labels = { '$mode' = '1' }", 0),
        ("server.grpc-concurrency = 123", 1),
        (
            "server.status-addr = '0.0.0.0:20180'\nsecurity.insecure = true",
            0,
        ),
    ] {
        let (_, warnings) = accepted(text);
        assert_eq!(warnings.len(), lines, "{text}: {warnings:#?}");
    }
}

#[test]
fn accepted_values_keep_their_meaning() {
    let (config, _) = accepted(
        "memory-usage-limit = '50%'\nstorage.block-cache.capacity = '25%'\n\
         server.max-grpc-send-msg-len = 10485760\nstorage.scheduler-concurrency = 4194304\n\
         pessimistic-txn.wait-for-lock-timeout = 3000\npessimistic-txn.wake-up-delay-duration = 30\n\
         security.redact-info-log = 'MARKER'\nserver.status-addr = '0.0.0.0:20180'\n\
         security.insecure = true",
    );
    let half = config.memory_usage_limit.0;
    assert!(half > 0 && config.storage.block_cache.capacity.0.abs_diff(half / 2) <= 1);
    assert_eq!(config.server.max_grpc_send_msg_len, ReadableSize::mb(513));
    assert_eq!(config.storage.storage.scheduler_concurrency, 2 << 20);
    let locks = &config.pessimistic_txn;
    assert_eq!(locks.wait_for_lock_timeout.as_millis(), 3000);
    assert_eq!(locks.wake_up_delay_duration.as_millis(), 30);
    let marker = super::super::RedactInfoLog::Mode(RedactName::Marker);
    assert_eq!(config.security.redact_info_log, marker);
    assert_eq!(config.server.advertised_status(), "");
}

#[test]
fn new_key_names_override_deprecated_ones() {
    let (config, warnings) = accepted(
        "log-level = 'error'\nlog-file = 'tikv.log'\nlog-format = 'json'\nlog-rotation-size = '1GB'",
    );
    assert_eq!(config.log.level, logger::Level::Error);
    assert_eq!(config.log.format, logger::Format::Json);
    assert_eq!(config.log.file.filename, "tikv.log");
    assert_eq!(config.log.file.max_size, 1024);
    assert_eq!(warnings.len(), 4, "{warnings:#?}");
    let (config, warnings) = accepted("log-level = 'error'\nlog.level = 'warn'");
    assert_eq!(config.log.level, logger::Level::Warn);
    assert_eq!(
        warnings,
        ["log-level is deprecated and ignored because log.level is set"]
    );
    assert!(rejected("log-level = 'loud'").contains("log.level"));
    let (config, _) = accepted("server.snap-max-write-bytes-per-sec = '50MiB'");
    assert_eq!(
        config.server.snap_io_max_bytes_per_sec,
        ReadableSize::mb(50)
    );
}

#[test]
fn wake_up_delay_is_capped_by_the_lock_wait_timeout() {
    let (config, warnings) = accepted(
        "pessimistic-txn.wait-for-lock-timeout = '10ms'\n\
         pessimistic-txn.wake-up-delay-duration = 100",
    );
    assert_eq!(
        config.pessimistic_txn.wake_up_delay_duration.as_millis(),
        10
    );
    assert_eq!(warnings.len(), 1, "{warnings:#?}");
}

/// Both ends of each supported range pass validation.
#[test]
fn unsupported_numbers_are_clamped_to_valid_ones() {
    for range in SUPPORTED_RANGES {
        let key = range.key.replace('*', "defaultcf");
        for number in [range.from, range.to, range.to.saturating_add(1), i64::MAX] {
            let (_, warnings) = accepted(&format!("{key} = {number}"));
            let beyond = number > range.to;
            let warnings_of = warnings.iter().filter(|line| line.contains("nearest"));
            assert_eq!(
                warnings_of.count(),
                usize::from(beyond),
                "{key}: {warnings:#?}"
            );
        }
    }
}

#[test]
fn unsupported_guarantees_and_invalid_values_are_rejected() {
    for text in [
        "storage.engine = 'partitioned-raft-kv'",
        "storage.scheduler-concurrency = -1",
        "memory-usage-limit = '101%'",
        "slow-log-threshold = 1000",
    ] {
        rejected(text);
    }
}

#[test]
fn raft_entry_size_sets_the_write_size_without_making_a_file_invalid() {
    let write_size = |text: &str| accepted(text).0.storage.storage.max_write_size;
    let entry_size = |size: &str| format!("raftstore.raft-entry-max-size = '{size}'\n");

    assert_eq!(write_size(&entry_size("16MB")), ReadableSize::mb(16));
    assert_eq!(write_size(&entry_size("3GiB")), ReadableSize::mb(128));
    assert_eq!(write_size(&entry_size("1KiB")), ReadableSize::mb(1));

    // `SET CONFIG` writes such keys into the file.
    let with = |other_key: &str| write_size(&(entry_size("64MiB") + other_key));
    assert_eq!(with("storage.max-read-size = '1GiB'"), ReadableSize::mb(64));
    assert_eq!(
        with("storage.max-read-size = '16MiB'"),
        ReadableSize::mb(16)
    );
    assert_eq!(with("storage.max-write-size = '4MiB'"), ReadableSize::mb(4));
}
