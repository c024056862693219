//! A program that embeds a node, written for the release `7089b035`. Never edit this crate.
//!
//! It uses what that release has added, and opens RocksDB and the Raft log itself. No literal has
//! `..` and no match has `_`, so a new field or variant fails the build.
#![doc = include_str!("../README.md")]

use std::path::Path;

use encryption::{MasterKeyConfig, Method};
use engine_rocks::RocksEngine;
use online_config::ReadableSize;
use pd::health::Verdict;
use raft_log_engine::DiskLog;
use server::config::{Config, ExtraConfig, NodeConfig};
use server::{Engines, Node, NodeBuilder};

/// Opens RocksDB with its constructors, which take no keys.
pub struct OwnEngines;

impl Engines for OwnEngines {
    type Kv = RocksEngine;
    type Pd = RocksEngine;

    fn open_kv(&self, path: &Path, config: &Config) -> server::Result<RocksEngine> {
        Ok(RocksEngine::open(path, &config.kv_engine())?)
    }

    fn open_pd(&self, path: &Path, _config: &Config) -> server::Result<RocksEngine> {
        Ok(RocksEngine::open(path, &Config::pd_engine())?)
    }
}

/// Returns the configuration of a node that encrypts `data_dir` under the key in `master_key`.
pub fn config(data_dir: &Path, master_key: &Path) -> NodeConfig {
    let mut config = NodeConfig::from(Config::default());

    config.base.storage.data_dir = data_dir.to_owned();
    config.base.server.addr = "127.0.0.1:0".to_owned();
    config.base.server.status_addr = "127.0.0.1:0".to_owned();
    config.base.pd.embedded.addr = "127.0.0.1:0".to_owned();

    let extra: &mut ExtraConfig = &mut config.extra;
    extra.api.max_body_size = ReadableSize::mb(1);
    extra.server.status_max_body_size = ReadableSize::mb(1);
    extra.security.encryption.data_encryption_method = Method::Aes256Ctr;
    extra.security.encryption.master_key = MasterKeyConfig::File {
        path: master_key.to_owned(),
    };
    config
}

/// Starts a node on its own engines and its own Raft log.
pub fn start(config: NodeConfig) -> server::Result<Node> {
    let builder = NodeBuilder::new(config.base).extra_config(config.extra);

    builder.start_with(OwnEngines, |context| {
        let defaults = raft_log_engine::Config::default();
        let log_config = raft_log_engine::Config {
            dir: context.claim_raft_dir()?,
            batch_compression_threshold: defaults.batch_compression_threshold,
            purge_threshold: defaults.purge_threshold,
            recovery_threads: defaults.recovery_threads,
            target_file_size: defaults.target_file_size,
        };

        let log = DiskLog::open(&log_config);
        let log = log.map_err(|error| server::Error::RaftLog(error.to_string()))?;
        server::replicated_on(context, log)
    })
}

/// Returns whether an operator may stop a server now.
pub fn may_stop_a_server(verdict: Verdict) -> bool {
    match verdict {
        Verdict::Healthy | Verdict::Degraded => true,
        Verdict::AtRisk | Verdict::Down => false,
    }
}
