//! The protocol for resuming a snapshot transfer after its connection broke.
//!
//! 1. The sender queries the offset on a separate `Snapshot` stream, whose header `snapshot_part`
//!    is `ask` and which ends after the message.
//! 2. A receiver that knows the header responds with the status `OUT_OF_RANGE`, whose details give
//!    the number of bytes received. Any other receiver, such as TiKV, sees a snapshot without files
//!    and rejects it. The sender thus always gets a response, and in that case starts over.
//! 3. The next stream carries the message again, then the missing bytes. Its header gives their
//!    offset.
//!
//! A stream without the header carries the complete snapshot.

use grpcio::{Metadata, RpcStatus, RpcStatusCode};

/// The role of a `Snapshot` stream in resuming an earlier transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotPart {
    /// The stream queries how many bytes have been received, and carries no data.
    Ask,
    /// The stream resumes at this offset in the concatenated files.
    From(u64),
}

impl SnapshotPart {
    /// The name of the header.
    pub const HEADER: &'static str = "snapshot_part";
    const ASK: &'static str = "ask";

    /// Returns the value of the header.
    pub fn to_header(self) -> String {
        match self {
            SnapshotPart::Ask => Self::ASK.to_owned(),
            SnapshotPart::From(byte) => byte.to_string(),
        }
    }

    /// Parses the header. Returns `None` for a stream that carries the complete snapshot.
    pub(super) fn of(headers: &Metadata) -> Result<Option<SnapshotPart>, String> {
        let Some((_, value)) = headers.iter().find(|(name, _)| *name == Self::HEADER) else {
            return Ok(None);
        };
        let text = std::str::from_utf8(value).unwrap_or_default();
        if text == Self::ASK {
            return Ok(Some(SnapshotPart::Ask));
        }
        match text.parse() {
            Ok(byte) => Ok(Some(SnapshotPart::From(byte))),
            Err(_) => Err(format!("{} is neither ask nor a number", Self::HEADER)),
        }
    }

    /// Returns the status that reports `bytes` received bytes.
    pub(super) fn offset_status(bytes: u64) -> RpcStatus {
        let reason = format!("{bytes} bytes of the snapshot have been received");
        let details = bytes.to_string().into_bytes();
        RpcStatus::with_details(RpcStatusCode::OUT_OF_RANGE, reason, details)
    }

    /// Returns the number of bytes that the receiver has, if `status` reports a resume offset.
    pub fn resume_offset(status: &RpcStatus) -> Option<u64> {
        let text = std::str::from_utf8(status.details()).ok()?;
        let has_offset = status.code() == RpcStatusCode::OUT_OF_RANGE;
        text.parse().ok().filter(|_| has_offset)
    }
}

#[cfg(test)]
mod tests {
    use grpcio::MetadataBuilder;

    use super::*;

    fn of(value: &str) -> Result<Option<SnapshotPart>, String> {
        let mut headers = MetadataBuilder::new();
        headers.add_str(SnapshotPart::HEADER, value).unwrap();
        SnapshotPart::of(&headers.build())
    }

    #[test]
    fn headers_and_offsets_round_trip() {
        for part in [SnapshotPart::Ask, SnapshotPart::From(u64::MAX)] {
            assert_eq!(of(&part.to_header()), Ok(Some(part)));
        }
        assert_eq!(SnapshotPart::of(&MetadataBuilder::new().build()), Ok(None));
        assert!(of("-1").is_err() && of("").is_err());

        assert_eq!(
            SnapshotPart::resume_offset(&SnapshotPart::offset_status(7)),
            Some(7)
        );
        let code = RpcStatusCode::OUT_OF_RANGE;
        assert_eq!(SnapshotPart::resume_offset(&RpcStatus::new(code)), None);
        let other = RpcStatus::with_details(RpcStatusCode::UNKNOWN, String::new(), b"7".to_vec());
        assert_eq!(SnapshotPart::resume_offset(&other), None);
    }
}
