//! The generated messages, and a decoder that limits how far a message can expand.
#![doc = include_str!("../README.md")]

pub use bytes::Bytes;
use protobuf::wire_format::WireType;
use protobuf::{CodedInputStream, Message, ProtobufResult};

#[allow(warnings, clippy::all, clippy::restriction, clippy::pedantic)]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/modules.rs"));
}

pub use generated::*;

/// A field of 2 bytes can take about 200 when it is decoded.
const FIELDS_MAX: usize = 500_000;
/// The levels of a plan down to the children of its expressions.
const LEVELS: usize = 4;

/// Decodes a message. Fails with the reason if it is malformed or has too many fields.
pub fn parse<M: Message>(bytes: &Bytes) -> Result<M, String> {
    let mut fields = 0;
    if bytes.len() > 2 * FIELDS_MAX {
        // The decoder reports a malformed message.
        let _ = count_fields(bytes, LEVELS, &mut fields);
    }
    if fields > FIELDS_MAX {
        return Err(format!("the plan has more than {FIELDS_MAX} parts"));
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
