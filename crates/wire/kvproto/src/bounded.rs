//! Request decoding with a memory bound. Every handler of every service decodes its requests with
//! `decode`.
//!
//! An empty element of a repeated field takes 2 bytes on the wire and hundreds once decoded. A
//! message within the length limit can therefore expand to hundreds of times its length, and the
//! decoder does not notice. Large messages are scanned first: each part (a string, a bytes field, a
//! message) is charged the memory that it will take. The scan needs only the descriptors, which say
//! which fields are messages and how large those are. Malformed input is left to the decoder.
//!
//! A long message is not necessarily a costly one. The bytes that a client really sent are bounded
//! by the message size limit, and those that it has compressed by [`compression`]. So only the
//! memory that a message takes *beyond* its own length is limited here.
//!
//! A BatchCommands message packs any number of requests from many callers. If they would take too
//! much memory together, they are left undecoded and only the rest of the message is decoded. The
//! service takes them with [`undecoded`] and decodes them one at a time with [`parse`], so an
//! oversized request is rejected individually.
//!
//! The build script puts `decode` into the generated services in place of gRPC's decoder, so no
//! service can be registered without it. This module must never allocate for the data that it
//! scans, or interpret a request.

use std::collections::HashMap;
use std::io::Read as _;
use std::sync::LazyLock;

use grpcio::MessageReader;
use protobuf::descriptor::{
    DescriptorProto, FieldDescriptorProto, FieldDescriptorProto_Label, FieldDescriptorProto_Type,
    FileDescriptorSet,
};
use protobuf::{CodedInputStream, Message};

use crate::compression;
use crate::tikvpb::BatchCommandsRequest;

/// Messages up to this length are decoded without a scan: the worst case takes a few megabytes.
const SMALL: usize = 16 << 10;
/// Maximum memory that a decoded message may take beyond its encoded length.
pub const DECODED_MAX: u64 = 32 << 20;
/// Minimum memory overhead of a part (a string, a bytes field or a message).
pub const PART: u64 = 96;
/// Cost of a number in a repeated field, whose vector grows by doubling.
const NUMBER: u64 = 16;
/// Memory overhead of an unknown field: an entry in a map of vectors.
const UNKNOWN: u64 = 320;
/// Deeper than the decoder can go: it stops at 100 levels but does not count oneof cases.
const LEVELS_MAX: usize = 400;

/// The message whose repeated field may be left undecoded: its name and the field number.
const BATCH: (&str, u32) = ("tikvpb.BatchCommandsRequest", 1);

/// Decodes the request of a handler.
pub(crate) fn decode<M: Message>(reader: MessageReader) -> grpcio::Result<M> {
    let mut message = M::new();
    read_into(&mut message, reader)?;
    Ok(message)
}

/// Not generic, so that it is compiled once instead of for each of 300 request types.
fn read_into(message: &mut dyn Message, mut reader: MessageReader) -> grpcio::Result<()> {
    if compression::is_compressed(&mut reader).map_err(codec)? {
        let inflated = compression::inflate(reader).map_err(codec)?;
        return merge_bounded(message, &inflated);
    }

    let len = reader.len();
    if len <= SMALL {
        let input = CodedInputStream::from_buffered_reader(&mut reader);
        return merge(message, input, len);
    }
    // gRPC already holds these bytes, so the length can be trusted.
    let mut bytes = Vec::with_capacity(len);
    reader.read_to_end(&mut bytes).map_err(codec)?;
    drop(reader);
    merge_bounded(message, &bytes)
}

/// Decodes a complete message with the same memory bound as a handler.
pub fn parse<M: Message>(bytes: &[u8]) -> grpcio::Result<M> {
    let mut message = M::new();
    merge_bounded(&mut message, bytes)?;
    Ok(message)
}

fn merge_bounded(message: &mut dyn Message, bytes: &[u8]) -> grpcio::Result<()> {
    if bytes.len() > SMALL {
        let name = message.descriptor().full_name();
        if !fits(name, bytes, DECODED_MAX) {
            if name == BATCH.0 {
                return without_list(message, bytes);
            }
            check(name, bytes)?;
        }
    }
    merge(message, CodedInputStream::from_bytes(bytes), bytes.len())
}

fn check(name: &str, bytes: &[u8]) -> grpcio::Result<()> {
    if fits(name, bytes, DECODED_MAX + bytes.len() as u64) {
        return Ok(());
    }
    // gRPC sends the `Debug` form to the client, and that of a string is readable.
    Err(codec(format!(
        "the message has too many parts: it would take more than {DECODED_MAX} bytes of memory beyond its own"
    )))
}

/// Decodes everything except the requests, which are kept as unknown fields. The message therefore
/// re-encodes to the same content, and appears to have no requests unless [`undecoded`] is called.
fn without_list(message: &mut dyn Message, bytes: &[u8]) -> grpcio::Result<()> {
    let (mut left, mut rest, mut list) = (bytes, Vec::new(), Vec::new());
    while !left.is_empty() {
        let field = left;
        let malformed = |_| codec("malformed message");
        match tag(&mut left).map_err(malformed)? {
            (number, 2) if number == BATCH.1 => {
                list.push(long_part(&mut left).map_err(malformed)?);
                continue;
            }
            (_, 3) => skip_group(&mut left).map_err(malformed)?,
            (_, wire_type) => {
                skip(wire_type, &mut left).map_err(malformed)?;
            }
        }
        rest.extend_from_slice(&field[..field.len() - left.len()]);
    }
    if list.len() as u64 > DECODED_MAX / PART {
        return Err(codec(format!("the message has {} requests", list.len())));
    }
    check(BATCH.0, &rest)?;
    merge(message, CodedInputStream::from_bytes(&rest), rest.len())?;
    for element in list {
        let unknown = message.mut_unknown_fields();
        unknown.add_length_delimited(BATCH.1, element.to_vec());
    }
    Ok(())
}

/// Takes the requests that were left undecoded, in order. Either all requests of a message are left
/// undecoded or none is.
pub fn undecoded(message: &mut BatchCommandsRequest) -> Vec<Vec<u8>> {
    let fields = message.mut_unknown_fields().fields.as_mut();
    let list = fields.and_then(|fields| fields.remove(&BATCH.1));
    list.map_or_else(Vec::new, |list| list.length_delimited)
}

/// Decodes with the input length as the limit. Without a limit the decoder trusts any length field
/// outside a length-delimited message, reserves megabytes for it, and treats the end of the input
/// as the end of that field.
fn merge(
    message: &mut dyn Message,
    mut input: CodedInputStream<'_>,
    len: usize,
) -> grpcio::Result<()> {
    input.push_limit(len as u64).map_err(codec)?;
    message.merge_from(&mut input).map_err(codec)
}

fn codec(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> grpcio::Error {
    grpcio::Error::Codec(error.into())
}

/// The kind of a field.
#[derive(Clone, Copy)]
enum Field {
    /// A number, or repeated numbers.
    Number,
    /// A string or bytes.
    Text,
    /// A message of this type.
    Message(usize),
}

/// A message type.
#[derive(Default)]
struct Type {
    /// Maximum memory of one message, excluding its parts.
    cost: u64,
    /// The fields, indexed by their numbers, which are small.
    fields: Vec<Option<Field>>,
}

struct Schema {
    by_name: HashMap<String, usize>,
    types: Vec<Type>,
}

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    // The build script wrote these bytes. If they were unreadable, every message would count as
    // flat.
    let set = FileDescriptorSet::parse_from_bytes(crate::FILE_DESCRIPTOR_SET).unwrap_or_default();
    Schema::of(&set)
});

impl Schema {
    fn of(set: &FileDescriptorSet) -> Schema {
        let mut found = Vec::new();
        for file in set.get_file() {
            for message in file.get_message_type() {
                collect(file.get_package(), message, &mut found);
            }
        }
        let names = found.iter().enumerate();
        let by_name: HashMap<String, usize> =
            names.map(|(at, (name, _))| (name.clone(), at)).collect();
        let inner = |field: &FieldDescriptorProto| {
            let is_message = field.get_field_type() == FieldDescriptorProto_Type::TYPE_MESSAGE;
            let name = field.get_type_name().trim_start_matches('.');
            is_message.then(|| by_name.get(name).copied())?
        };
        let types = found
            .iter()
            .map(|(_, message)| {
                let mut fields = Vec::new();
                for field in message.get_field() {
                    let number = field.get_number() as usize;
                    fields.resize(fields.len().max(number + 1), None);

                    fields[number] = match field.get_field_type() {
                        FieldDescriptorProto_Type::TYPE_MESSAGE => inner(field).map(Field::Message),
                        FieldDescriptorProto_Type::TYPE_STRING
                        | FieldDescriptorProto_Type::TYPE_BYTES => Some(Field::Text),
                        _ => Some(Field::Number),
                    };
                }

                Type {
                    // Vectors grow by doubling, so half of their capacity may be unused.
                    cost: PART.max(2 * size(message, &inner, &found, 0)),
                    fields,
                }
            })
            .collect();
        Schema { by_name, types }
    }
}

fn collect<'a>(
    prefix: &str,
    message: &'a DescriptorProto,
    found: &mut Vec<(String, &'a DescriptorProto)>,
) {
    let name = format!("{prefix}.{}", message.get_name());
    for nested in message.get_nested_type() {
        collect(&name, nested, found);
    }
    found.push((name, message));
}

/// Returns an upper bound on the size of the generated struct of `message`. A vector or string is 3
/// or 4 words and an optional message 2. A oneof stores its messages inline, so its largest case
/// counts.
fn size(
    message: &DescriptorProto,
    inner: &impl Fn(&FieldDescriptorProto) -> Option<usize>,
    all: &[(String, &DescriptorProto)],
    level: usize,
) -> u64 {
    // Unknown fields and the cached size.
    let mut total = 24;
    let mut cases = vec![0; message.get_oneof_decl().len()];
    for field in message.get_field() {
        let is_list = field.get_label() == FieldDescriptorProto_Label::LABEL_REPEATED;
        let of_case = usize::try_from(field.get_oneof_index()).unwrap_or(0);
        match cases.get_mut(of_case) {
            Some(largest) if field.has_oneof_index() && !is_list => {
                let case = match inner(field) {
                    // The schema has no cycle of oneofs; the bound is for a broken one.
                    Some(at) if level < LEVELS_MAX => size(all[at].1, inner, all, level + 1),
                    _ => 24,
                };
                *largest = case.max(*largest);
            }
            _ => {
                total += match field.get_field_type() {
                    _ if is_list => 48,
                    FieldDescriptorProto_Type::TYPE_STRING
                    | FieldDescriptorProto_Type::TYPE_BYTES => 24,
                    FieldDescriptorProto_Type::TYPE_MESSAGE
                    | FieldDescriptorProto_Type::TYPE_GROUP => 16,
                    _ => 8,
                };
            }
        }
    }
    total + cases.iter().map(|largest| largest + 8).sum::<u64>()
}

/// Returns the memory of one message of type `name`, excluding its parts, or `None` if there is no
/// such type.
pub fn cost_of(name: &str) -> Option<u64> {
    let at = *SCHEMA.by_name.get(name)?;
    Some(SCHEMA.types[at].cost)
}

/// Returns whether a message of type `name` takes at most `limit` bytes of memory once decoded.
pub fn fits(name: &str, bytes: &[u8], limit: u64) -> bool {
    let mut scanner = CostScanner {
        schema: &SCHEMA,
        left: limit,
    };
    let of_type = SCHEMA.by_name.get(name).copied();
    scanner.message(bytes, of_type, 0) != Err(Stop::TooMuch)
}

/// Returns an upper bound on the memory of a decoded message of type `name`. A malformed message is
/// counted up to the error.
pub fn cost(name: &str, bytes: &[u8]) -> u64 {
    let mut scanner = CostScanner {
        schema: &SCHEMA,
        left: u64::MAX,
    };
    let of_type = SCHEMA.by_name.get(name).copied();
    // Only the cost matters here, not why the scan stopped.
    let _ = scanner.message(bytes, of_type, 0);
    u64::MAX - scanner.left
}

#[derive(Debug, PartialEq, Eq)]
enum Stop {
    /// The decoder stops here, too.
    Malformed,
    TooMuch,
}

struct CostScanner<'a> {
    schema: &'a Schema,
    left: u64,
}

impl CostScanner<'_> {
    /// Must follow the decoder exactly. Otherwise input that only the scan treats as malformed
    /// could hide a decoding bomb.
    fn message(
        &mut self,
        mut bytes: &[u8],
        of_type: Option<usize>,
        level: usize,
    ) -> Result<(), Stop> {
        if level > LEVELS_MAX {
            return Err(Stop::TooMuch);
        }

        let fields = of_type.map_or(&[][..], |of_type| &self.schema.types[of_type].fields);
        while !bytes.is_empty() {
            let (number, wire_type) = tag(&mut bytes)?;
            let field = fields.get(number as usize).copied().flatten();
            match (wire_type, field) {
                (2, Some(Field::Message(inner))) => {
                    let part = long_part(&mut bytes)?;
                    self.pay(self.schema.types[inner].cost)?;
                    self.message(part, Some(inner), level + 1)?;
                }
                (2, Some(Field::Number)) => {
                    // Packed: each byte may be a number.
                    let part = long_part(&mut bytes)?;
                    self.pay(PART + NUMBER * part.len() as u64)?;
                }
                (2, Some(Field::Text)) => {
                    let part = short_part(&mut bytes)?;
                    self.pay(PART + part.len() as u64)?;
                }
                // An unknown group is skipped and not stored.
                (3, None) => skip_group(&mut bytes)?,
                (_, None) => {
                    let len = skip(wire_type, &mut bytes)?;
                    self.pay(UNKNOWN + len as u64)?;
                }
                (_, Some(Field::Number)) => {
                    skip(wire_type, &mut bytes)?;
                    self.pay(NUMBER)?;
                }
                // A group or number where a message or string is expected.
                (_, Some(_)) => return Err(Stop::Malformed),
            }
        }
        Ok(())
    }

    fn pay(&mut self, cost: u64) -> Result<(), Stop> {
        self.left = self.left.checked_sub(cost).ok_or(Stop::TooMuch)?;
        Ok(())
    }
}

/// A field's number and wire type.
fn tag(bytes: &mut &[u8]) -> Result<(u32, u32), Stop> {
    // The decoder drops what is above 32 bits.
    let tag = varint(bytes)? as u32;
    Ok((tag >> 3, tag & 7))
}

/// Takes a length-delimited part, using all bits of the length.
fn long_part<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8], Stop> {
    let len = varint(bytes)?;
    take(bytes, len)
}

/// Takes a length-delimited part whose length the decoder truncates to 32 bits.
fn short_part<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8], Stop> {
    let len = varint(bytes)? as u32;
    take(bytes, len.into())
}

fn take<'a>(bytes: &mut &'a [u8], len: u64) -> Result<&'a [u8], Stop> {
    let len = usize::try_from(len).map_err(|_| Stop::Malformed)?;
    let (part, rest) = bytes.split_at_checked(len).ok_or(Stop::Malformed)?;
    *bytes = rest;
    Ok(part)
}

/// Skips a value and returns the length of its payload, or 0 for a number.
fn skip(wire_type: u32, bytes: &mut &[u8]) -> Result<usize, Stop> {
    match wire_type {
        0 => varint(bytes).map(|_| 0),
        1 => take(bytes, 8).map(|_| 0),
        2 => short_part(bytes).map(<[u8]>::len),
        5 => take(bytes, 4).map(|_| 0),
        _ => Err(Stop::Malformed),
    }
}

/// Skips the rest of a group. Groups cannot be nested.
fn skip_group(bytes: &mut &[u8]) -> Result<(), Stop> {
    loop {
        let (_, wire_type) = tag(bytes)?;
        if wire_type == 4 {
            return Ok(());
        }
        skip(wire_type, bytes)?;
    }
}

fn varint(bytes: &mut &[u8]) -> Result<u64, Stop> {
    let mut number = 0u64;
    for shift in (0..70).step_by(7) {
        let (&byte, rest) = bytes.split_first().ok_or(Stop::Malformed)?;
        *bytes = rest;
        // Only one bit of the tenth byte fits. The others are dropped, as in the decoder.
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(Stop::Malformed)
}
