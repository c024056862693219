//! Fills the regions of a [`Trio`] until its stores have many SSTs.

use std::fs;

use anyhow::Context as _;
use futures::executor::block_on;
use futures::{TryStreamExt as _, stream};

use super::writes::put_until_admitted;
use super::{Trio, context, key, put};
use crate::procfs;
use crate::random::Random;

/// The size of an SST, which [`Trio::SMALL_FILES`] sets.
const FILE_BYTES: usize = 64 << 10;
/// The size of a value. Four of them exceed [`FILE_BYTES`], which ends an SST.
const VALUE_BYTES: usize = 17 << 10;
const IN_FLIGHT: usize = 32;

impl Trio {
    /// Small SSTs, all in one level, so that a store has many of them without much data.
    pub(crate) const SMALL_FILES: &str =
        "[rocksdb.defaultcf]\ntarget-file-size-base = '64KiB'\nmax-bytes-for-level-base = '4GiB'";

    /// Returns the number of SSTs on the store that has the fewest.
    pub(crate) fn files(&self) -> anyhow::Result<usize> {
        let counts = self.members.values().map(|member| {
            let files = fs::read_dir(member.server.data_dir().join("db"))?.flatten();
            let is_sst = |it: &fs::DirEntry| it.path().extension().is_some_and(|it| it == "sst");
            Ok(files.filter(is_sst).count())
        });
        let counts = counts.collect::<anyhow::Result<Vec<_>>>()?;
        counts.into_iter().min().context("no servers")
    }

    async fn put_into(&self, region: usize, suffix: Vec<u8>, value: Vec<u8>) -> anyhow::Result<()> {
        let mut put = put(context(&self.regions[region], self.leader)?, region);
        put.set_key([key(region), suffix].concat());
        put.set_value(value);
        put_until_admitted(&self.writers[0], &put).await
    }

    /// Writes to one region after the other until each has data and every store has `files` SSTs.
    pub(crate) fn fill(&self, files: usize) -> anyhow::Result<()> {
        let (mut random, mut written) = (Random::new(1), 0);
        let mut values = self.regions.len().max(files * FILE_BYTES / VALUE_BYTES);
        loop {
            let puts = (written..written + values).map(|number| {
                let (suffix, value) = (random.bytes(8), random.bytes(VALUE_BYTES));
                Ok(self.put_into(number % self.regions.len(), suffix, value))
            });
            block_on(stream::iter(puts).try_for_each_concurrent(IN_FLIGHT, |put| put))?;
            written += values;
            procfs::until_compactions_end(&self.pids())?;
            if self.files()? >= files {
                return Ok(());
            }
            // The rest is in memtables and in level 0.
            values = written / 8;
        }
    }
}
