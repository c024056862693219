//! Reads the metadata of all flushes of a log, and finds out whether any is lost.

use std::collections::BTreeMap;

use kvproto::brpb::{DataFileInfo, Metadata};
use log_format::internal::objects::{self, ChainId, FlushId, METADATA_DIRECTORY};
use log_format::internal::{decode_metadata, prior_checkpoint_of};
use txn_types::TimeStamp;

use super::catalog::Catalog;
use crate::archive::Archive;
use crate::{Error, Monitor, Result};

/// A day of a log has thousands of small objects, so the latency of the storage dominates.
const READERS: usize = 32;

/// One metadata object.
pub(crate) struct Flush {
    pub(crate) id: FlushId,
    pub(crate) name: String,
    pub(crate) metadata: Metadata,
}

impl Flush {
    /// Returns its pieces in the order in which they were written, each with its object.
    pub(crate) fn pieces(&self) -> impl Iterator<Item = (&str, &DataFileInfo)> {
        self.metadata.get_file_groups().iter().flat_map(|group| {
            let pieces = group.get_data_files_info().iter();
            pieces.map(|piece| (group.get_path(), piece))
        })
    }
}

/// A flush that a log must have, but that cannot be read.
pub(crate) struct Loss {
    /// Says which.
    pub(crate) problem: String,
    /// The log is complete up to here without it.
    pub(crate) complete_until: TimeStamp,
}

/// The flushes of a log.
pub(super) struct Flushes {
    /// In the order of their ids.
    pub(super) intact: Vec<Flush>,
    /// The metadata objects that a truncation was about to delete when it was interrupted.
    pub(super) leftovers: Vec<String>,
    /// Of several losses, the one that leaves the least.
    pub(super) loss: Option<Loss>,
}

/// A metadata object, by its id and its path.
type Listed = (FlushId, String);

/// Reads all metadata, which must reach the `required` flushes. Stores may be writing meanwhile.
pub(super) fn read(
    archive: &Archive,
    catalog: &Catalog,
    required: &[FlushId],
    monitor: &Monitor,
) -> Result<Flushes> {
    // A store writes the metadata before the head, so the listing has all that the heads count.
    let heads = objects::read_heads(&*archive.storage)?;

    let is_truncated = |(id, _): &Listed| id.number <= catalog.truncated_in(id.chain);
    let (leftovers, listed): (Vec<_>, Vec<_>) = list(archive)?.into_iter().partition(is_truncated);

    let mut lengths = heads.clone();
    for id in listed.iter().map(|(id, _)| id).chain(required) {
        let length = lengths.entry(id.chain).or_default();
        *length = id.number.max(*length);
    }

    let mut intact = read_in_parallel(archive, &listed, monitor)?;
    intact.sort_by_key(|flush| flush.id);

    let mut losses = Vec::new();
    for (chain, length) in lengths {
        let has_head = has_head(archive, &heads, chain, length)?;
        losses.extend(first_loss(catalog, &intact, chain, length, has_head));
    }

    Ok(Flushes {
        intact,
        leftovers: leftovers.into_iter().map(|(_, path)| path).collect(),
        loss: losses.into_iter().min_by_key(|loss| loss.complete_until),
    })
}

fn list(archive: &Archive) -> Result<Vec<Listed>> {
    let identify = |short_name: String| {
        let path = format!("{METADATA_DIRECTORY}/{short_name}");

        match FlushId::of_metadata(&short_name) {
            Some(id) => Ok((id, path)),
            None => Err(Error::Damaged(format!(
                "{}: {path} was written by another kind of server",
                archive.name
            ))),
        }
    };

    let short_names = objects::list_metadata(&*archive.storage)?;
    short_names.into_iter().map(identify).collect()
}

/// Leaves out the objects that are cut or altered, or have disappeared.
fn read_in_parallel(archive: &Archive, listed: &[Listed], monitor: &Monitor) -> Result<Vec<Flush>> {
    let read_share = |share: &[Listed]| -> Result<Vec<Flush>> {
        let mut flushes = Vec::new();

        for (id, path) in share {
            monitor.check_stop()?;
            let bytes = archive.storage.read_all(path)?.unwrap_or_default();

            flushes.extend(decode_metadata(&bytes).map(|metadata| Flush {
                id: *id,
                name: path.clone(),
                metadata,
            }));
        }
        Ok(flushes)
    };

    // Not the threads of `runtime`: the readers borrow, and block on the storage client.
    std::thread::scope(|scope| {
        let shares = listed.chunks(listed.len().div_ceil(READERS).max(1));
        let readers = Vec::from_iter(shares.map(|share| scope.spawn(move || read_share(share))));

        let mut flushes = Vec::new();
        for reader in readers {
            flushes.extend(reader.join().expect("a reader has panicked")?);
        }
        Ok(flushes)
    })
}

/// Returns whether a chain of `length` flushes has its head, or needs none yet.
fn has_head(
    archive: &Archive,
    heads: &BTreeMap<ChainId, u32>,
    chain: ChainId,
    length: u32,
) -> Result<bool> {
    // A store may have died between its first flush and its first head.
    if heads.contains_key(&chain) || length == 1 {
        return Ok(true);
    }

    // The chain may have begun after the heads were read.
    Ok(archive.storage.read_all(&chain.head_name())?.is_some())
}

/// Walks a chain, which has at least `length` flushes, up to the first that is not intact.
fn first_loss(
    catalog: &Catalog,
    intact: &[Flush],
    chain: ChainId,
    length: u32,
    has_head: bool,
) -> Option<Loss> {
    let mut complete_until = TimeStamp::zero();

    for number in catalog.truncated_in(chain) + 1..=length {
        let id = FlushId { chain, number };

        let Ok(index) = intact.binary_search_by_key(&id, |flush| flush.id) else {
            let store = chain.store;
            return Some(Loss {
                problem: format!(
                    "the metadata of flush {number} of store {store} is lost or altered"
                ),
                complete_until,
            });
        };
        complete_until = prior_checkpoint_of(&intact[index].metadata);
    }

    // Without the head, nothing tells whether further flushes are lost.
    (!has_head).then(|| Loss {
        problem: format!("{} is missing", chain.head_name()),
        complete_until,
    })
}
