//! The RPC with which a client deletes the SSTs that it has staged and will not ingest.

use grpcio::{Marshaller, Method, MethodType, pb_de, pb_ser};
use kvproto::import_sstpb::{IngestResponse, MultiIngestRequest};

/// Deletes the staged files that the request names. No ingest may have named them: a replica that
/// lacks the file of a committed entry needs a snapshot.
pub const DISCARD: Method<MultiIngestRequest, IngestResponse> = Method {
    ty: MethodType::Unary,
    name: "/transfer.Transfer/Discard",
    req_mar: Marshaller {
        ser: pb_ser,
        de: pb_de,
    },
    resp_mar: Marshaller {
        ser: pb_ser,
        de: pb_de,
    },
};
