//! Applies `IngestSST`: each replica ingests its own staged copy of the files.
//!
//! An ingest bypasses the write batch and is durable at once. So the order of the log needs care:
//!
//! 1. The entry is the first of its batch, so the engine has all earlier entries of the region.
//! 2. The engine is synced before the ingest. Otherwise a replay after a power loss would apply
//!    earlier entries to data that is ahead of them.
//! 3. The apply state is synced before the files are deleted. A crash before that ingests them
//!    again, with the same result.
//!
//! Whether the entry is rejected depends only on the region's state. A replica that cannot ingest
//! an accepted entry stops before it (`peer/ingest`).

use std::path::{Path, PathBuf};

use engine_traits::{Cf, KvEngine, overlap};
use fail::fail_point;
use kv::region_error;
use kvproto_messages::eraftpb::{Entry, EntryType};
use kvproto_messages::import_sstpb::SSTMeta;
use kvproto_messages::metapb::Region;
use kvproto_messages::raft_cmdpb::{CmdType, RaftCmdRequest};
use protobuf::{CodedInputStream, ProtobufResult};

use super::data::{CMD_TYPE_FIELD, check_key};
use super::{Apply, Outcome};
use crate::{Rejection, Result, SstId, rejections, snapshot};

/// The field number of `RaftCmdRequest.requests`.
const REQUESTS_FIELD: u32 = 2;

/// Why a replica cannot apply an `IngestSST` entry now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum IngestStall {
    DiskFull,
    /// A file is missing or damaged, as described.
    MissingSst(String),
}

/// Returns whether a command consists of `IngestSST` requests.
pub(super) fn is_ingest(command: &RaftCmdRequest) -> bool {
    let mut kinds = command.get_requests().iter().map(|it| it.get_cmd_type());
    !command.get_requests().is_empty() && kinds.all(|kind| kind == CmdType::IngestSST)
}

/// Returns whether the first request of an entry is an `IngestSST`, without decoding the entry.
pub(crate) fn is_ingest_entry(entry: &Entry) -> bool {
    fail_point!("raftstore_ingest_overtakes_writes", |_| false);
    entry.get_entry_type() == EntryType::EntryNormal
        && first_request_type(&entry.data).is_ok_and(|it| it == Some(CmdType::IngestSST as u64))
}

/// Encoders write the fields of a request in order, so its type comes first.
fn first_request_type(command: &[u8]) -> ProtobufResult<Option<u64>> {
    let mut fields = CodedInputStream::from_bytes(command);
    while !fields.eof()? {
        let (number, kind) = fields.read_tag_unpack()?;
        if number == REQUESTS_FIELD {
            let has_type =
                fields.read_raw_varint64()? > 0 && fields.read_tag_unpack()?.0 == CMD_TYPE_FIELD;
            return has_type.then(|| fields.read_raw_varint64()).transpose();
        }
        fields.skip_field(kind)?;
    }
    Ok(None)
}

/// Checks a file against the region, by the same rules as TiKV.
pub(crate) fn check_sst(region: &Region, sst: &SSTMeta) -> std::result::Result<SstId, Rejection> {
    let id = SstId::of(sst).map_err(|what| rejections::invalid(region.get_id(), what))?;
    if sst.get_region_id() != region.get_id() {
        return Err(region_error::region_not_found(sst.get_region_id()).into());
    }
    // A peer that was added since the file was staged has no copy.
    let (sent, now) = (sst.get_region_epoch(), region.get_region_epoch());
    if (sent.conf_ver, sent.version) != (now.conf_ver, now.version) {
        return Err(region_error::epoch_not_match(Some(sent), vec![region.clone()]).into());
    }
    check_key(region, sst.get_range().get_start())?;
    check_key(region, sst.get_range().get_end())?;
    Ok(id)
}

impl Apply {
    pub(super) fn ingest(
        &self,
        command: &RaftCmdRequest,
        engine: &impl KvEngine,
    ) -> Result<Outcome> {
        let ssts = command.get_requests().iter();
        let ids = ssts.map(|it| check_sst(self.region(), it.get_ingest_sst().get_sst()));
        let ids: Vec<SstId> = match ids.collect() {
            Ok(ids) => ids,
            Err(error) => return Ok(Outcome::Rejected(error)),
        };

        let missing = |what: String| {
            fail_point!("raftstore_missing_sst_skipped", |_| Outcome::Done);
            Outcome::IngestStalled(IngestStall::MissingSst(what))
        };
        let Some(staged) = self.meta.as_ref().and_then(|it| it.staged_ssts()) else {
            return Ok(missing("this store stages no SSTs".to_owned()));
        };
        if let Some(id) = ids.iter().find(|id| !staged.path(id).exists()) {
            return Ok(missing(format!("{id} does not exist")));
        }

        let range = snapshot::data_range(self.region());
        let latches = engine.range_latches();
        let _latch = latches.latch(std::slice::from_ref(&range));
        let _put = latches
            .put_watches()
            .begin_put(|watched| overlap(watched, &range));

        let paths: Vec<PathBuf> = ids.iter().map(|id| staged.path(id)).collect();
        let files: Vec<(Cf, &Path)> = ids
            .iter()
            .zip(&paths)
            .map(|(id, path)| (id.cf(), path.as_path()))
            .collect();

        // No reader may find a write record without its value. Nor may it find a long value without
        // its record, which counts as a raw pair under API V1.
        let ingested = engine
            .sync_wal()
            .and_then(|()| engine.ingest_atomically(&files));

        match ingested {
            Ok(()) => Ok(Outcome::Ingested(ids)),
            Err(engine_traits::Error::NoSpace(_)) => {
                Ok(Outcome::IngestStalled(IngestStall::DiskFull))
            }
            Err(
                engine_traits::Error::Corruption(what)
                | engine_traits::Error::InvalidArgument(what),
            ) => Ok(missing(what)),
            Err(error) => Err(error.into()),
        }
    }
}
