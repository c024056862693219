//! The file that names the store or PD member to which a log belongs.
//!
//! Region ids and indexes repeat between clusters, so a server would apply the entries of another
//! one's log without noticing. A log whose file is missing or damaged goes to the server that opens
//! it next, as does one of an earlier version.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use super::directory;

const FILE_NAME: &str = "OWNER";

/// The server that writes a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogOwner {
    /// The id of its cluster.
    pub cluster_id: u64,
    /// Its store id, or its id as a PD member.
    pub server_id: u64,
}

impl fmt::Display for LogOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "server {} of cluster {}",
            self.server_id, self.cluster_id
        )
    }
}

impl LogOwner {
    /// Fails with a reason if the log in `dir` belongs to another server than `expected`, which is
    /// `None` for an empty database.
    pub fn check(dir: &Path, expected: Option<LogOwner>) -> Result<(), String> {
        let Some(owner) = LogOwner::read(dir).filter(|owner| Some(*owner) != expected) else {
            return Ok(());
        };

        let database = match expected {
            Some(expected) => format!("belongs to {expected}"),
            None => "is empty".to_owned(),
        };
        Err(format!(
            "the Raft log in {} belongs to {owner}, but the database beside it {database}. Put the \
             directories of one server together",
            dir.display()
        ))
    }

    /// Marks the existing log in `dir`, unless it has an owner.
    pub fn record(self, dir: &Path) {
        // A server must start on a full disk too. Its next start tries again.
        if LogOwner::read(dir).is_none()
            && let Err(error) = self.write(dir)
        {
            tracing::warn!(%error, dir = %dir.display(), "failed to record the owner of a Raft log");
        }
    }

    /// Both ids and their checksum, on one line.
    fn encode(self) -> String {
        let ids = format!("{} {}", self.cluster_id, self.server_id);

        format!("{ids} {:08x}\n", crc32fast::hash(ids.as_bytes()))
    }

    fn read(dir: &Path) -> Option<LogOwner> {
        let text = fs::read_to_string(dir.join(FILE_NAME)).ok()?;
        let mut fields = text.split(' ');

        let owner = LogOwner {
            cluster_id: fields.next()?.parse().ok()?,
            server_id: fields.next()?.parse().ok()?,
        };
        (owner.encode() == text).then_some(owner)
    }

    fn write(self, dir: &Path) -> io::Result<()> {
        let mut file = File::create(dir.join(FILE_NAME))?;
        file.write_all(self.encode().as_bytes())?;
        file.sync_all()?;

        directory::sync(dir)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWNER: LogOwner = LogOwner {
        cluster_id: 7,
        server_id: 4,
    };

    #[test]
    fn only_an_intact_file_keeps_other_servers_out() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE_NAME);
        let other = LogOwner {
            server_id: 5,
            ..OWNER
        };

        OWNER.record(dir.path());
        assert_eq!(fs::read_to_string(&path).unwrap(), "7 4 6a55fa10\n");

        LogOwner::check(dir.path(), Some(OWNER)).unwrap();
        LogOwner::check(dir.path(), Some(other)).unwrap_err();
        LogOwner::check(dir.path(), None).unwrap_err();

        fs::write(&path, "7 5 6a55fa10\n").unwrap();
        LogOwner::check(dir.path(), Some(OWNER)).unwrap();
    }
}
