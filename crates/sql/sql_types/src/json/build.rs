//! Writes documents in the binary form, which [`view`](super::view) describes.
//!
//! A container is written from references to its values. So its size is known, and is charged to
//! the meter, before anything is allocated.

use codec::number::encode_var_u64;

use super::view::{
    Container, HEADER_BYTES, JsonRef, KEY_ENTRY_BYTES, Member, VALUE_ENTRY_BYTES, View, literal,
    tag,
};
use super::{DEPTH_MAX, too_deep};
use crate::meter::{Meter, memory_limit_exceeded};
use crate::time::{FSP_MAX, Kind};
use crate::{Error, Result, code};

/// The work of reading or writing one entry of a container.
pub(super) const ENTRY_WORK: usize = 16;

/// An intermediate result.
#[derive(Debug, Default)]
pub struct Document(pub(super) Vec<u8>);

impl Document {
    /// Returns the document that `write` appends to an empty buffer.
    pub(super) fn written(write: impl FnOnce(&mut Vec<u8>) -> Result<()>) -> Result<Document> {
        let mut bytes = Vec::new();
        write(&mut bytes)?;

        Ok(Document(bytes))
    }

    /// Copies a value.
    pub fn copy(value: JsonRef<'_>, meter: &mut Meter) -> Result<Document> {
        meter.reserve(value.size())?;
        meter.work(value.size() / 8)?;

        let mut bytes = Vec::with_capacity(value.size());
        value.write(&mut bytes);
        Ok(Document(bytes))
    }

    /// Returns its root.
    pub fn root(&self) -> JsonRef<'_> {
        JsonRef::new(&self.0)
    }

    /// Records that of the memory taken since `bytes_left` were free, only this document remains.
    pub fn keep_only(&self, bytes_left: usize, meter: &mut Meter) -> Result<()> {
        meter.bytes_left = bytes_left;
        meter.reserve(self.0.len())
    }
}

/// Appends a scalar as a document.
///
/// # Panics
///
/// If `scalar` is a container.
pub fn write_scalar(scalar: View<'_>, out: &mut Vec<u8>) {
    let mut write = |tag: u8, body: &[u8]| {
        out.push(tag);
        out.extend_from_slice(body);
    };

    match scalar {
        View::Null => write(tag::LITERAL, &[literal::NULL]),
        View::Boolean(true) => write(tag::LITERAL, &[literal::TRUE]),
        View::Boolean(false) => write(tag::LITERAL, &[literal::FALSE]),
        View::Integer(integer) => write(tag::INTEGER, &integer.to_le_bytes()),
        View::Unsigned(integer) => write(tag::UNSIGNED, &integer.to_le_bytes()),
        View::Double(double) => write(tag::DOUBLE, &double.to_le_bytes()),
        View::Time(time) => {
            let tag = match time.kind() {
                Kind::Date => tag::DATE,
                Kind::DateTime => tag::DATETIME,
                Kind::Timestamp => tag::TIMESTAMP,
            };

            // These are the bits of a time without a type.
            let fields = time.with_type(Kind::DateTime, 0);
            write(tag, &fields.bits().to_le_bytes());
        }
        View::Duration(duration) => {
            write(tag::DURATION, &duration.nanos().to_le_bytes());
            out.extend(u32::from(FSP_MAX).to_le_bytes());
        }
        View::String(text) => {
            write(tag::STRING, &[]);
            encode_var_u64(out, text.len() as u64);
            out.extend_from_slice(text);
        }
        View::Opaque(sql_type, bytes) => {
            write(tag::OPAQUE, &[sql_type]);
            encode_var_u64(out, bytes.len() as u64);
            out.extend_from_slice(bytes);
        }
        View::Array(_) | View::Object(_) => panic!("a container is not a scalar"),
    }
}

/// Appends an array as a document.
pub fn write_array(elements: &[JsonRef<'_>], meter: &mut Meter, out: &mut Vec<u8>) -> Result<()> {
    let keys = std::iter::empty();

    write_container(tag::ARRAY, keys, elements.iter().copied(), meter, out)
}

/// Appends an object as a document. Of several members with one key, it has the last.
pub fn write_object(
    mut members: Vec<Member<'_>>,
    meter: &mut Meter,
    out: &mut Vec<u8>,
) -> Result<()> {
    // The sort is stable, so after the reversal the last of equal keys comes first.
    members.reverse();
    members.sort_by_key(|member| member.key);
    members.dedup_by_key(|member| member.key);

    let keys = members.iter().map(|member| member.key);
    let values = members.iter().map(|member| member.value);
    write_container(tag::OBJECT, keys, values, meter, out)
}

/// Returns the bytes of a value that follow the entries of its container.
fn outline_bytes(value: JsonRef<'_>) -> &[u8] {
    match value.tag {
        tag::LITERAL => &[],
        _ => value.body,
    }
}

fn write_container<'a>(
    container_tag: u8,
    keys: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
    values: impl ExactSizeIterator<Item = JsonRef<'a>> + Clone,
    meter: &mut Meter,
    out: &mut Vec<u8>,
) -> Result<()> {
    let entries_end =
        HEADER_BYTES + keys.len() * KEY_ENTRY_BYTES + values.len() * VALUE_ENTRY_BYTES;
    let contents = keys.clone().chain(values.clone().map(outline_bytes));
    let size = entries_end + contents.clone().map(<[u8]>::len).sum::<usize>();

    meter.reserve(size)?;
    meter.work(size / 8 + values.len() * ENTRY_WORK)?;
    let size_field = u32::try_from(size).map_err(|_| memory_limit_exceeded())?;

    out.reserve(1 + size);
    out.push(container_tag);
    out.extend((values.len() as u32).to_le_bytes());
    out.extend(size_field.to_le_bytes());

    let mut offset = entries_end as u32;
    for key in keys {
        let length = u16::try_from(key.len()).map_err(|_| key_too_long())?;
        out.extend(offset.to_le_bytes());
        out.extend(length.to_le_bytes());
        offset += u32::from(length);
    }

    for value in values {
        let offset_or_literal = match (value.tag, value.body) {
            (tag::LITERAL, [literal, ..]) => u32::from(*literal),
            _ => offset,
        };
        out.push(value.tag);
        out.extend(offset_or_literal.to_le_bytes());
        offset += outline_bytes(value).len() as u32;
    }

    for bytes in contents {
        out.extend_from_slice(bytes);
    }
    Ok(())
}

#[cold]
fn key_too_long() -> Error {
    Error::sql(
        code::JSON_KEY_TOO_LONG,
        "TiDB does not yet support JSON objects with the key length >= 65536",
    )
}

/// Returns the members of a container, with space for one more.
pub(super) fn collect_members<'a>(
    container: Container<'a>,
    meter: &mut Meter,
) -> Result<Vec<Member<'a>>> {
    let capacity = container.count() + 1;
    meter.reserve(capacity * size_of::<Member<'_>>())?;

    let mut members = Vec::with_capacity(capacity);
    for member in container.members() {
        members.push(member?);
    }
    Ok(members)
}

/// Appends the elements of an array to `elements`, or else the value itself.
pub(super) fn collect_elements<'a>(
    value: JsonRef<'a>,
    meter: &mut Meter,
    elements: &mut Vec<JsonRef<'a>>,
) -> Result<()> {
    let Some(array) = value.array()? else {
        elements.push(value);
        return Ok(());
    };

    meter.reserve(array.count() * size_of::<JsonRef<'_>>())?;
    elements.reserve(array.count());
    for element in array.values() {
        elements.push(element?);
    }
    Ok(())
}

/// Fails if a document is deeper than TiDB allows.
pub fn check_depth(value: JsonRef<'_>, meter: &mut Meter) -> Result<()> {
    if usize::from(value.depth) > DEPTH_MAX {
        return Err(too_deep());
    }

    if let Some(container) = value.container()? {
        meter.work(container.count() * ENTRY_WORK)?;
        for inner in container.values() {
            check_depth(inner?, meter)?;
        }
    }
    Ok(())
}
