//! What the handlers need to know of request and response messages, as two traits.
//!
//! Each kind of response reports failures in its own field: one `error`, a list of `errors`, pairs that hold an error
//! each, plain text, or the region error alone. What counts is where clients look, which `docs/errors.md` lists.

use kvproto::errorpb;
use kvproto::kvrpcpb::{
    BatchGetRequest, BatchGetResponse, BatchRollbackRequest, BatchRollbackResponse,
    BroadcastTxnStatusRequest, BroadcastTxnStatusResponse, BufferBatchGetRequest,
    BufferBatchGetResponse, CheckLeaderRequest, CheckLeaderResponse, CheckSecondaryLocksRequest,
    CheckSecondaryLocksResponse, CheckTxnStatusRequest, CheckTxnStatusResponse, CleanupRequest,
    CleanupResponse, CommitRequest, CommitResponse, Context, DeleteRangeRequest,
    DeleteRangeResponse, ExecDetailsV2, FlashbackToVersionRequest, FlashbackToVersionResponse,
    FlushRequest, FlushResponse, GetHealthFeedbackRequest, GetHealthFeedbackResponse,
    GetLockWaitInfoRequest, GetLockWaitInfoResponse, GetRequest, GetResponse, KeyError, KvPair,
    MvccGetByKeyRequest, MvccGetByKeyResponse, MvccGetByStartTsRequest, MvccGetByStartTsResponse,
    PessimisticLockRequest, PessimisticLockResponse, PessimisticRollbackRequest,
    PessimisticRollbackResponse, PrepareFlashbackToVersionRequest,
    PrepareFlashbackToVersionResponse, PrewriteRequest, PrewriteResponse, RawBatchDeleteRequest,
    RawBatchDeleteResponse, RawBatchGetRequest, RawBatchGetResponse, RawBatchPutRequest,
    RawBatchPutResponse, RawBatchScanRequest, RawBatchScanResponse, RawCASRequest, RawCASResponse,
    RawChecksumRequest, RawChecksumResponse, RawDeleteRangeRequest, RawDeleteRangeResponse,
    RawDeleteRequest, RawDeleteResponse, RawGetKeyTTLRequest, RawGetKeyTTLResponse, RawGetRequest,
    RawGetResponse, RawPutRequest, RawPutResponse, RawScanRequest, RawScanResponse,
    ReadIndexRequest, ReadIndexResponse, ResolveLockRequest, ResolveLockResponse, ScanLockRequest,
    ScanLockResponse, ScanRequest, ScanResponse, SplitRegionRequest, SplitRegionResponse,
    TxnHeartBeatRequest, TxnHeartBeatResponse, UnsafeDestroyRangeRequest,
    UnsafeDestroyRangeResponse,
};

use crate::errors;

/// A request with the envelope that all requests for a region share.
pub(crate) trait Request: Send + 'static {
    /// The envelope.
    fn context(&self) -> &Context;
    /// The timestamp of the transaction or read; 0 where there is none.
    fn start_ts(&self) -> u64;

    /// The key, the first of several, or the start of the range; empty where there is none. For
    /// people who look for a request.
    fn first_key(&self) -> &[u8];

    /// Refuses what no state of the data could make valid, as far as the storage leaves it open.
    fn check(&self) -> storage::Result<()>;
}

/// The longest key that any configuration allows. What only ends a transaction is never refused for
/// the limit in force, because a lock that exists must stay removable after the limit was lowered;
/// but a key beyond this one cannot have a lock.
const ANY_KEY_SIZE_MAX: usize = 64 << 10;

fn possible_key(key: &[u8]) -> storage::Result<()> {
    let (size, limit) = (key.len(), ANY_KEY_SIZE_MAX);
    if size > limit {
        return Err(storage::Error::KeyTooLarge { size, limit });
    }
    Ok(())
}

fn possible_keys<'a>(keys: impl IntoIterator<Item = &'a Vec<u8>>) -> storage::Result<()> {
    keys.into_iter().try_for_each(|key| possible_key(key))
}

fn first(keys: &[Vec<u8>]) -> &[u8] {
    keys.first().map_or(&[], Vec::as_slice)
}

/// How a request failed, for any kind of response.
#[derive(Clone, Debug, PartialEq)]
pub enum Failure {
    /// The region could not serve it: `region_error`.
    Region(Box<errorpb::Error>),
    /// The command failed.
    Key {
        /// For responses of transactions.
        error: Box<KeyError>,
        /// For responses that report plain text.
        text: String,
    },
}

/// A response that can tell a failure and, where the schema has it, what the request cost.
pub(crate) trait Response: Default + Send + 'static {
    /// Puts the `failure` of a request for `region_id` where clients look for it.
    fn fail(&mut self, failure: Failure, region_id: u64);

    /// The place for what the request cost.
    fn exec_details(&mut self) -> Option<&mut ExecDetailsV2>;

    /// Why the region has not served it, of a request that may write.
    fn region_error(&self) -> Option<&errorpb::Error> {
        None
    }
}

/// Implements [`Request`]: the field of the timestamp, the key (`@`), and what is checked here (`=>`).
macro_rules! requests {
    ($(
        $request:ident $(, $start_ts:ident)? $(@ |$keyed:ident| $key:expr)?
        $(=> |$req:ident| $check:expr)?;
    )*) => {$(
        impl Request for $request {
            fn context(&self) -> &Context {
                self.get_context()
            }

            fn start_ts(&self) -> u64 {
                0 $(+ self.$start_ts())?
            }

            fn first_key(&self) -> &[u8] {
                $(let $keyed = self;)?
                let keys: &[&[u8]] = &[$($key,)? &[]];
                keys[0]
            }

            fn check(&self) -> storage::Result<()> {
                $(let $req = self; $check?;)?
                Ok(())
            }
        }
    )*};
}

requests! {
    GetRequest, get_version @ |req| req.get_key();
    BatchGetRequest, get_version @ |req| first(req.get_keys());
    ScanRequest, get_version @ |req| req.get_start_key();
    ScanLockRequest, get_max_version @ |req| req.get_start_key() => |req| {
        possible_key(req.get_start_key())?;
        possible_key(req.get_end_key())
    };
    PrewriteRequest, get_start_version @ |req| req.get_primary_lock();
    PessimisticLockRequest, get_start_version @ |req| req.get_mutations().first().map_or(&[], |first| first.get_key());
    PessimisticRollbackRequest, get_start_version @ |req| first(req.get_keys()) => |req| possible_keys(req.get_keys());
    FlushRequest, get_start_ts @ |req| req.get_mutations().first().map_or(&[], |first| first.get_key());
    BufferBatchGetRequest, get_version @ |req| first(req.get_keys());
    BroadcastTxnStatusRequest;
    GetLockWaitInfoRequest;
    CommitRequest, get_start_version @ |req| first(req.get_keys()) => |req| possible_keys(req.get_keys());
    CleanupRequest, get_start_version @ |req| req.get_key() => |req| possible_key(req.get_key());
    BatchRollbackRequest, get_start_version @ |req| first(req.get_keys()) => |req| possible_keys(req.get_keys());
    CheckTxnStatusRequest, get_lock_ts @ |req| req.get_primary_key() => |req| possible_key(req.get_primary_key());
    CheckSecondaryLocksRequest, get_start_version @ |req| first(req.get_keys()) => |req| possible_keys(req.get_keys());
    TxnHeartBeatRequest, get_start_version @ |req| req.get_primary_lock() => |req| possible_key(req.get_primary_lock());
    ResolveLockRequest, get_start_version @ |req| first(req.get_keys()) => |req| possible_keys(req.get_keys());
    MvccGetByStartTsRequest, get_start_ts;
    MvccGetByKeyRequest @ |req| req.get_key();
    DeleteRangeRequest @ |req| req.get_start_key();
    PrepareFlashbackToVersionRequest, get_start_ts @ |req| req.get_start_key() => |req| {
        possible_key(req.get_start_key())?;
        possible_key(req.get_end_key())
    };
    FlashbackToVersionRequest, get_start_ts @ |req| req.get_start_key() => |req| {
        possible_key(req.get_start_key())?;
        possible_key(req.get_end_key())
    };
    RawGetRequest @ |req| req.get_key();
    RawBatchGetRequest @ |req| first(req.get_keys());
    RawPutRequest @ |req| req.get_key();
    RawBatchPutRequest @ |req| req.get_pairs().first().map_or(&[], |pair| pair.get_key());
    RawDeleteRequest @ |req| req.get_key();
    RawBatchDeleteRequest @ |req| first(req.get_keys());
    RawScanRequest @ |req| req.get_start_key();
    RawBatchScanRequest @ |req| req.get_ranges().first().map_or(&[], |range| range.get_start_key());
    RawDeleteRangeRequest @ |req| req.get_start_key();
    RawChecksumRequest @ |req| req.get_ranges().first().map_or(&[], |range| range.get_start_key());
    RawCASRequest @ |req| req.get_key();
    RawGetKeyTTLRequest @ |req| req.get_key();
    UnsafeDestroyRangeRequest @ |req| req.get_start_key();
    SplitRegionRequest @ |req| first(req.get_split_keys());
    ReadIndexRequest, get_start_ts @ |req| req.get_ranges().first().map_or(&[], |range| range.get_start_key());
    GetHealthFeedbackRequest;
}

/// It is about many regions, and has no envelope.
impl Request for CheckLeaderRequest {
    fn context(&self) -> &Context {
        <&Context>::default()
    }

    fn start_ts(&self) -> u64 {
        0
    }

    fn first_key(&self) -> &[u8] {
        &[]
    }

    fn check(&self) -> storage::Result<()> {
        Ok(())
    }
}

/// Implements [`Response`]: how the response takes a key error, and whether it has `exec_details_v2`.
macro_rules! responses {
    ($fail:ident, $details:ident: $($response:ty),* $(,)?) => {$(
        impl Response for $response {
            fn fail(&mut self, failure: Failure, region_id: u64) {
                let _ = region_id;
                match failure {
                    Failure::Region(error) => responses!(@region $fail self, error),
                    Failure::Key { error, text } => responses!(@$fail self, error, text, region_id),
                }
            }

            fn exec_details(&mut self) -> Option<&mut ExecDetailsV2> {
                responses!(@$details self)
            }

            fn region_error(&self) -> Option<&errorpb::Error> {
                self.region_error.as_ref()
            }
        }
    )*};
    (@region only_text $self:ident, $error:ident) => {{
        let mut error = $error;
        $self.set_error(error.take_message())
    }};
    (@region $fail:ident $self:ident, $error:ident) => { $self.set_region_error(*$error) };
    (@only_text $self:ident, $error:ident, $text:ident, $region:ident) => {
        responses!(@text $self, $error, $text, $region)
    };
    (@one $self:ident, $error:ident, $text:ident, $region:ident) => {{
        let _ = $text;
        $self.set_error(*$error)
    }};
    (@list $self:ident, $error:ident, $text:ident, $region:ident) => {{
        let _ = $text;
        $self.mut_errors().push(*$error)
    }};
    // Old clients look into the first pair only, new ones at the response's error first.
    (@one_and_pair $self:ident, $error:ident, $text:ident, $region:ident) => {{
        let _ = $text;
        $self.mut_pairs().push(failed_pair(*$error.clone()));
        $self.set_error(*$error)
    }};
    (@text $self:ident, $error:ident, $text:ident, $region:ident) => {{
        let _ = $error;
        $self.set_error($text)
    }};
    (@only_region $self:ident, $error:ident, $text:ident, $region:ident) => {{
        let _ = $error;
        $self.set_region_error(errors::final_refusal($text, $region))
    }};
    (@details $self:ident) => { Some($self.mut_exec_details_v2()) };
    (@no_details $self:ident) => { None };
}

fn failed_pair(error: KeyError) -> KvPair {
    let mut pair = KvPair::default();
    pair.set_error(error);
    pair
}

responses!(one, details:
    GetResponse, CommitResponse, BatchRollbackResponse, CheckTxnStatusResponse,
    CheckSecondaryLocksResponse,
    TxnHeartBeatResponse, ScanLockResponse, ResolveLockResponse,
);
responses!(one, no_details: CleanupResponse);
responses!(list, details:
    FlushResponse, PrewriteResponse, PessimisticLockResponse, PessimisticRollbackResponse,
);
responses!(one_and_pair, details: BatchGetResponse, BufferBatchGetResponse);
responses!(one_and_pair, no_details: ScanResponse);
// The schema has a place for errors in them, but raw clients take a pair for a pair and a checksum for one.
responses!(only_region, no_details:
    RawBatchGetResponse, RawScanResponse, RawBatchScanResponse, RawChecksumResponse,
    SplitRegionResponse, GetHealthFeedbackResponse,
);
responses!(text, no_details:
    DeleteRangeResponse, FlashbackToVersionResponse, PrepareFlashbackToVersionResponse,
    GetLockWaitInfoResponse, MvccGetByKeyResponse, MvccGetByStartTsResponse, RawGetResponse,
    RawPutResponse, RawBatchPutResponse, RawDeleteResponse, RawBatchDeleteResponse,
    RawDeleteRangeResponse, RawCASResponse, RawGetKeyTTLResponse,
);
// Its callers look at nothing but the text: a region error would pass for a success.
responses!(only_text, no_details: UnsafeDestroyRangeResponse);

impl Response for BroadcastTxnStatusResponse {
    /// It has no place for that: the request is a hint, after which nobody looks.
    fn fail(&mut self, _: Failure, _: u64) {}

    fn exec_details(&mut self) -> Option<&mut ExecDetailsV2> {
        None
    }
}

impl Response for CheckLeaderResponse {
    /// It has no place for that either. Regions that are not named are not agreed on.
    fn fail(&mut self, _: Failure, _: u64) {}

    fn exec_details(&mut self) -> Option<&mut ExecDetailsV2> {
        None
    }
}

impl Response for ReadIndexResponse {
    /// The one error of keys that it can tell is a lock.
    fn fail(&mut self, failure: Failure, region_id: u64) {
        match failure {
            Failure::Region(error) => self.set_region_error(*error),
            Failure::Key { mut error, .. } if error.has_locked() => {
                self.set_locked(error.take_locked());
            }
            Failure::Key { text, .. } => {
                self.set_region_error(errors::final_refusal(text, region_id));
            }
        }
    }

    fn exec_details(&mut self) -> Option<&mut ExecDetailsV2> {
        None
    }
}

/// Bytes of a message on the wire.
pub(crate) fn size(message: &impl protobuf::Message) -> usize {
    usize::try_from(message.compute_size()).unwrap_or(usize::MAX)
}

/// The response to a request for `region_id`: `fill` writes a success, a failure goes to its field.
pub(crate) fn respond<R: Response, T>(
    region_id: u64,
    outcome: storage::Result<T>,
    fill: impl FnOnce(&mut R, T),
) -> R {
    let mut response = R::default();
    match outcome {
        Ok(output) => fill(&mut response, output),
        Err(error) => response.fail(errors::failure(&error, region_id), region_id),
    }
    response
}
