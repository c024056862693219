//! Bounds the size to which a server inflates a compressed request.
//!
//! gRPC's core inflates a whole message before it checks any limit, and 1 MB of gzip can hold 1 GB.
//! So every server turns that off with [`configure`]. The core then passes compressed messages on
//! as they are, and the request decoder inflates them here.
//!
//! grpcio does not tell the decoder whether a message was compressed, but the first byte does. A
//! gzip stream begins with 0x1f. As a protobuf tag that byte has wire type 7, which does not exist.
//! A `deflate` stream begins with a valid tag, so no server accepts that algorithm.

use std::ffi::CString;
use std::io::{self, BufRead, Read as _};

use flate2::bufread::MultiGzDecoder;
use grpcio::{ChannelBuilder, CompressionAlgorithms};

/// The maximum size of a compressed request once it is inflated. A gRPC thread holds that much
/// before any quota has admitted the request.
pub const INFLATED_BYTES_MAX: usize = 32 << 20;

const GZIP_FIRST_BYTE: u8 = 0x1f;

/// The compression that a server accepts. gRPC fails a call with any other as `UNIMPLEMENTED`.
#[derive(Clone, Copy, Debug)]
pub enum Accepted {
    /// Only uncompressed messages.
    Nothing,
    /// Also gzip. TiKV's stores always use it for `CheckLeader`, and client-go and TiDB Lightning
    /// have settings for it.
    Gzip,
}

/// Adds the compression settings to the arguments of a server.
#[must_use]
pub fn configure(arguments: ChannelBuilder, accepted: Accepted) -> ChannelBuilder {
    let identity_bit = 1 << (CompressionAlgorithms::GRPC_COMPRESS_NONE as i32);
    let gzip_bit = 1 << (CompressionAlgorithms::GRPC_COMPRESS_GZIP as i32);
    let algorithms = match accepted {
        Accepted::Nothing => identity_bit,
        Accepted::Gzip => identity_bit | gzip_bit,
    };

    let decompression_key = CString::from(c"grpc.per_message_decompression");
    let algorithms_key = CString::from(c"grpc.compression_enabled_algorithms_bitset");
    arguments
        .raw_cfg_int(decompression_key, 0)
        .raw_cfg_int(algorithms_key, algorithms)
}

/// Returns whether `message` is compressed. It consumes no byte.
pub(crate) fn is_compressed(message: &mut impl BufRead) -> io::Result<bool> {
    Ok(message.fill_buf()?.first() == Some(&GZIP_FIRST_BYTE))
}

/// Inflates `message`, and stops with an error at [`INFLATED_BYTES_MAX`].
pub(crate) fn inflate(message: impl BufRead) -> Result<Vec<u8>, String> {
    let mut decoder = MultiGzDecoder::new(message);
    let damaged = |error: io::Error| format!("the compressed message is damaged: {error}");

    let mut inflated = Vec::new();
    let mut within_limit = decoder.by_ref().take(INFLATED_BYTES_MAX as u64);
    within_limit.read_to_end(&mut inflated).map_err(damaged)?;

    // A separate buffer, because one more byte would double the capacity of `inflated`.
    let excess_bytes = decoder.read(&mut [0]).map_err(damaged)?;
    if excess_bytes > 0 {
        return Err(format!(
            "the compressed message inflates to more than {INFLATED_BYTES_MAX} bytes: send it \
             without compression"
        ));
    }
    Ok(inflated)
}
