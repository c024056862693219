//! The names of the objects of a log, and its small objects.
//!
//! Nothing in BR's format reveals that a metadata object is lost. So the flushes of one run of a
//! store form a chain: they are numbered within the UUID of their names, and a head object says how
//! many there are.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use external_storage::ExternalStorage;
use txn_types::TimeStamp;

use crate::error::{Error, Result};

/// Has one metadata object for each flush.
pub const METADATA_DIRECTORY: &str = "v1/backupmeta";
const METADATA_SUFFIX: &str = ".meta";
const CHECKPOINT_DIRECTORY: &str = "v1/global_checkpoint";
const CHECKPOINT_SUFFIX: &str = ".ts";
const CHECKSUM_LABEL: &str = "crc64 ";
const HEAD_DIRECTORY: &str = "v1/chains";
const HEAD_SUFFIX: &str = ".head";
const START_SUFFIX: &str = ".start";

/// Has a sealed document of each store: all keyspaces, each with its time of creation in seconds.
pub const KEYSPACE_DIRECTORY: &str = "v1/keyspaces";

/// The digits of a chain's name for its timestamp and for its store.
const TS_DIGITS: usize = 16;
const STORE_DIGITS: usize = 8;

/// The flushes of one store, from a start or a resume of the task to its end. Chains are ordered by
/// their beginning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChainId {
    /// A timestamp from its beginning, which makes the id unique.
    pub began_at: TimeStamp,
    /// The low bits of the store's id, for people.
    pub store: u32,
}

impl ChainId {
    /// Returns its name, in hexadecimal digits.
    #[must_use]
    pub fn name(self) -> String {
        format!("{:016x}{:08x}", self.began_at.into_inner(), self.store)
    }

    fn parse(name: &str) -> Option<ChainId> {
        let (ts, store) = name.split_at_checked(TS_DIGITS)?;

        (store.len() == STORE_DIGITS).then_some(ChainId {
            began_at: u64::from_str_radix(ts, 16).ok()?.into(),
            store: u32::from_str_radix(store, 16).ok()?,
        })
    }

    /// Returns the name of its head object.
    #[must_use]
    pub fn head_name(self) -> String {
        format!("{HEAD_DIRECTORY}/{}{HEAD_SUFFIX}", self.name())
    }

    fn start_name(self) -> String {
        format!("{HEAD_DIRECTORY}/{}{START_SUFFIX}", self.name())
    }

    /// Records that the chain begins, and that the log is complete up to `ts` without it.
    pub fn write_start(self, storage: &dyn ExternalStorage, ts: TimeStamp) -> Result<()> {
        let checkpoint = Checkpoint {
            ts,
            last_flushes: Vec::new(),
        };

        let bytes = checkpoint.encode(CheckpointForm::Checksummed);
        Ok(storage.write_all(&self.start_name(), &bytes)?)
    }

    /// Returns that timestamp, or 0 if it is not recorded.
    pub fn read_start(self, storage: &dyn ExternalStorage) -> Result<TimeStamp> {
        Checkpoint::read_ts(storage, &self.start_name())
    }
}

/// One flush of a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FlushId {
    /// Its chain.
    pub chain: ChainId,
    /// It counts from 1.
    pub number: u32,
}

impl FlushId {
    /// Returns the part of its objects' names that identifies it.
    #[must_use]
    pub fn uuid(self) -> String {
        format!("{}{:08x}", self.chain.name(), self.number)
    }

    pub(crate) fn of_uuid(uuid: &str) -> Option<FlushId> {
        let (chain, number) = uuid.split_at_checked(TS_DIGITS + STORE_DIGITS)?;

        Some(FlushId {
            chain: ChainId::parse(chain)?,
            number: u32::from_str_radix(number, 16).ok()?,
        })
    }

    /// Returns the flush of a name in [`METADATA_DIRECTORY`], unless TiKV has written it.
    #[must_use]
    pub fn of_metadata(name: &str) -> Option<FlushId> {
        let (_, uuid) = name.strip_suffix(METADATA_SUFFIX)?.split_once('-')?;
        FlushId::of_uuid(uuid)
    }

    /// Returns the name of its metadata object.
    #[must_use]
    pub fn metadata_name(self, resolved_ts: u64) -> String {
        format!(
            "{METADATA_DIRECTORY}/{resolved_ts}-{}{METADATA_SUFFIX}",
            self.uuid()
        )
    }

    /// Returns the name of one of its two data objects: that for TiDB's schema, or the other.
    #[must_use]
    pub fn data_name(self, store_id: u64, is_schema: bool, min_ts: u64, max_ts: u64) -> String {
        let since_epoch = Duration::from_millis(TimeStamp::new(max_ts).physical());
        let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + since_epoch).to_string();

        // The time has the form 2026-03-01T14:30:00Z.
        let (date, clock) = time.split_once('T').unwrap_or_default();
        let day = date.replace('-', "");
        let hour = clock.split(':').next().unwrap_or_default();

        let directory = match is_schema {
            true => "schema-meta/",
            false => "",
        };
        format!(
            "v1/{day}/{hour}/{store_id}/{directory}{min_ts}-{}.log",
            self.uuid()
        )
    }

    /// Records that the metadata object of this flush exists.
    pub fn write_head(self, storage: &dyn ExternalStorage) -> Result<()> {
        let text = format!("{}\n", self.number);
        Ok(storage.write_all(&self.chain.head_name(), text.as_bytes())?)
    }
}

/// Returns the names of all metadata objects, without their directory.
pub fn list_metadata(storage: &dyn ExternalStorage) -> Result<Vec<String>> {
    let mut names = storage.list(METADATA_DIRECTORY)?;

    names.retain(|name| name.ends_with(METADATA_SUFFIX));
    Ok(names)
}

/// Returns the chains that have recorded their start.
pub fn started_chains(storage: &dyn ExternalStorage) -> Result<Vec<ChainId>> {
    let names = storage.list(HEAD_DIRECTORY)?;

    let chain_of = |name: &String| ChainId::parse(name.strip_suffix(START_SUFFIX)?);
    Ok(names.iter().filter_map(chain_of).collect())
}

/// Returns the number of the last flush of each chain.
pub fn read_heads(storage: &dyn ExternalStorage) -> Result<BTreeMap<ChainId, u32>> {
    let mut heads = BTreeMap::new();

    for name in storage.list(HEAD_DIRECTORY)? {
        let Some(chain) = name.strip_suffix(HEAD_SUFFIX).and_then(ChainId::parse) else {
            continue;
        };

        let bytes = storage.read_all(&chain.head_name())?.unwrap_or_default();
        let number = String::from_utf8_lossy(&bytes).trim().parse();
        let malformed = |_| {
            Error::Damaged(format!(
                "{} is malformed; without it, the checkpoints count the flushes",
                chain.head_name()
            ))
        };
        heads.insert(chain, number.map_err(malformed)?);
    }
    Ok(heads)
}

/// A global checkpoint in the storage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checkpoint {
    /// The log is complete up to here.
    pub ts: TimeStamp,
    /// The last flush of each chain on which it may rest. It is empty in a log of BR.
    pub last_flushes: Vec<FlushId>,
}

/// The form of a checkpoint object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckpointForm {
    /// As BR expects it.
    Plain,
    /// With a last line that has the checksum of all before it. A higher timestamp would offer
    /// times for which the log lacks changes.
    Checksummed,
}

fn checksum_line(bytes: &[u8]) -> String {
    let mut digest = crc64fast::Digest::new();
    digest.write(bytes);

    format!("{CHECKSUM_LABEL}{:016x}\n", digest.sum64())
}

/// Returns what precedes a correct checksum line, or else all of `bytes`.
fn without_checksum(bytes: &[u8]) -> &[u8] {
    let line_bytes = checksum_line(b"").len();
    let (content, line) = bytes.split_at(bytes.len().saturating_sub(line_bytes));

    if line == checksum_line(content).as_bytes() {
        content
    } else {
        bytes
    }
}

impl Checkpoint {
    /// Returns BR's 8 bytes, followed by a line for each flush.
    fn encode(&self, form: CheckpointForm) -> Vec<u8> {
        let mut bytes = self.ts.into_inner().to_le_bytes().to_vec();

        for flush in &self.last_flushes {
            bytes.extend(flush.uuid().as_bytes());
            bytes.push(b'\n');
        }

        if form == CheckpointForm::Checksummed {
            bytes.extend(checksum_line(&bytes).into_bytes());
        }
        bytes
    }

    /// A wrong checksum stays among the lines, and is not the name of a flush.
    fn decode(bytes: &[u8]) -> Option<Checkpoint> {
        let (ts, lines) = without_checksum(bytes).split_first_chunk()?;

        let lines = std::str::from_utf8(lines).ok()?.split_inclusive('\n');
        let flushes = lines.map(|line| FlushId::of_uuid(line.strip_suffix('\n')?));

        Some(Checkpoint {
            ts: u64::from_le_bytes(*ts).into(),
            last_flushes: flushes.collect::<Option<_>>()?,
        })
    }

    fn read_ts(storage: &dyn ExternalStorage, name: &str) -> Result<TimeStamp> {
        let bytes = storage.read_all(name)?.unwrap_or_default();
        Ok(Checkpoint::decode(&bytes).unwrap_or_default().ts)
    }

    fn name_for(store_id: u64) -> String {
        format!("{CHECKPOINT_DIRECTORY}/{store_id}{CHECKPOINT_SUFFIX}")
    }

    /// Returns the timestamp that a store has recorded last, or 0 if none can be read.
    pub fn ts_of_store(storage: &dyn ExternalStorage, store_id: u64) -> Result<TimeStamp> {
        Checkpoint::read_ts(storage, &Checkpoint::name_for(store_id))
    }

    /// Records it as the latest that a store has seen.
    pub fn write(
        &self,
        storage: &dyn ExternalStorage,
        store_id: u64,
        form: CheckpointForm,
    ) -> Result<()> {
        let name = Checkpoint::name_for(store_id);
        Ok(storage.write_all(&name, &self.encode(form))?)
    }
}

/// Returns the global checkpoint that each store has recorded. The log is complete up to the
/// greatest.
pub fn read_checkpoints(storage: &dyn ExternalStorage) -> Result<BTreeMap<u64, Checkpoint>> {
    let mut checkpoints = BTreeMap::new();

    for name in storage.list(CHECKPOINT_DIRECTORY)? {
        let store_id = name.strip_suffix(CHECKPOINT_SUFFIX).map(str::parse);
        let Some(Ok(store_id)) = store_id else {
            continue;
        };

        let path = format!("{CHECKPOINT_DIRECTORY}/{name}");
        let bytes = storage.read_all(&path)?.unwrap_or_default();

        let advice = "without it, the checkpoints of the other stores apply";
        let malformed = || Error::Damaged(format!("{path} is malformed; {advice}"));
        checkpoints.insert(store_id, Checkpoint::decode(&bytes).ok_or_else(malformed)?);
    }
    Ok(checkpoints)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLUSH: FlushId = FlushId {
        chain: ChainId {
            began_at: TimeStamp::new(0xabc),
            store: 4,
        },
        number: 17,
    };

    /// Logs have these names, so every later version must read them.
    #[test]
    fn names_have_this_form() {
        let max_ts = TimeStamp::compose(1_763_830_800_123, 0).into_inner();

        assert_eq!(
            FLUSH.data_name(4, true, 9, max_ts),
            "v1/20251122/17/4/schema-meta/9-0000000000000abc0000000400000011.log"
        );
        assert_eq!(
            FLUSH.metadata_name(8),
            "v1/backupmeta/8-0000000000000abc0000000400000011.meta"
        );
        assert_eq!(
            FLUSH.chain.head_name(),
            "v1/chains/0000000000000abc00000004.head"
        );
    }

    /// Logs have these bytes, so every later version must read them.
    #[test]
    fn checkpoint_is_a_timestamp_and_any_number_of_flushes() {
        let bytes = b"\x09\0\0\0\0\0\0\x000000000000000abc0000000400000011\n";
        let mut checkpoint = Checkpoint {
            ts: TimeStamp::new(9),
            last_flushes: vec![FLUSH],
        };

        assert_eq!(checkpoint.encode(CheckpointForm::Plain), bytes);
        assert_eq!(Checkpoint::decode(bytes).as_ref(), Some(&checkpoint));
        assert_eq!(Checkpoint::decode(&bytes[..bytes.len() - 1]), None);

        checkpoint.last_flushes.clear();
        assert_eq!(checkpoint.encode(CheckpointForm::Plain), bytes[..8]);
        assert_eq!(Checkpoint::decode(&bytes[..8]), Some(checkpoint));
    }

    #[test]
    fn checksum_of_a_checkpoint_reveals_each_flipped_bit() {
        let checkpoint = Checkpoint {
            ts: TimeStamp::new(9),
            last_flushes: vec![FLUSH],
        };

        let bytes = checkpoint.encode(CheckpointForm::Checksummed);
        assert_eq!(Checkpoint::decode(&bytes), Some(checkpoint));

        for bit in 0..bytes.len() * 8 {
            let mut altered = bytes.clone();
            altered[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Checkpoint::decode(&altered), None, "bit {bit}");
        }
    }

    #[test]
    fn only_own_metadata_belongs_to_a_chain() {
        let own = "8-0000000000000abc0000000400000011.meta";
        let of_tikv = "8-9b1deb4d-3b7d-4bad-9bdd-2b0d7b3dcb6d.meta";

        assert_eq!(FlushId::of_metadata(own), Some(FLUSH));
        assert_eq!(FlushId::of_metadata(of_tikv), None);
    }
}
