//! Creates directories that survive a power loss.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

/// The users that may access a new directory.
#[derive(Clone, Copy, Debug)]
pub enum DirAccess {
    /// Only the user of this process.
    Owner,
    /// All that the umask allows.
    Umask,
}

/// Creates a directory and its missing parents, and syncs the entry of each in its own parent.
/// Otherwise a power loss could take a new directory away, with all the synced files in it.
pub fn create_dir_durably(path: &Path, access: DirAccess) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing: Vec<&Path> = path.ancestors().take_while(|dir| !dir.exists()).collect();

    let mode = match access {
        DirAccess::Owner => 0o700,
        DirAccess::Umask => 0o777,
    };
    DirBuilder::new().recursive(true).mode(mode).create(&path)?;

    for parent in missing.into_iter().filter_map(Path::parent) {
        File::open(parent)?.sync_all()?;
    }
    Ok(())
}
