//! Encodes the large repeated field of a response piece by piece.
//!
//! Encoding a complete message would hold its rows twice. Concatenated protobuf encodings decode as
//! one merged message, so each piece can be appended and freed before the next.

use protobuf::{CodedOutputStream, Message, ProtobufResult};
use sql_types::{Error, Result};

pub(crate) fn encode(message: &dyn Message) -> Result<Vec<u8>> {
    message
        .write_to_bytes()
        .map_err(|error| Error::plan(error.to_string()))
}

/// Appends the fields that `write` produces to `out`.
fn append(
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut CodedOutputStream<'_>) -> ProtobufResult<()>,
) -> Result<()> {
    let mut stream = CodedOutputStream::vec(out);
    write(&mut stream)
        .and_then(|()| stream.flush())
        .map_err(|error| Error::plan(error.to_string()))
}

/// Encodes a response, and frees each chunk as soon as it is copied.
pub(crate) fn encode_select(mut response: tipb::SelectResponse) -> Result<Vec<u8>> {
    const CHUNKS_FIELD: u32 = 3;

    // A flush reserves one more byte, which would reallocate a buffer that is exactly full.
    let mut out = Vec::with_capacity(response.compute_size() as usize + 1);
    append(&mut out, |stream| {
        for chunk in response.take_chunks() {
            stream.write_message(CHUNKS_FIELD, &chunk)?;
        }
        response.write_to(stream)
    })?;
    Ok(out)
}

/// Encodes an `AnalyzeColumnsResp` from a collector without samples, and its encoded `RowSample`s.
pub(crate) fn encode_row_samples(
    collector: &tipb::RowSampleCollector,
    samples: Vec<Vec<u8>>,
) -> Result<Vec<u8>> {
    const ROW_COLLECTOR_FIELD: u32 = 3;
    const SAMPLES_FIELD: u32 = 1;
    /// A tag and a length.
    const HEADER_BYTES_MAX: usize = 11;

    let mut length = u64::from(collector.compute_size());
    for sample in &samples {
        length += u64::from(protobuf::rt::bytes_size(SAMPLES_FIELD, sample));
    }

    let mut out = Vec::with_capacity(HEADER_BYTES_MAX + length as usize);
    append(&mut out, |stream| {
        stream.write_tag(
            ROW_COLLECTOR_FIELD,
            protobuf::wire_format::WireTypeLengthDelimited,
        )?;
        stream.write_raw_varint64(length)?;
        for sample in samples {
            stream.write_bytes(SAMPLES_FIELD, &sample)?;
        }
        collector.write_to(stream)
    })?;
    Ok(out)
}

/// Encodes a `RowSample`. A cell then takes two bytes beside its datum, instead of an allocation.
pub(crate) fn encode_row_sample(datums: &[Vec<u8>], weight: i64) -> Result<Vec<u8>> {
    const ROW_FIELD: u32 = 1;
    const WEIGHT_FIELD: u32 = 2;

    let mut out = Vec::new();
    append(&mut out, |stream| {
        for datum in datums {
            stream.write_bytes(ROW_FIELD, datum)?;
        }
        stream.write_int64(WEIGHT_FIELD, weight)
    })?;
    out.shrink_to_fit();
    Ok(out)
}

/// Encodes an `AnalyzeMixedResp` whose `AnalyzeColumnsResp` is encoded already.
pub(crate) fn encode_mixed(columns: &[u8], index: &tipb::AnalyzeIndexResp) -> Result<Vec<u8>> {
    const COLUMNS_FIELD: u32 = 1;
    const INDEX_FIELD: u32 = 2;

    let mut out = Vec::new();
    append(&mut out, |stream| {
        stream.write_bytes(COLUMNS_FIELD, columns)?;
        stream.write_message(INDEX_FIELD, index)
    })?;
    Ok(out)
}
