//! Connects the regions of a store to `raft_transport`, which carries their messages and snapshots.

use std::io::{self, Read, Seek, SeekFrom};

use data_files::File;
use kvproto::raft_serverpb::RaftMessage;
use raft_transport::{InboxFull, RaftClient, RaftInbox, RaftReports, SnapshotEnd, SnapshotInbox};
use raftstore::SnapshotFiles;

use crate::Inbox;

/// Sends a snapshot and its files to the target peer's store. The outcome is reported to the
/// [`RaftReports`] of `client`.
pub fn send_snapshot(client: &RaftClient, message: RaftMessage, files: SnapshotFiles) {
    client.send_resumable_snapshot(message, Joined::new(files));
}

/// Delivery reports for outgoing messages.
impl RaftReports for Inbox {
    fn message_lost(&self, message: &RaftMessage) {
        self.unreachable(message.get_region_id(), message.get_to_peer().get_id());
    }

    fn store_unreachable(&self, store_id: u64) {
        tracing::debug!(store_id, "store is unreachable");
    }

    fn snapshot_ended(&self, message: &RaftMessage, end: SnapshotEnd) {
        self.snapshot_sent(
            message.get_region_id(),
            message.get_to_peer().get_id(),
            end == SnapshotEnd::Arrived,
        );
    }
}

impl RaftInbox for Inbox {
    fn receive(&self, message: RaftMessage) -> Result<(), InboxFull> {
        Inbox::receive(self, message).then_some(()).ok_or(InboxFull)
    }
}

impl SnapshotInbox for Inbox {
    fn receive_snapshot(
        &self,
        message: RaftMessage,
        files: raft_transport::SnapshotFiles,
    ) -> Result<(), InboxFull> {
        let paths = files.paths().to_vec();
        let data_files = files.data_files().clone();
        let files = SnapshotFiles::new(paths, data_files, files);

        // The result is not needed: the region itself responds to the sender.
        drop(Inbox::receive_snapshot(self, message, files));
        Ok(())
    }
}

/// Reads the files of a snapshot as one concatenated stream.
struct Joined {
    files: SnapshotFiles,
    /// Number of files opened so far.
    opened: usize,
    open: Option<File>,
}

impl Joined {
    fn new(files: SnapshotFiles) -> Joined {
        Joined {
            files,
            opened: 0,
            open: None,
        }
    }

    /// Opens the next non-empty file.
    fn open_next(&mut self) -> io::Result<Option<&mut File>> {
        self.open = None;
        while let Some(path) = self.files.paths().get(self.opened) {
            self.opened += 1;
            if let Some(path) = path {
                let file = self.files.open(path)?;
                return Ok(Some(self.open.insert(file)));
            }
        }
        Ok(None)
    }
}

impl Read for Joined {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if let Some(file) = &mut self.open {
                let read = file.read(buffer)?;
                if read > 0 || buffer.is_empty() {
                    return Ok(read);
                }
            }
            if self.open_next()?.is_none() {
                return Ok(0);
            }
        }
    }
}

/// Supports only `SeekFrom::Start`, because a resumed transfer gives its offset from the start.
impl Seek for Joined {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let SeekFrom::Start(position) = to else {
            return Err(io::ErrorKind::Unsupported.into());
        };
        self.opened = 0;
        let mut left = position;
        while let Some(file) = self.open_next()? {
            let length = file.size()?;
            if left < length {
                file.seek(SeekFrom::Start(left))?;
                break;
            }
            left -= length;
        }
        Ok(position)
    }
}

#[cfg(test)]
mod tests {
    use data_files::DataFiles;

    use super::*;

    #[test]
    fn joined_files_are_read_from_any_byte() {
        let dir = tempfile::tempdir().unwrap();
        let file = |content: &str| {
            let path = dir.path().join(content);
            std::fs::write(&path, content).unwrap();
            Some(path)
        };
        let paths = vec![None, file("lock"), None, file("write"), None];
        let mut joined = Joined::new(SnapshotFiles::new(paths, DataFiles::plain(), ()));
        let content = "lockwrite";
        for from in (0..=content.len()).chain([0]) {
            joined.seek(SeekFrom::Start(from as u64)).unwrap();
            assert_eq!(io::read_to_string(&mut joined).unwrap(), content[from..]);
        }
    }
}
