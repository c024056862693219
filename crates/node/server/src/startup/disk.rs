//! The stage that reads the data directory, before the node joins its cluster.
//!
//! Opening a database or a log replaces some of its files. So all are verified before the first is
//! opened, and an operator can still put a damaged file back.

mod block_cache;

use std::sync::atomic::Ordering;

use cluster_control::Floors;
use data_dir::{
    ClusterFile, DataEncryption, Generations, check_format, format_mark, highest_id,
    raft_log_error, read_ident,
};
use engine_rocks::{RocksEngine, Role, verify_database};
use engine_traits::KvEngine;
use node_config::{Config, ConfigController};
use pd_group::{Host as _, verify_member_log};
use raft_log_engine::{LogOwner, verify_log};
use store_tasks::ShutdownPhase;

use super::Startup;
use super::cluster::pd_link;
use crate::Result;

/// Must precede the opening of any engine, which would take encrypted bytes for a torn write.
pub(super) async fn open_data_keys(startup: &Startup<'_>) -> Result<()> {
    let node = startup.node;

    // After a start with the configuration of another cluster, the data must not need its key.
    if DataEncryption::is_turned_on(&node.data_dir, startup.config) {
        check_before_encryption(startup).await?;
    }

    let opened = DataEncryption::open(&node.data_dir, startup.config, node.runtime.clock.clone())?;

    if let Some(encryption) = opened {
        startup.state.encryption.get_or_init(|| encryption);
    }
    Ok(())
}

/// Checks that the plain data suits the configuration, and belongs to its PD.
async fn check_before_encryption(startup: &Startup<'_>) -> Result<()> {
    let config = startup.config;
    verify_files(startup)?;

    let engine = open_rocksdb(startup)?;
    check_data(startup, &engine)?;
    load_identity(&startup.node.cluster_file, &engine)?;

    if !config.pd.endpoints.is_empty() {
        tracing::info!("asking PD for its cluster id before turning encryption on");
        let link = pd_link(startup, &config.pd.endpoints, None);
        link.connect().await?.close();
    }
    Ok(())
}

/// Opens the key-value engine, if the directory is intact and suits the configuration.
pub(super) async fn open_kv_engine(startup: &Startup<'_>) -> Result<RocksEngine> {
    let node = startup.node;
    let state = startup.state;

    verify_files(startup)?;
    if let Some(encryption) = state.encryption.get() {
        encryption.rewrite_outdated(&node.data_dir)?;
    }

    let engine = open_rocksdb(startup)?;
    follow_engine_settings(&node.controller, &engine);
    block_cache::lend_to_quotas(node, &engine);
    check_data(startup, &engine)?;

    // A recovery of PD asks for the stored timestamps, also while this start waits for PD.
    let stored_timestamps = &state.stored_timestamps;
    stored_timestamps
        .attach(engine.clone(), node.data_dir.path(), startup.data_files())
        .await;
    let holder = state.clone();
    node.shutdown.on(ShutdownPhase::StopTasks, async move {
        holder.stored_timestamps.release_engine().await;
    });

    load_identity(&node.cluster_file, &engine)?;
    let is_new = node.cluster_file.identity().is_none();
    state.lacks_policy.store(is_new, Ordering::Relaxed);

    state.engine.store(true, Ordering::Relaxed);
    Ok(engine)
}

/// Opens the RocksDB of the regions. Its role fences it against the versions that would ignore the
/// Raft log, and lets it keep large values in blob files.
fn open_rocksdb(startup: &Startup<'_>) -> Result<RocksEngine> {
    let config = startup.config;
    let path = startup.node.data_dir.kv();
    let role = Role::Replicated {
        min_blob_bytes: config.rocksdb.min_blob_bytes(&config.storage),
    };

    Ok(RocksEngine::open_as(
        &path,
        &config.kv_engine(),
        role,
        startup.data_files(),
    )?)
}

/// Makes the background jobs of `engine` follow online changes.
fn follow_engine_settings(controller: &ConfigController, engine: &RocksEngine) {
    let engine = engine.clone();
    controller.subscribe(&["rocksdb.max-background-jobs"], move |config| {
        if let Err(error) = engine.set_background_jobs(config.kv_engine().max_background_jobs) {
            tracing::warn!(%error, "RocksDB cannot record its new number of background jobs");
        }
    });
}

/// Verifies all but the key-value engine, which is opened first and verifies itself.
fn verify_files(startup: &Startup<'_>) -> Result<()> {
    let dir = &startup.node.data_dir;
    let data_files = startup.data_files();

    Generations::new(dir.path()).load()?;
    verify_log(&dir.path().join(format_mark::RAFT), &data_files).map_err(raft_log_error)?;

    if startup.config.pd.endpoints.is_empty() {
        verify_member_log(&dir.pd_member(), &data_files).map_err(raft_log_error)?;
        verify_database(&dir.pd(), &Config::pd_engine(), data_files)?;
    }
    Ok(())
}

/// Checks the database against the Raft log beside it, and both against the configuration.
fn check_data(startup: &Startup<'_>, engine: &impl KvEngine) -> Result<()> {
    let data_dir = startup.node.data_dir.path();

    let owner = read_ident(engine)?.map(|ident| LogOwner {
        cluster_id: ident.get_cluster_id(),
        server_id: ident.get_store_id(),
    });
    LogOwner::check(&data_dir.join(format_mark::RAFT), owner).map_err(|reason| {
        data_dir::Error::Unusable {
            path: data_dir.to_owned(),
            reason,
        }
    })?;

    check_format(
        engine,
        data_dir,
        &startup.data_files(),
        startup.config.storage.format(),
    )?;
    Ok(())
}

/// Reads what the data directory knows of its cluster, if it belongs to one.
fn load_identity(file: &ClusterFile, engine: &impl KvEngine) -> Result<()> {
    let Some(ident) = read_ident(engine)? else {
        return Ok(());
    };

    file.set_identity(ident.get_cluster_id(), ident.get_store_id());
    file.load();
    file.generations.load()?;

    if file.floors().id == 0 {
        file.raise(Floors {
            id: highest_id(engine)?.max(ident.get_store_id()),
            tso_ms: 0,
        });
    }
    Ok(())
}
