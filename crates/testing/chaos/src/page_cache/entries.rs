//! Finds the directory entries that no fsync of their directory has made durable.
//!
//! Each directory has a listing as of its last fsync, or else of the first start. `shim.c` replaces
//! it. It is named after the directory's device and inode, and each line has an inode and a name.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The inode of each name.
type Listing = BTreeMap<String, u64>;

/// Counts all present entries below `data` as durable.
pub(super) fn record_all(data: &Path, listings: &Path) -> io::Result<()> {
    fs::create_dir(listings)?;

    for (directory, present) in present_listings(data)? {
        let lines: Vec<String> = present
            .iter()
            .map(|(name, inode)| format!("{inode} {name}"))
            .collect();

        fs::write(listing_path(listings, &directory)?, lines.join("\n"))?;
    }
    Ok(())
}

/// Returns the files and directories below `data` that a power loss may take, parents first.
pub(super) fn unsynced(data: &Path, listings: &Path) -> io::Result<Vec<PathBuf>> {
    let mut new_entries = BTreeMap::new();
    let mut unlinked_inodes = BTreeSet::new();

    for (directory, present) in present_listings(data)? {
        let mut durable = durable_listing(listings, &directory)?;

        for (name, inode) in present {
            if durable.remove(&name).is_none() {
                new_entries.insert(directory.join(name), inode);
            }
        }
        unlinked_inodes.extend(durable.into_values());
    }

    // A rename is atomic, so a durable file keeps one of its two names.
    new_entries.retain(|_, inode| !unlinked_inodes.contains(inode));
    Ok(new_entries.into_keys().collect())
}

fn listing_path(listings: &Path, directory: &Path) -> io::Result<PathBuf> {
    let metadata = directory.metadata()?;

    Ok(listings.join(format!("{}-{}", metadata.dev(), metadata.ino())))
}

fn durable_listing(listings: &Path, directory: &Path) -> io::Result<Listing> {
    let text = match fs::read_to_string(listing_path(listings, directory)?) {
        // The directory is new, and was never synced.
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        text => text?,
    };

    let parse = |line: &str| {
        let (inode, name) = line.split_once(' ')?;
        Some((name.to_owned(), inode.parse().ok()?))
    };
    let listing: Option<Listing> = text.lines().map(parse).collect();

    listing.ok_or_else(|| io::Error::other("malformed listing of a directory"))
}

/// Lists `root`, if it exists, and every directory below it.
fn present_listings(root: &Path) -> io::Result<Vec<(PathBuf, Listing)>> {
    let mut listings = Vec::new();
    let mut pending = Vec::from_iter(root.exists().then(|| root.to_owned()));

    while let Some(directory) = pending.pop() {
        let mut listing = Listing::new();

        for entry in fs::read_dir(&directory)? {
            let entry = entry?;
            let metadata = entry.metadata()?;

            listing.insert(
                entry.file_name().to_string_lossy().into_owned(),
                metadata.ino(),
            );
            if metadata.is_dir() {
                pending.push(entry.path());
            }
        }
        listings.push((directory, listing));
    }
    Ok(listings)
}
