//! TiDB's binary JSON: a type byte and a body, with little-endian numbers.
//!
//! The body of a container has its count and size, the offset and length of each key, the type and
//! offset of each value, the keys and the values. A literal stands in place of its offset.

use codec::number::{decode_var_u64, encode_var_u64};

use super::{DEPTH_MAX, Json, too_deep};
use crate::datum::{take, take_number};
use crate::time::{FSP_MAX, Kind};
use crate::{Duration, Error, Result, Time, code};

const OBJECT: u8 = 1;
const ARRAY: u8 = 3;
const LITERAL: u8 = 4;
const INTEGER: u8 = 9;
const UNSIGNED: u8 = 10;
const DOUBLE: u8 = 11;
const STRING: u8 = 12;
const OPAQUE: u8 = 13;
const DATE: u8 = 14;
const DATETIME: u8 = 15;
const TIMESTAMP: u8 = 16;
const DURATION: u8 = 17;
const KEY_ENTRY: usize = 6;
const VALUE_ENTRY: usize = 5;

fn malformed() -> Error {
    Error::corrupt("malformed JSON")
}

fn take_string<'a>(input: &mut &'a [u8]) -> Result<&'a [u8]> {
    let length = decode_var_u64(input)?;
    take(input, length as usize)
}

fn take_container<'a>(input: &mut &'a [u8]) -> Result<&'a [u8]> {
    let size = take_number(&mut &**input, 8)? >> 32;
    take(input, size as usize)
}

fn take_value(kind: u8, input: &mut &[u8], depth: usize) -> Result<Json> {
    let mut time = |kind| {
        Ok::<_, Error>(Json::Time(
            Time::from_bits(take_number(input, 8)?).with_type(kind, FSP_MAX),
        ))
    };
    Ok(match kind {
        _ if depth > DEPTH_MAX => return Err(too_deep()),
        DATE => time(Kind::Date)?,
        DATETIME => time(Kind::DateTime)?,
        TIMESTAMP => time(Kind::Timestamp)?,
        OBJECT | ARRAY => decode_container(kind, take_container(input)?, depth)?,
        LITERAL => match take(input, 1)?[0] {
            0 => Json::Null,
            literal => Json::Boolean(literal == 1),
        },
        INTEGER => Json::Integer(take_number(input, 8)? as i64),
        UNSIGNED => Json::Unsigned(take_number(input, 8)?),
        DOUBLE => Json::Double(f64::from_bits(take_number(input, 8)?)),
        STRING => Json::String(take_string(input)?.to_vec()),
        OPAQUE => Json::Opaque(take(input, 1)?[0], take_string(input)?.to_vec()),
        DURATION => Json::Duration(Duration::from_nanos(
            take_number(&mut take(input, 12)?, 8)? as i64
        )),
        _ => return Err(malformed()),
    })
}

fn decode_container(kind: u8, body: &[u8], depth: usize) -> Result<Json> {
    let mut rest = body;
    let count = take_number(&mut rest, 8)? as u32 as usize;
    let key_entries = take(
        &mut rest,
        if kind == OBJECT { count * KEY_ENTRY } else { 0 },
    )?;
    let value_entries = take(&mut rest, count * VALUE_ENTRY)?;
    // Offsets must ascend. Parts that overlap could make a small document expand without bound.
    let skip_to = |rest: &mut &[u8], offset: u64| {
        let gap = (offset as usize).checked_sub(body.len() - rest.len());
        take(rest, gap.ok_or_else(malformed)?).map(drop)
    };
    let (mut keys, mut values) = (Vec::new(), Vec::with_capacity(count));
    for mut entry in key_entries.chunks(KEY_ENTRY) {
        skip_to(&mut rest, take_number(&mut entry, 4)?)?;
        keys.push(take(&mut rest, take_number(&mut entry, 2)? as usize)?.to_vec());
    }
    for entry in value_entries.chunks(VALUE_ENTRY) {
        if entry[0] == LITERAL {
            values.push(take_value(LITERAL, &mut &entry[1..], depth + 1)?);
        } else {
            skip_to(&mut rest, take_number(&mut &entry[1..], 4)?)?;
            values.push(take_value(entry[0], &mut rest, depth + 1)?);
        }
    }
    Ok(match kind {
        OBJECT => Json::Object(keys.into_iter().zip(values).collect()),
        _ => Json::Array(values),
    })
}

fn write_container(
    keys: &[&Vec<u8>],
    values: &[&Json],
    depth: usize,
    out: &mut Vec<u8>,
) -> Result<()> {
    let (start, mut entries) = (out.len(), Vec::new());
    let entries_end = start + 8 + keys.len() * KEY_ENTRY + values.len() * VALUE_ENTRY;
    let offset = |out: &Vec<u8>| ((out.len() - start) as u32).to_le_bytes();
    out.resize(entries_end, 0);
    for key in keys {
        let too_long = "TiDB does not yet support JSON objects with the key length >= 65536";
        let length =
            u16::try_from(key.len()).map_err(|_| Error::sql(code::JSON_KEY_TOO_LONG, too_long))?;
        entries.extend(offset(out).into_iter().chain(length.to_le_bytes()));
        out.extend_from_slice(key);
    }
    for value in values {
        let (position, kind) = (offset(out), value.write_body(depth + 1, out)?);
        entries.push(kind);
        entries.extend(
            out.pop_if(|_| kind == LITERAL)
                .map_or(position, |it| [it, 0, 0, 0]),
        );
    }
    let header = [(values.len() as u32).to_le_bytes(), offset(out)];
    out[start..start + 8].copy_from_slice(header.as_flattened());
    out[start + 8..entries_end].copy_from_slice(&entries);
    Ok(())
}

impl Json {
    /// Decodes the binary form.
    pub fn decode(mut bytes: &[u8]) -> Result<Json> {
        take_value(take(&mut bytes, 1)?[0], &mut bytes, 0)
    }

    /// Returns the length of the document at the start of `bytes`.
    pub(crate) fn encoded_length(bytes: &[u8]) -> Result<usize> {
        let mut rest = bytes;
        match take(&mut rest, 1)?[0] {
            OBJECT | ARRAY => take_container(&mut rest).map(drop)?,
            kind => drop(take_value(kind, &mut rest, 0)?),
        }
        Ok(bytes.len() - rest.len())
    }

    /// Returns the binary form. Fails if the document is too deep or a key too long.
    pub fn encode(&self) -> Result<Vec<u8>> {
        let mut out = vec![0];
        out[0] = self.write_body(0, &mut out)?;
        Ok(out)
    }

    /// Appends the body, and returns the type byte.
    fn write_body(&self, depth: usize, out: &mut Vec<u8>) -> Result<u8> {
        let (kind, body): (u8, &[u8]) = match self {
            _ if depth > DEPTH_MAX => return Err(too_deep()),
            Json::Null => (LITERAL, &[0]),
            Json::Boolean(it) => (LITERAL, &[2 - u8::from(*it)]),
            Json::Integer(it) => (INTEGER, &it.to_le_bytes()),
            Json::Unsigned(it) => (UNSIGNED, &it.to_le_bytes()),
            Json::Double(it) => (DOUBLE, &it.to_le_bytes()),
            Json::Time(it) => (DATE + it.kind() as u8, &(it.order() << 4).to_le_bytes()),
            Json::Duration(it) => {
                out.extend(it.nanos().to_le_bytes());
                (DURATION, &[FSP_MAX, 0, 0, 0])
            }
            Json::String(it) => {
                encode_var_u64(out, it.len() as u64);
                (STRING, it)
            }
            Json::Opaque(tp, it) => {
                out.push(*tp);
                encode_var_u64(out, it.len() as u64);
                (OPAQUE, it)
            }
            Json::Array(it) => {
                return write_container(&[], &Vec::from_iter(it), depth, out).and(Ok(ARRAY));
            }
            Json::Object(it) => {
                let (keys, values): (Vec<_>, Vec<_>) = it.iter().unzip();
                return write_container(&keys, &values, depth, out).and(Ok(OBJECT));
            }
        };
        out.extend_from_slice(body);
        Ok(kind)
    }
}
