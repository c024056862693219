//! Protobuf varints and tags. This module must never validate its input: tests write invalid
//! messages on purpose.

/// Appends a varint.
pub(crate) fn put_varint(number: u64, to: &mut Vec<u8>) {
    codec::number::encode_var_u64(to, number);
}

/// Encodes a varint.
#[must_use]
pub fn varint(number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_varint(number, &mut bytes);
    bytes
}

/// Appends the tag of a field: its number and its wire type.
pub(crate) fn put_tag(field: u32, wire_type: u32, to: &mut Vec<u8>) {
    put_varint(u64::from(field) << 3 | u64::from(wire_type), to);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_and_tags_match_the_protobuf_encoding() {
        assert_eq!(varint(0), [0]);
        assert_eq!(varint(300), [0xac, 0x02]);
        assert_eq!(varint(u64::MAX), [[0xff; 9].as_slice(), &[1]].concat());
        let mut tag = Vec::new();
        put_tag(31, 2, &mut tag);
        assert_eq!(tag, [0xfa, 0x01]);
    }
}
