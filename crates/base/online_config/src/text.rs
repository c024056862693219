//! Reads configuration files, and explains encoding and syntax errors in terms of the editor.
//!
//! A byte-order mark selects UTF-8 or UTF-16. Any other encoding is never guessed, because a wrong
//! guess would give a wrong configuration: the file is rejected with the line number and the fix.
//! This module knows no configuration key.

use std::io;
use std::path::Path;

use toml::Table;

const FIX: &str = "save the file as UTF-8";

/// Characters that are invisible or look like TOML syntax, each with its replacement.
const LOOKALIKES: &[(&[char], &str, &str)] = &[
    (
        &['\u{a0}', '\u{2007}', '\u{202f}'],
        "a no-break space",
        "a common one",
    ),
    (&['\u{2003}', '\u{3000}'], "a wide space", "a common one"),
    (
        &['\u{200b}', '\u{200c}', '\u{200d}', '\u{2060}', '\u{feff}'],
        "an invisible character",
        "nothing",
    ),
    (
        &[
            '\u{201c}', '\u{201d}', '\u{201e}', '\u{2018}', '\u{2019}', '\u{201a}',
        ],
        "a typographic quotation mark",
        "\" or '",
    ),
];

/// Reads a file in UTF-8, or in UTF-16 with a byte-order mark. For any other encoding, an error of
/// kind [`InvalidData`](io::ErrorKind::InvalidData) describes the problem and the fix.
pub fn read_text(path: &Path) -> io::Result<String> {
    decode(std::fs::read(path)?)
        .map_err(|reason| io::Error::new(io::ErrorKind::InvalidData, reason))
}

fn decode(bytes: Vec<u8>) -> Result<String, String> {
    match bytes.as_slice() {
        // Checked before UTF-16, whose byte-order mark is a prefix of this one.
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err(format!("it is in UTF-32: {FIX}")),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] => utf8(rest.to_vec()),
        other if other.contains(&0) => Err(format!(
            "it holds zero bytes, as UTF-16 without a byte-order mark does: {FIX}"
        )),
        _ => utf8(bytes),
    }
}

fn utf16(bytes: &[u8], unit: impl Fn([u8; 2]) -> u16) -> Result<String, String> {
    let (units, rest) = bytes.as_chunks::<2>();
    let text: Result<String, _> = char::decode_utf16(units.iter().map(|two| unit(*two))).collect();
    match text {
        Ok(text) if rest.is_empty() => Ok(text),
        _ => Err(format!("it is in UTF-16, but corrupt: {FIX}")),
    }
}

fn utf8(bytes: Vec<u8>) -> Result<String, String> {
    String::from_utf8(bytes).map_err(|error| {
        let valid = error.utf8_error().valid_up_to();
        let bytes = error.as_bytes();
        let line = bytes[..valid].iter().filter(|&&b| b == b'\n').count() + 1;
        format!(
            "line {line} holds the byte 0x{:02X}, which is no UTF-8 but perhaps of a code page such \
             as Windows-1252: {FIX}",
            bytes[valid]
        )
    })
}

/// Parses `text` as a TOML table. The error message shows the line and names any lookalike
/// character in it.
pub fn parse_toml(text: &str) -> Result<Table, String> {
    toml::from_str(text).map_err(|error| {
        let mut said = error.to_string().trim_end().to_owned();
        let place = error.span().map_or(0, |span| span.start);
        if let Some(hint) = lookalike(text, place) {
            said.push('\n');
            said.push_str(&hint);
        }
        said
    })
}

/// Names the first character of [`LOOKALIKES`] in the line around the byte `place`.
fn lookalike(text: &str, place: usize) -> Option<String> {
    let before = text.get(..place)?;
    let begin = before.rfind('\n').map_or(0, |end| end + 1);
    let line = text.get(begin..)?.lines().next()?;
    let (column, found) = line.chars().enumerate().find_map(|(column, c)| {
        let found = LOOKALIKES.iter().find(|(chars, _, _)| chars.contains(&c));
        found.map(|found| (column + 1, (c, found)))
    })?;
    let (c, (_, name, instead)) = found;
    let line = before.matches('\n').count() + 1;
    Some(format!(
        "line {line}, column {column} holds {name} (U+{:04X}): type {instead} instead",
        u32::from(c)
    ))
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    const TEXT: &str = "a = \"ä𝄞\"\r\n";

    fn utf16(text: &str, unit: impl Fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn marked_files_are_read() {
        let marked = |text: &str| format!("\u{feff}{text}");
        for bytes in [
            TEXT.as_bytes().to_vec(),
            marked(TEXT).into_bytes(),
            utf16(&marked(TEXT), u16::to_le_bytes),
            utf16(&marked(TEXT), u16::to_be_bytes),
        ] {
            assert_eq!(decode(bytes).as_deref(), Ok(TEXT));
        }
        assert_eq!(decode(Vec::new()).as_deref(), Ok(""));
    }

    #[test_case(&utf16(TEXT, u16::to_le_bytes), "zero bytes, as UTF-16"; "unmarked utf16")]
    #[test_case(b"\xff\xfea\0=", "in UTF-16, but corrupt"; "half a unit")]
    #[test_case(b"\xff\xfe\x00\xd8a\0", "in UTF-16, but corrupt"; "half a pair")]
    #[test_case(b"\xff\xfe\0\0a\0\0\0", "in UTF-32"; "utf32")]
    #[test_case(b"a = 1\n# gr\xfc\xdfe\n", "line 2 holds the byte 0xFC"; "code page")]
    #[test_case(b"\xef\xbb\xbfa\xe4", "line 1 holds the byte 0xE4"; "code page behind a mark")]
    fn other_encodings_are_rejected_with_a_fix(bytes: &[u8], reason: &str) {
        let said = decode(bytes.to_vec()).unwrap_err();
        assert!(said.contains(reason) && said.ends_with(FIX), "{said}");
    }

    #[test]
    fn a_file_is_read() {
        let said = read_text(Path::new("/does/not/exist")).unwrap_err();
        assert_eq!(said.kind(), io::ErrorKind::NotFound);
        let said = read_text(Path::new("/")).unwrap_err();
        assert_ne!(said.kind(), io::ErrorKind::InvalidData);
    }

    #[test_case(
        "a = 1\nb\u{a0}= 2",
        Some("line 2, column 2 holds a no-break space (U+00A0)")
    )]
    #[test_case(
        "b =\u{a0}\"x\"\nc = 1",
        Some("line 1, column 4 holds a no-break space")
    )]
    #[test_case(
        "b = \u{201c}x\u{201d}",
        Some("a typographic quotation mark (U+201C): type \" or '")
    )]
    #[test_case("\u{200b}b = 1", Some("an invisible character (U+200B): type nothing"))]
    #[test_case("a = \"\u{a0}\"\nb", None; "another line")]
    #[test_case("b", None; "nothing odd")]
    fn lookalike_characters_are_named(text: &str, hint: Option<&str>) {
        let said = parse_toml(text).unwrap_err();
        assert!(said.contains("line "), "{said}");
        match hint {
            Some(hint) => assert!(said.contains(hint), "{said}"),
            None => assert!(!said.contains("U+"), "{said}"),
        }
    }

    #[test]
    fn good_text_is_a_table() {
        assert_eq!(parse_toml("a = 1").unwrap()["a"].as_integer(), Some(1));
    }
}
