//! Two traits that give the handlers uniform access to request and response messages.
//!
//! Each response type reports failures in its own field: one `error`, a list of `errors`, an error
//! in each pair, plain text, or only the region error. The choice follows the fields that clients
//! check, which `docs/reference/errors.md` lists.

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
    StoreSafeTSRequest, StoreSafeTSResponse, TxnHeartBeatRequest, TxnHeartBeatResponse,
    UnsafeDestroyRangeRequest, UnsafeDestroyRangeResponse,
};

use crate::errors;
use crate::rpcs::messages::CoprocessorRequest;

/// A request with the context that all requests for a region share.
pub(crate) trait Request: Send + 'static {
    /// Returns the request context.
    fn context(&self) -> &Context;
    /// Returns the timestamp of the transaction or read; 0 if there is none.
    fn start_ts(&self) -> u64;

    /// Returns the key, the first of several keys, or the start of the range; empty if there is
    /// none. It identifies the request in logs.
    fn first_key(&self) -> &[u8];

    /// Rejects a request that can never be valid, for the checks that the storage does not make.
    fn check(&self) -> storage::Result<()>;
}

/// The longest key that any configuration allows. A request that only finishes a transaction is
/// never rejected by the configured limit, because an existing lock must stay removable after the
/// limit is lowered; but a longer key than this cannot have a lock.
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

/// The failure of a request, independent of the response type.
#[derive(Clone, Debug, PartialEq)]
pub enum Failure {
    /// The region could not serve the request: `region_error`.
    Region(Box<errorpb::Error>),
    /// The command failed.
    Key {
        /// The error for transactional responses.
        error: Box<KeyError>,
        /// The error for responses that report plain text.
        text: String,
    },
}

/// A response that can carry a failure and, if its schema has the field, execution details.
pub(crate) trait Response: Default + Send + 'static {
    /// Stores the `failure` of a request for `region_id` in the field that clients check.
    fn fail(&mut self, failure: Failure, region_id: u64);

    /// Returns the field for the execution details.
    fn exec_details(&mut self) -> Option<&mut ExecDetailsV2>;

    /// Returns the region error, for responses to requests that may write.
    fn region_error(&self) -> Option<&errorpb::Error> {
        None
    }
}

/// Implements [`Request`]: the field of the timestamp, the key (`@`), and what is checked here
/// (`=>`).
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
    CoprocessorRequest, get_start_ts @ |req| req.get_ranges().first().map_or(&[], |range| range.get_start()) => |req| {
        let unset = storage::Error::InvalidTimestamp { field: "start_ts", ts: 0.into() };
        (req.get_start_ts() > 0).then_some(()).ok_or(unset)
    };
}

/// This request covers many regions and has no request context.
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

/// This request covers many regions and has no request context.
impl Request for StoreSafeTSRequest {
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

/// Implements [`Response`]: how the response takes a key error, and whether it has
/// `exec_details_v2`.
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
    // Old clients check only the first pair; new ones check the response's error first.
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
        $self.set_region_error(errors::non_retryable($text, $region))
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
// These schemas have error fields, but raw clients ignore them and would use the pair or checksum.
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
// Its callers check only the text, so a region error would look like success.
responses!(only_text, no_details: UnsafeDestroyRangeResponse);

impl Response for BroadcastTxnStatusResponse {
    /// The response has no error field: the request is a hint whose result is ignored.
    fn fail(&mut self, _: Failure, _: u64) {}

    fn exec_details(&mut self) -> Option<&mut ExecDetailsV2> {
        None
    }
}

impl Response for CheckLeaderResponse {
    /// The response has no error field. A region that it omits counts as unconfirmed.
    fn fail(&mut self, _: Failure, _: u64) {}

    fn exec_details(&mut self) -> Option<&mut ExecDetailsV2> {
        None
    }
}

impl Response for StoreSafeTSResponse {
    /// The response has no error field. Clients take 0 for no safe timestamp.
    fn fail(&mut self, _: Failure, _: u64) {}

    fn exec_details(&mut self) -> Option<&mut ExecDetailsV2> {
        None
    }
}

impl Response for ReadIndexResponse {
    /// The only key error that this response can carry is a lock.
    fn fail(&mut self, failure: Failure, region_id: u64) {
        match failure {
            Failure::Region(error) => self.set_region_error(*error),
            Failure::Key { mut error, .. } if error.has_locked() => {
                self.set_locked(error.take_locked());
            }
            Failure::Key { text, .. } => {
                self.set_region_error(errors::non_retryable(text, region_id));
            }
        }
    }

    fn exec_details(&mut self) -> Option<&mut ExecDetailsV2> {
        None
    }
}

/// Returns the encoded size of a message.
pub(crate) fn size(message: &impl protobuf::Message) -> usize {
    usize::try_from(message.compute_size()).unwrap_or(usize::MAX)
}

/// Builds the response to a request for `region_id`: `fill` writes a success, and a failure goes to
/// its error field.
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
