//! The directories of user data. Only the user of this process can enter them, whatever the umask
//! and the mode of their parent. So the modes of the files inside do not matter.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;

/// The permission bits of the owner, of the group, and of all other users.
const OWNER: u32 = 0o700;
const GROUP: u32 = 0o070;
const OTHERS: u32 = 0o007;

/// Creates a private directory and its missing parents, for files that need not survive a crash.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(OWNER).create(path)
}

/// Creates a private directory and its missing parents, and syncs the entry of each in its own
/// parent. Otherwise a power loss could take a new directory away, with all the synced files in it.
pub fn create_dir_durably(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing: Vec<&Path> = path.ancestors().take_while(|dir| !dir.exists()).collect();

    create_private_dir(&path)?;

    for parent in missing.into_iter().filter_map(Path::parent) {
        File::open(parent)?.sync_all()?;
    }
    Ok(())
}

/// Closes a directory to other users, if it exists. An earlier release, a copy or a mount may have
/// left it open.
///
/// # Errors
///
/// Fails if all users can enter the directory, and this process cannot change that.
pub fn make_dir_private(path: &Path) -> io::Result<()> {
    let mode = match fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() => metadata.permissions().mode(),
        // The code that opens the path reports what is wrong with it.
        _ => return Ok(()),
    };
    if mode & (GROUP | OTHERS) == 0 {
        return Ok(());
    }

    let private = Permissions::from_mode(mode & !(GROUP | OTHERS));
    match fs::set_permissions(path, private) {
        Ok(()) => Ok(()),
        // Another user owns the volume, and this process has access through its group.
        Err(error) if error.kind() == ErrorKind::PermissionDenied && mode & OTHERS == 0 => Ok(()),
        Err(error) => {
            let reason = format!(
                "every user of this machine can read the data in {}, and its mode cannot be \
                 changed: {error}. Make the user of this process its owner, or remove the \
                 permissions of others from it",
                path.display()
            );
            Err(io::Error::new(error.kind(), reason))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode_of(path: &Path) -> u32 {
        path.metadata().unwrap().permissions().mode() & (OWNER | GROUP | OTHERS)
    }

    #[test]
    fn existing_directory_is_closed_through_a_symlink_too() {
        let root = tempfile::tempdir().unwrap();
        let volume = root.path().join("volume");
        let link = root.path().join("raft");

        fs::create_dir(&volume).unwrap();
        fs::set_permissions(&volume, Permissions::from_mode(0o755)).unwrap();
        std::os::unix::fs::symlink(&volume, &link).unwrap();

        make_dir_private(&link).unwrap();
        assert_eq!(mode_of(&volume), OWNER);
    }

    #[test]
    fn missing_directory_is_not_created() {
        let root = tempfile::tempdir().unwrap();
        let missing = root.path().join("raft");

        make_dir_private(&missing).unwrap();
        assert!(!missing.exists());
    }
}
