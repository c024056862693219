//! Reads TiDB's binary JSON in place: a type byte and a body, with little-endian numbers.
//!
//! The body of a container has its count and size, the offset and length of each key, the type and
//! offset of each value, the keys in ascending order, and the values. A literal stands in place of
//! its offset. This is `{"a": true}`:
//!
//! ```text
//! 01  01000000 14000000  13000000 0100  04 01000000  61
//!     count    size      key entry      value entry  key
//! ```
//!
//! The bytes are untrusted, and each access checks what it reads.

use codec::number::decode_var_u64;

use super::{DEPTH_MAX, too_deep};
use crate::datum::take;
use crate::time::{FSP_MAX, Kind};
use crate::{Duration, Error, Result, Time};

/// The type bytes.
pub(super) mod tag {
    pub(crate) const OBJECT: u8 = 1;
    pub(crate) const ARRAY: u8 = 3;
    pub(crate) const LITERAL: u8 = 4;
    pub(crate) const INTEGER: u8 = 9;
    pub(crate) const UNSIGNED: u8 = 10;
    pub(crate) const DOUBLE: u8 = 11;
    pub(crate) const STRING: u8 = 12;
    pub(crate) const OPAQUE: u8 = 13;
    pub(crate) const DATE: u8 = 14;
    pub(crate) const DATETIME: u8 = 15;
    pub(crate) const TIMESTAMP: u8 = 16;
    pub(crate) const DURATION: u8 = 17;
}

/// The bodies of the literals.
pub(super) mod literal {
    pub(crate) const NULL: u8 = 0;
    pub(crate) const TRUE: u8 = 1;
    pub(crate) const FALSE: u8 = 2;
}

pub(super) const HEADER_BYTES: usize = 8;
pub(super) const KEY_ENTRY_BYTES: usize = 6;
pub(super) const VALUE_ENTRY_BYTES: usize = 5;

/// Bounds every recursion over a document. It is above [`DEPTH_MAX`], because TiDB does not check
/// the results of JSON_EXTRACT and JSON_MERGE, which may wrap a document in an array.
const READ_DEPTH_MAX: u8 = 2 * DEPTH_MAX as u8;

#[cold]
fn malformed() -> Error {
    Error::corrupt("malformed JSON")
}

/// Returns the bytes at an offset.
#[inline]
fn read<const N: usize>(bytes: &[u8], offset: usize) -> Result<[u8; N]> {
    let found = bytes.get(offset..).and_then(<[u8]>::first_chunk);

    found.copied().ok_or_else(malformed)
}

#[inline]
fn read_u32(bytes: &[u8], offset: usize) -> Result<usize> {
    Ok(u32::from_le_bytes(read(bytes, offset)?) as usize)
}

#[inline]
fn take_string<'a>(input: &mut &'a [u8]) -> Result<&'a [u8]> {
    let length = decode_var_u64(input)?;

    take(input, length as usize)
}

/// Returns the body of the type `tag` at the start of `bytes`.
#[inline]
fn body_at(tag: u8, bytes: &[u8]) -> Result<&[u8]> {
    let length = match tag {
        tag::OBJECT | tag::ARRAY => read_u32(bytes, 4)?,
        tag::LITERAL => 1,
        tag::INTEGER | tag::UNSIGNED | tag::DOUBLE | tag::DATE..=tag::TIMESTAMP => 8,
        tag::DURATION => 12,
        tag::STRING | tag::OPAQUE => {
            // An opaque value starts with the code of its SQL type.
            let mut rest = bytes;
            take(&mut rest, usize::from(tag == tag::OPAQUE))?;
            take_string(&mut rest)?;
            bytes.len() - rest.len()
        }
        _ => return Err(malformed()),
    };

    bytes.get(..length).ok_or_else(malformed)
}

/// A value inside a document, or a whole document.
#[derive(Clone, Copy, Debug)]
pub struct JsonRef<'a> {
    pub(super) tag: u8,
    /// The number of containers around it.
    pub(super) depth: u8,
    pub(super) body: &'a [u8],
}

/// A decoded scalar, or the header of a container.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the names are those of JSON_TYPE")]
pub enum View<'a> {
    Null,
    Boolean(bool),
    Integer(i64),
    Unsigned(u64),
    Double(f64),
    String(&'a [u8]),
    Array(Container<'a>),
    Object(Container<'a>),
    Time(Time),
    Duration(Duration),
    /// A binary string with the code of its SQL type.
    Opaque(u8, &'a [u8]),
}

impl<'a> JsonRef<'a> {
    /// JSON's null.
    pub const NULL: JsonRef<'static> = JsonRef {
        tag: tag::LITERAL,
        depth: 0,
        body: &[literal::NULL],
    };

    /// Takes a document. If it is malformed, the first access fails.
    #[inline]
    pub fn new(document: &'a [u8]) -> JsonRef<'a> {
        let (tag, body) = document.split_first().unwrap_or((&0, &[]));

        JsonRef {
            tag: *tag,
            depth: 0,
            body,
        }
    }

    /// Returns the length of the document at the start of `bytes`.
    pub(crate) fn encoded_length(bytes: &[u8]) -> Result<usize> {
        let value = JsonRef::new(bytes);

        Ok(1 + body_at(value.tag, value.body)?.len())
    }

    /// Returns its length as a document of its own.
    #[inline]
    pub fn size(self) -> usize {
        1 + self.body.len()
    }

    /// Appends it as a document of its own.
    #[inline]
    pub fn write(self, out: &mut Vec<u8>) {
        out.push(self.tag);
        out.extend_from_slice(self.body);
    }

    /// Returns whether it is JSON's null.
    pub fn is_null(self) -> bool {
        self.tag == tag::LITERAL && self.body == [literal::NULL]
    }

    /// Decodes it, without the values that it contains.
    #[inline]
    pub fn view(self) -> Result<View<'a>> {
        let mut body = self.body;
        let time = |kind| -> Result<View<'a>> {
            let bits = u64::from_le_bytes(read(self.body, 0)?);
            Ok(View::Time(Time::from_bits(bits).with_type(kind, FSP_MAX)))
        };

        Ok(match self.tag {
            tag::OBJECT => View::Object(Container::parse(self)?),
            tag::ARRAY => View::Array(Container::parse(self)?),
            tag::LITERAL => match read(body, 0)? {
                [literal::NULL] => View::Null,
                [other] => View::Boolean(other == literal::TRUE),
            },
            tag::INTEGER => View::Integer(i64::from_le_bytes(read(body, 0)?)),
            tag::UNSIGNED => View::Unsigned(u64::from_le_bytes(read(body, 0)?)),
            tag::DOUBLE => View::Double(f64::from_le_bytes(read(body, 0)?)),
            tag::STRING => View::String(take_string(&mut body)?),
            tag::OPAQUE => View::Opaque(take(&mut body, 1)?[0], take_string(&mut body)?),
            tag::DATE => time(Kind::Date)?,
            tag::DATETIME => time(Kind::DateTime)?,
            tag::TIMESTAMP => time(Kind::Timestamp)?,
            tag::DURATION => {
                let nanos = i64::from_le_bytes(read(body, 0)?);
                View::Duration(Duration::from_nanos(nanos))
            }
            _ => return Err(malformed()),
        })
    }

    /// Returns it as a container, if it is an array or an object.
    #[inline]
    pub fn container(self) -> Result<Option<Container<'a>>> {
        match self.tag {
            tag::OBJECT | tag::ARRAY => Container::parse(self).map(Some),
            _ => Ok(None),
        }
    }

    /// Returns it as a container, if it is an array.
    #[inline]
    pub fn array(self) -> Result<Option<Container<'a>>> {
        Ok(self.container()?.filter(|container| !container.is_object))
    }

    /// Returns it as a container, if it is an object.
    #[inline]
    pub fn object(self) -> Result<Option<Container<'a>>> {
        Ok(self.container()?.filter(|container| container.is_object))
    }
}

/// A member of an object, or an element of an array with an empty key.
#[derive(Clone, Copy, Debug)]
pub struct Member<'a> {
    /// Its name.
    pub key: &'a [u8],
    /// Its value.
    pub value: JsonRef<'a>,
}

/// An array or an object.
#[derive(Clone, Copy, Debug, Default)]
pub struct Container<'a> {
    pub(super) is_object: bool,
    depth: u8,
    count: usize,
    /// It has space for the entries of `count` members.
    body: &'a [u8],
}

impl<'a> Container<'a> {
    #[inline]
    fn parse(value: JsonRef<'a>) -> Result<Container<'a>> {
        if value.depth >= READ_DEPTH_MAX {
            return Err(too_deep());
        }

        let container = Container {
            is_object: value.tag == tag::OBJECT,
            depth: value.depth,
            count: read_u32(value.body, 0)?,
            body: value.body,
        };

        match container.entries_end() <= value.body.len() {
            true => Ok(container),
            false => Err(malformed()),
        }
    }

    /// Returns the number of its elements or members.
    #[inline]
    pub fn count(self) -> usize {
        self.count
    }

    #[inline]
    fn value_entry_offset(self, index: usize) -> usize {
        let key_count = if self.is_object { self.count } else { 0 };

        HEADER_BYTES + key_count * KEY_ENTRY_BYTES + index * VALUE_ENTRY_BYTES
    }

    #[inline]
    fn entries_end(self) -> usize {
        self.value_entry_offset(self.count)
    }

    /// Returns the key of a member, which must start at or after `free`. Moves `free` past it.
    #[inline]
    fn key_after(self, index: usize, free: &mut usize) -> Result<&'a [u8]> {
        let entry = HEADER_BYTES + index * KEY_ENTRY_BYTES;
        let start = read_u32(self.body, entry)?;
        let length = u16::from_le_bytes(read(self.body, entry + 4)?);
        if start < *free {
            return Err(malformed());
        }

        *free = start + usize::from(length);
        self.body.get(start..*free).ok_or_else(malformed)
    }

    /// Returns a value, which must start at or after `free`. Moves `free` past it.
    #[inline]
    fn value_after(self, index: usize, free: &mut usize) -> Result<JsonRef<'a>> {
        let entry = self.value_entry_offset(index);
        let [tag, offset @ ..] = read::<VALUE_ENTRY_BYTES>(self.body, entry)?;
        let depth = self.depth + 1;
        if tag == tag::LITERAL {
            let body = &self.body[entry + 1..entry + 2];
            return Ok(JsonRef { tag, depth, body });
        }

        let start = u32::from_le_bytes(offset) as usize;
        let bytes = self.body.get(start..).filter(|_| start >= *free);
        let body = body_at(tag, bytes.ok_or_else(malformed)?)?;

        *free = start + body.len();
        Ok(JsonRef { tag, depth, body })
    }

    /// Returns the value at an index below [`Container::count`].
    #[inline]
    pub(super) fn value(self, index: usize) -> Result<JsonRef<'a>> {
        self.value_after(index, &mut self.entries_end())
    }

    /// Returns the index of the member of an object that has this key.
    #[inline]
    pub(super) fn position(self, key: &[u8]) -> Result<Option<usize>> {
        let mut candidates = 0..self.count;

        while !candidates.is_empty() {
            let middle = candidates.start.midpoint(candidates.end);
            match self.key_after(middle, &mut self.entries_end())?.cmp(key) {
                std::cmp::Ordering::Less => candidates.start = middle + 1,
                std::cmp::Ordering::Greater => candidates.end = middle,
                std::cmp::Ordering::Equal => return Ok(Some(middle)),
            }
        }
        Ok(None)
    }

    /// Returns the value of the member of an object that has this key.
    pub(super) fn get(self, key: &[u8]) -> Result<Option<JsonRef<'a>>> {
        self.position(key)?
            .map(|index| self.value(index))
            .transpose()
    }

    /// Returns its values in order.
    ///
    /// Values that overlap are malformed. With them, a small document could describe a tree of any
    /// size.
    #[inline]
    pub fn values(self) -> impl Iterator<Item = Result<JsonRef<'a>>> {
        let mut free = self.entries_end();

        (0..self.count).map(move |index| self.value_after(index, &mut free))
    }

    /// Returns its members in order.
    pub fn members(self) -> impl Iterator<Item = Result<Member<'a>>> {
        let mut free = self.entries_end();

        self.values().enumerate().map(move |(index, value)| {
            let key = match self.is_object {
                true => self.key_after(index, &mut free)?,
                false => &[],
            };
            Ok(Member { key, value: value? })
        })
    }
}
