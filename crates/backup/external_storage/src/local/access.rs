//! Sets the owner, the group and the mode of a new file or directory of a storage.
//!
//! The stores and the operator may be different Unix users, and the systemd unit of a store has the
//! umask 0077. So the umask plays no part. A new entry follows its parent directory:
//!
//! 1. It gets the group of the directory, and also its owner if root creates it.
//! 2. It is open to the users that the directory's mode admits on purpose. The modes 0755 and 1777
//!    are what `mkdir` and `/tmp` have anyway, so they share nothing.

use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use rustix::fs::{Mode, OFlags};

/// The mode of a directory that only its owner may use.
pub(super) const PRIVATE: u32 = 0o700;

const GROUP_BITS: u32 = 0o070;
const GROUP_SHIFT: u32 = 3;
const OTHER_BITS: u32 = 0o007;
const OTHERS_MAY_WRITE: u32 = 0o002;
const STICKY: u32 = 0o1000;

/// A writer replaces a file by a rename, so it needs no right to write to the file.
const FILE_BITS: u32 = 0o644;

const ROOT_UID: u32 = 0;

/// Gives the new entry at `path` the access of its directory. `final_path` is the name that it will
/// have there.
///
/// After a failure the entry stays private. That is no error, because some file systems have
/// neither owners nor modes.
pub(super) fn follow_directory(path: &Path, final_path: &Path) {
    if let Err(error) = try_follow_directory(path, final_path) {
        let path = final_path.display();
        tracing::debug!(%error, %path, "failed to share a file of a backup");
    }
}

fn try_follow_directory(path: &Path, final_path: &Path) -> io::Result<()> {
    let Some((parent, name)) = path.parent().zip(path.file_name()) else {
        return Ok(());
    };

    // The owner of the directory could swap a name for a symbolic link, and so make root hand over
    // any file. With these two descriptors, the entry is certain to be in that directory.
    let directory = File::open(parent)?;
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let entry = File::from(rustix::fs::openat(&directory, name, flags, Mode::empty())?);

    let chosen = directory.metadata()?;
    let created = entry.metadata()?;

    // Only a member of the group may do this. The writer's own group must get no rights instead.
    let has_group =
        created.gid() == chosen.gid() || fchown(&entry, None, Some(chosen.gid())).is_ok();
    let mut mode = shared_mode(chosen.mode());
    if !has_group && mode & OTHER_BITS == 0 {
        mode &= !GROUP_BITS;
    }
    if !created.is_dir() {
        mode &= FILE_BITS;
    }

    // This never sets the setgid bit, which `RestrictSUIDSGID=` of the unit forbids.
    entry.set_permissions(Permissions::from_mode(mode))?;

    let owner = owner_for(&chosen, final_path);
    if created.uid() == ROOT_UID && owner != ROOT_UID {
        fchown(&entry, Some(owner), None)?;
    }
    Ok(())
}

/// Returns the mode of a new subdirectory.
fn shared_mode(directory_mode: u32) -> u32 {
    let group = directory_mode & GROUP_BITS;
    let others = directory_mode & OTHER_BITS;

    let is_open_to_all = others & OTHERS_MAY_WRITE != 0 && directory_mode & STICKY == 0;
    let group_has_own_rights = group != others << GROUP_SHIFT;

    if is_open_to_all {
        PRIVATE | group | others
    } else if group_has_own_rights {
        PRIVATE | group
    } else {
        PRIVATE
    }
}

/// Returns the owner for an entry that root creates. In a directory of root's own, a file that root
/// replaces keeps its previous owner.
fn owner_for(directory: &Metadata, final_path: &Path) -> u32 {
    if directory.uid() != ROOT_UID {
        return directory.uid();
    }

    let replaced = fs::symlink_metadata(final_path);
    replaced.map_or(ROOT_UID, |replaced| replaced.uid())
}
