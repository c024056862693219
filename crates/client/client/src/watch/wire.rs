//! What a watch adds to the `ChangeData` protocol. TiKV ignores all of it.
//!
//! A watch names itself in a header of its stream. The store then reports range deletions and
//! ingests, and filters no transaction by its source. Its details of a fatal error are fields that
//! kvproto does not define.

use kvproto::cdcpb;
use protobuf::Message as _;
use txn_types::{KeyRange, TimeStamp};

/// The header that lists the features which a client needs, with commas between them.
pub const FEATURES_HEADER: &str = "features";
/// With this feature, a resolved timestamp names its request.
pub const MULTIPLEXING_FEATURE: &str = "stream-multiplexing";

/// The value of a header with this suffix may be any bytes.
const NAME_HEADER: &str = "watch-name-bin";
const OLD_VALUES_HEADER: &str = "watch-old-values";
const UNTIL_HEADER: &str = "watch-until";

/// A store keeps this many characters of a name.
const NAME_CHARS_MAX: usize = 64;

// These are far above the field numbers of kvproto.
const SAFE_POINT_FIELD: u32 = 20_161;
const GAP_TS_FIELD: u32 = 20_162;
const GAP_START_FIELD: u32 = 20_163;
const GAP_END_FIELD: u32 = 20_164;
/// In a row.
const EMPTY_OLD_VALUE_FIELD: u32 = 20_160;

/// Sets the old value of a row. kvproto cannot tell an empty one from none.
pub fn set_old_value(row: &mut cdcpb::Event_Row, value: Option<Vec<u8>>) {
    if value.as_ref().is_some_and(Vec::is_empty) {
        row.mut_unknown_fields()
            .add_varint(EMPTY_OLD_VALUE_FIELD, 1);
    }
    row.set_old_value(value.unwrap_or_default());
}

pub(super) fn has_old_value(row: &cdcpb::Event_Row) -> bool {
    let fields = row.get_unknown_fields();
    !row.old_value.is_empty() || fields.get(EMPTY_OLD_VALUE_FIELD).is_some()
}

/// What a watch says when it opens a stream.
#[derive(Clone, Debug)]
pub struct WatchHeaders {
    /// Its name in the reports of the store.
    pub name: String,
    /// Whether the store must read the old value of each change.
    pub wants_old_values: bool,
    /// The watch ignores the commits above this timestamp, so a store need not send them.
    pub until: Option<TimeStamp>,
}

impl WatchHeaders {
    /// Returns `None` if the client is no watch.
    pub fn parse<'a>(headers: impl Iterator<Item = (&'a str, &'a [u8])>) -> Option<WatchHeaders> {
        let mut name = None;
        let mut wants_old_values = false;
        let mut until = None;

        for (header, value) in headers {
            match header {
                NAME_HEADER => name = Some(String::from_utf8_lossy(value)),
                OLD_VALUES_HEADER => wants_old_values = true,
                UNTIL_HEADER => until = String::from_utf8_lossy(value).parse().ok(),
                _ => {}
            }
        }

        let name = name?;
        let printable = name.chars().filter(|character| !character.is_control());
        Some(WatchHeaders {
            name: printable.take(NAME_CHARS_MAX).collect(),
            wants_old_values,
            until: until.map(TimeStamp::new),
        })
    }

    pub(crate) fn to_metadata(&self) -> grpcio::Result<grpcio::Metadata> {
        let mut metadata = grpcio::MetadataBuilder::new();

        metadata.add_str(FEATURES_HEADER, MULTIPLEXING_FEATURE)?;
        metadata.add_bytes(NAME_HEADER, self.name.as_bytes())?;
        if self.wants_old_values {
            metadata.add_str(OLD_VALUES_HEADER, "1")?;
        }
        if let Some(until) = self.until {
            metadata.add_str(UNTIL_HEADER, &until.to_string())?;
        }
        Ok(metadata.build())
    }
}

/// Why a subscription cannot deliver all changes above its checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FeedFailure {
    /// GC has passed the checkpoint.
    Compacted {
        /// The oldest checkpoint that the store accepts.
        safe_point: TimeStamp,
    },
    /// A range deletion or an ingest.
    Gap {
        /// The encoded keys that it has changed.
        range: KeyRange,
        /// When it ended.
        ts: TimeStamp,
    },
}

impl FeedFailure {
    /// Returns `error` with these details.
    #[must_use]
    pub fn attached_to(self, mut error: cdcpb::Error) -> cdcpb::Error {
        let fields = error.mut_unknown_fields();

        match self {
            FeedFailure::Compacted { safe_point } => {
                fields.add_varint(SAFE_POINT_FIELD, safe_point.into_inner());
            }
            FeedFailure::Gap { range, ts } => {
                fields.add_varint(GAP_TS_FIELD, ts.into_inner());
                fields.add_length_delimited(GAP_START_FIELD, range.start);
                fields.add_length_delimited(GAP_END_FIELD, range.end);
            }
        }
        error
    }

    /// Returns the details that a store has attached.
    #[must_use]
    pub fn of(error: &cdcpb::Error) -> Option<FeedFailure> {
        let fields = error.get_unknown_fields();
        let timestamp = |field| Some(TimeStamp::new(*fields.get(field)?.varint.last()?));
        let bytes = |field| fields.get(field)?.length_delimited.last().cloned();

        if let Some(safe_point) = timestamp(SAFE_POINT_FIELD) {
            return Some(FeedFailure::Compacted { safe_point });
        }

        Some(FeedFailure::Gap {
            ts: timestamp(GAP_TS_FIELD)?,
            range: KeyRange {
                start: bytes(GAP_START_FIELD)?,
                end: bytes(GAP_END_FIELD)?,
            },
        })
    }
}
