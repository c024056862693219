//! The steps of a start that read the data directory, before the node joins its cluster.
//!
//! Opening a database or a log replaces some of its files. So all are verified before the first is
//! opened, and an operator can still put a damaged file back.

use std::sync::atomic::Ordering;

use cluster_control::Floors;
use engine_traits::KvEngine;
use pd_group::Host as _;
use pd_group::internal::verify_member_log;
use raft_log_engine::internal::{LogOwner, verify_log};

use super::Components;
use crate::bootstrap::{check_format, highest_id, read_ident};
use crate::config::Config;
use crate::data_encryption::DataEncryption;
use crate::engines::Engines;
use crate::generation::Generations;
use crate::raft_engine::raft_log;
use crate::{Error, Result, format_mark};

impl Components {
    /// Must precede the opening of any engine, which would take encrypted bytes for a torn write.
    pub(super) async fn open_data_keys(&mut self, engines: &impl Engines) -> Result<()> {
        let config = self.state.config().config();

        // After a start with the configuration of another cluster, the data must not need its key.
        if DataEncryption::is_turned_on(&self.data_dir, &config) {
            self.check_before_encryption(&config.base, engines).await?;
        }

        let opened = DataEncryption::open(&self.data_dir, &config, self.runtime.clock.clone())?;

        if let Some((encryption, registration)) = opened {
            self.state.encryption.get_or_init(|| encryption);
            self.encrypted = Some(registration);
        }
        Ok(())
    }

    /// Checks that the plain data suits the configuration, and belongs to its PD.
    async fn check_before_encryption(&self, config: &Config, engines: &impl Engines) -> Result<()> {
        self.verify_files(config, engines)?;

        let engine = engines.open_kv(&self.data_dir.kv(), config)?;
        self.check_data(config, &engine)?;
        self.load_identity(&engine)?;

        if !config.pd.endpoints.is_empty() {
            tracing::info!("asking PD for its cluster id before turning encryption on");
            self.pd_link(&config.pd.endpoints).connect().await?.close();
        }
        Ok(())
    }

    /// Opens the key-value engine, if the directory is intact and suits the configuration.
    pub(super) async fn open_engine<E: Engines>(
        &self,
        config: &Config,
        engines: &E,
    ) -> Result<E::Kv> {
        self.verify_files(config, engines)?;
        if let Some(encryption) = self.state.encryption.get() {
            encryption.rewrite_outdated(&self.data_dir)?;
        }

        let engine = engines.open_kv(&self.data_dir.kv(), config)?;
        self.resize_engine_on_change(engines, &engine);
        self.inspect_data(config, &engine).await?;

        self.state.engine.store(true, Ordering::Relaxed);
        Ok(engine)
    }

    /// Verifies all but the key-value engine, which is opened first and verifies itself.
    fn verify_files(&self, config: &Config, engines: &impl Engines) -> Result<()> {
        let dir = &self.data_dir;

        Generations::new(dir.path()).load()?;
        verify_log(&dir.path().join(format_mark::RAFT)).map_err(raft_log)?;

        if config.pd.endpoints.is_empty() {
            verify_member_log(&dir.pd_member()).map_err(raft_log)?;
            engines.verify_pd(&dir.pd())?;
        }
        Ok(())
    }

    /// Checks the database against the Raft log beside it, and both against the configuration.
    fn check_data(&self, config: &Config, engine: &impl KvEngine) -> Result<()> {
        let data_dir = self.data_dir.path();

        let owner = read_ident(engine)?.map(|ident| LogOwner {
            cluster_id: ident.get_cluster_id(),
            server_id: ident.get_store_id(),
        });
        LogOwner::check(&data_dir.join(format_mark::RAFT), owner).map_err(|reason| {
            Error::DataDir {
                path: data_dir.to_owned(),
                reason,
            }
        })?;

        check_format(engine, data_dir, config.storage.format())
    }

    /// Checks the stored data, and offers it to a recovery of PD.
    async fn inspect_data(&self, config: &Config, engine: &impl KvEngine) -> Result<()> {
        self.check_data(config, engine)?;

        let data_dir = self.data_dir.path();
        self.state
            .stored_timestamps
            .attach(engine.clone(), data_dir)
            .await;
        self.load_identity(engine)
    }

    /// Reads what the data directory knows of its cluster, if it belongs to one.
    fn load_identity(&self, engine: &impl KvEngine) -> Result<()> {
        let (Some(ident), file) = (read_ident(engine)?, &self.state.cluster_file) else {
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
}
