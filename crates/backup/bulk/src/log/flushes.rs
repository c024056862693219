//! Reads the metadata of all flushes of a log, and finds out which objects are lost.

use std::collections::BTreeMap;

use kvproto::brpb::{DataFileInfo, Metadata};
use log_format::objects::{ChainId, FlushId, METADATA_DIRECTORY};
use log_format::{copy_number_of, decode_metadata, objects, prior_checkpoint_of};
use txn_types::TimeStamp;

use super::catalog::{Base, Catalog};
use crate::archive::{Archive, Listings};
use crate::{Error, Monitor, Result};

/// A day of a log has thousands of small objects, so the latency of the storage dominates.
const READERS: usize = 32;

/// One metadata object.
pub(crate) struct Flush {
    pub(crate) id: FlushId,
    pub(crate) metadata: Metadata,
    /// Whether its data objects exist.
    has_data: bool,
}

impl Flush {
    /// Returns its pieces in the order in which they were written, each with its object.
    pub(crate) fn pieces(&self) -> impl Iterator<Item = (&str, &DataFileInfo)> {
        let groups = self.metadata.get_file_groups().iter();

        groups.filter(|_| self.has_data).flat_map(|group| {
            let pieces = group.get_data_files_info().iter();
            pieces.map(|piece| (group.get_path(), piece))
        })
    }

    /// Returns the loss that it is if its data cannot be read.
    pub(crate) fn loss_of_data(&self, problem: String) -> Loss {
        // The versions in a copy may be of any age. Without them, its gap stays open.
        let own_pieces = self
            .pieces()
            .filter(|(_, piece)| copy_number_of(piece).is_none());
        let min_ts = own_pieces.fold(u64::MAX, |min_ts, (_, piece)| min_ts.min(piece.min_ts));

        Loss {
            id: self.id,
            problem,
            complete_until: min_ts.saturating_sub(1).into(),
            max_ts: self.metadata.max_ts,
        }
    }
}

/// A flush that a log must have, but that cannot be read.
pub(crate) struct Loss {
    pub(crate) id: FlushId,
    /// Says which.
    pub(crate) problem: String,
    /// The log is complete up to here without it.
    pub(crate) complete_until: TimeStamp,
    /// It had no later entry, as far as that is known.
    max_ts: u64,
}

impl Loss {
    pub(crate) fn concerns(&self, base: &Base) -> bool {
        !base.follows(self.id) && self.max_ts > base.settled_at
    }
}

/// The flushes of a log.
pub(super) struct Flushes {
    /// In the order of their ids.
    pub(super) intact: Vec<Flush>,
    /// The metadata objects that a truncation was about to delete when it was interrupted.
    pub(super) leftovers: Vec<String>,
    pub(super) losses: Vec<Loss>,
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

    let mut losses = losses_of_data(archive, &mut intact)?;
    for (chain, length) in lengths {
        let is_counted = required.iter().any(|flush| flush.chain == chain)
            || has_head(archive, &heads, chain, length)?;
        let last = FlushId {
            chain,
            number: length,
        };

        losses.extend(losses_of_metadata(
            archive, catalog, &intact, last, is_counted,
        )?);
    }

    Ok(Flushes {
        intact,
        leftovers: leftovers.into_iter().map(|(_, path)| path).collect(),
        losses,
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
                metadata,
                has_data: true,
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

/// Finds the flushes whose data objects are missing.
fn losses_of_data(archive: &Archive, flushes: &mut [Flush]) -> Result<Vec<Loss>> {
    let mut listings = Listings::new(archive);
    let mut losses = Vec::new();

    for flush in flushes {
        let mut missing = None;

        for group in flush.metadata.get_file_groups() {
            if !listings.contains(&group.path)? {
                missing = Some(&group.path);
            }
        }

        if let Some(path) = missing {
            losses.push(flush.loss_of_data(format!("{path} is missing")));
            flush.has_data = false;
        }
    }
    Ok(losses)
}

/// Walks a chain up to `last`. Unless the chain is counted, further flushes may be lost too.
fn losses_of_metadata(
    archive: &Archive,
    catalog: &Catalog,
    intact: &[Flush],
    last: FlushId,
    is_counted: bool,
) -> Result<Vec<Loss>> {
    let chain = last.chain;
    let mut losses = Vec::new();
    let mut complete_until = TimeStamp::zero();

    for number in catalog.truncated_in(chain) + 1..=last.number + u32::from(!is_counted) {
        let id = FlushId { chain, number };
        if let Ok(index) = intact.binary_search_by_key(&id, |flush| flush.id) {
            complete_until = prior_checkpoint_of(&intact[index].metadata);
            continue;
        }

        if number == 1 {
            complete_until = chain.read_start(&*archive.storage)?;
        }
        let problem = if id > last {
            format!("{} is missing", chain.head_name())
        } else {
            let store = chain.store;
            format!("the metadata of flush {number} of store {store} is lost or altered")
        };

        losses.push(Loss {
            id,
            problem,
            complete_until,
            max_ts: u64::MAX,
        });
    }
    Ok(losses)
}
