//! Decodes a message within a limit of memory.

use bytes::Bytes;
use protobuf::wire_format::WireType;
use protobuf::{CodedInputStream, Message, ProtobufResult};

/// A field of 2 bytes can take about this many when it is decoded.
const FIELD_BYTES: usize = 200;
const FIELD_WIRE_BYTES_MIN: usize = 2;
pub(crate) const DEFAULT_BYTES_MAX: usize = 500_000 * FIELD_BYTES;
/// The levels of a plan down to the children of its expressions.
const LEVELS: usize = 4;

/// Decodes a message. Fails with the reason if it is malformed, or may take more than `bytes_max`.
pub fn parse_within<M: Message>(bytes: &Bytes, bytes_max: usize) -> Result<M, String> {
    let fields_max = bytes_max / FIELD_BYTES;

    let mut fields = 0;
    if bytes.len() / FIELD_WIRE_BYTES_MIN > fields_max {
        // The decoder reports a malformed message.
        let _ = count_fields(bytes, LEVELS, &mut fields);
    }
    if fields > fields_max {
        return Err(format!(
            "the plan has more than the {fields_max} parts that its memory limit allows"
        ));
    }

    M::parse_from_carllerche_bytes(bytes).map_err(|error| format!("malformed plan: {error}"))
}

/// Counts the fields of `levels` levels. A string counts as a message as far as it parses.
fn count_fields(bytes: &Bytes, levels: usize, fields: &mut usize) -> ProtobufResult<()> {
    let mut input = CodedInputStream::from_carllerche_bytes(bytes);
    while !input.eof()? {
        match input.read_tag_unpack()?.1 {
            WireType::WireTypeLengthDelimited => {
                let inner = input.read_carllerche_bytes()?;
                *fields += 1;
                if levels > 1 {
                    let _ = count_fields(&inner, levels - 1, fields);
                }
            }
            other => input.skip_field(other)?,
        }
    }
    Ok(())
}
