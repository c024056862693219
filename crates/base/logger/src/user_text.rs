//! Keeps text that a user has chosen, such as a name, a label or a path, from being interpreted by
//! whatever shows it: [`printable`] for terminals and logs, and [`shell_word`] for commands.
//!
//! Escape text where it is shown, and never where it is stored or compared.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Returns whether a terminal or a viewer acts on the character instead of showing it.
pub(crate) fn is_layout_control(character: char) -> bool {
    match character {
        // A tab separates columns, and can neither begin a line nor hide one.
        '\t' => false,
        // The line separator and the paragraph separator.
        '\u{2028}' | '\u{2029}' => true,
        // Unicode's bidi controls, which reorder the text around them.
        '\u{061c}' | '\u{200e}' | '\u{200f}' => true,
        '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => true,
        // C0, DEL and C1. U+009B begins an escape sequence as `ESC [` does.
        _ => character.is_control(),
    }
}

/// Returns `text` as one line that cannot move the cursor or reorder what is around it.
///
/// The escapes are JSON's, such as `\n` and `\u001b`, and backslashes are left alone. So a compact
/// JSON document keeps its value, and a second call changes nothing.
#[must_use]
pub fn printable(text: &str) -> Cow<'_, str> {
    if !text.contains(is_layout_control) {
        return Cow::Borrowed(text);
    }

    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\n' => escaped.push_str("\\n"),
            '\r' => escaped.push_str("\\r"),
            _ if is_layout_control(character) => {
                // Writing to a string cannot fail.
                let _ = write!(escaped, "\\u{:04x}", u32::from(character));
            }
            _ => escaped.push(character),
        }
    }
    Cow::Owned(escaped)
}

/// Makes each line of a message [`printable`], and keeps the line breaks between them.
#[must_use]
pub fn printable_lines(message: &str) -> String {
    let lines = Vec::from_iter(message.split('\n').map(printable));

    lines.join("\n")
}

/// Quotes `text` so that a shell passes it to a program as one argument, and runs none of it. The
/// result is [`printable`].
#[must_use]
pub fn shell_word(text: &str) -> String {
    // No argument can hold a NUL. A shell would cut the word there, and so name something else.
    let text = text.replace('\0', "\u{fffd}");

    // An interactive shell acts on a control character even between quotes.
    let needs_escapes = text.contains('\t') || text.contains(is_layout_control);
    if !needs_escapes && let Ok(word) = shlex::try_quote(&text) {
        return word.into_owned();
    }

    // The word has no inner quote, so it is harmless in a shell that does not know `$'...'`.
    let mut word = "$'".to_owned();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b" -_./:".contains(&byte) {
            word.push(char::from(byte));
        } else {
            let _ = write!(word, "\\{byte:03o}");
        }
    }
    word.push('\'');
    word
}

/// Returns the [`shell_word`] for the last argument of a command. It follows `--` if the program
/// would take it for an option.
#[must_use]
pub fn shell_operand(text: &str) -> String {
    let word = shell_word(text);

    if text.starts_with('-') {
        format!("-- {word}")
    } else {
        word
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use test_case::test_case;

    use super::*;

    #[test_case("größe\t\\n", "größe\t\\n"; "text without controls")]
    #[test_case("a\r\nnext: b", "a\\r\\nnext: b"; "line break")]
    #[test_case("\x1b[2J\x7f", "\\u001b[2J\\u007f"; "escape sequence")]
    #[test_case("\u{9b}2J\u{85}", "\\u009b2J\\u0085"; "C1 controls")]
    #[test_case("a\u{202e}b\u{2066}", "a\\u202eb\\u2066"; "bidi controls")]
    fn controls_are_escaped(text: &str, expected: &str) {
        assert_eq!(printable(text), expected);
        assert_eq!(printable(expected), expected);
    }

    #[test]
    fn json_document_keeps_its_value() {
        let text = "\\\u{9b}\"\n\u{202e}\u{2028}\x7f";
        let document = serde_json::Value::from(text).to_string();

        let escaped = printable(&document);

        assert!(escaped.is_ascii(), "{escaped:?}");
        assert_eq!(serde_json::from_str::<String>(&escaped).unwrap(), text);
    }

    #[test]
    fn message_keeps_only_its_line_breaks() {
        assert_eq!(printable_lines("a\x1b\r\nb\n"), "a\\u001b\\r\nb\n");
    }

    #[test_case("pd-1"; "plain name")]
    #[test_case(""; "empty")]
    #[test_case("x$(echo A)`echo B`"; "substitutions")]
    #[test_case("it's \"so\"; echo C \\"; "quotes")]
    #[test_case("~ * {a,b} #!^"; "expansions")]
    #[test_case("a\n'$(echo D)'\t\x1b1\u{9b}\u{202e}ü\\"; "controls")]
    fn shell_passes_a_word_unchanged(text: &str) {
        let word = shell_word(text);
        let script = format!("printf '[%s]' {word}");

        let output = Command::new("bash").args(["-c", &script]).output().unwrap();

        assert_eq!(output.stdout, format!("[{text}]").as_bytes(), "{word}");
        assert_eq!(printable(&word), word);
    }

    #[test_case("pd-1", "pd-1"; "plain name")]
    #[test_case("--help", "-- --help"; "option")]
    #[test_case("a\0b", "'a\u{fffd}b'"; "NUL")]
    fn operand_names_nothing_else(text: &str, expected: &str) {
        assert_eq!(shell_operand(text), expected);
    }
}
