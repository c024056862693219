//! The pairs of a base backup, read from its files. It keeps the files of one range in memory.

use txn_types::{Key, KeyRange, RangeSet, Write, WriteType, overlapping};

use super::fold::{damaged, raw_change};
use crate::changes::Change;
use crate::sst::SstReader;
use crate::stored::{FileGroup, StoredBackup};
use crate::{KeyKind, Monitor, Result};

pub(super) struct BasePairs<'a> {
    backup: &'a StoredBackup,
    monitor: &'a Monitor,
    kind: KeyKind,
    wanted: &'a RangeSet,
    unread: std::slice::Iter<'a, FileGroup>,
    /// The write column family of the current group.
    commits: SstReader,
    /// Its default column family.
    values: SstReader,
}

impl<'a> BasePairs<'a> {
    pub(super) fn new(
        backup: &'a StoredBackup,
        kind: KeyKind,
        wanted: &'a RangeSet,
        monitor: &'a Monitor,
    ) -> Self {
        BasePairs {
            backup,
            monitor,
            kind,
            wanted,
            unread: backup.groups(kind).iter(),
            commits: SstReader::default(),
            values: SstReader::default(),
        }
    }

    /// Returns the next wanted pair in key order.
    pub(super) fn next_pair(&mut self) -> Result<Option<Change>> {
        loop {
            let found = match self.kind {
                KeyKind::Txn => self.next_commit()?,
                KeyKind::Raw => self.next_raw()?,
            };

            match found {
                Some(pair) if pair.value.is_some() && self.wanted.contains(&pair.key) => {
                    return Ok(Some(pair));
                }
                None if !self.open_next_group()? => return Ok(None),
                _ => {}
            }
        }
    }

    fn open_next_group(&mut self) -> Result<bool> {
        self.monitor.check_stop()?;

        let wanted: &[KeyRange] = self.wanted.ranges();
        let is_wanted =
            |group: &&FileGroup| !overlapping(wanted, |range| range, &group.range).is_empty();
        let Some(group) = self.unread.find(is_wanted) else {
            return Ok(false);
        };

        for file in &group.files {
            let reader = SstReader::new(self.backup.archive.read_file(file)?)?;

            match file.get_cf() {
                "write" => self.commits = reader,
                _ => self.values = reader,
            }
        }
        Ok(true)
    }

    fn next_raw(&mut self) -> Result<Option<Change>> {
        if !self.values.advance()? {
            return Ok(None);
        }

        let key = Key::truncate_ts_for(self.values.key()).map_err(damaged)?;
        raw_change(key, self.values.value()).map(Some)
    }

    /// A full backup has one version of each key, so the long values come in the same order.
    fn next_commit(&mut self) -> Result<Option<Change>> {
        if !self.commits.advance()? {
            return Ok(None);
        }

        let key = Key::truncate_ts_for(self.commits.key()).map_err(damaged)?;
        let write = Write::parse(self.commits.value()).map_err(damaged)?;

        let mut value = write.short_value;
        if write.write_type == WriteType::Put && value.is_none() {
            if !self.values.advance()? || !self.values.key().starts_with(key) {
                return Err(damaged("a commit of its base has no value"));
            }
            value = Some(self.values.value().to_vec());
        }

        Ok(Some(Change {
            kind: KeyKind::Txn,
            key: Key::raw_from_encoded(key).map_err(damaged)?,
            value,
            expires_at: None,
        }))
    }
}
