//! Translates a regular expression from Go's syntax, which TiDB uses, into that of `regex-syntax`.
//!
//! The two look alike, but differ in what they accept and in what it means:
//!
//! | pattern | in Go |
//! |---|---|
//! | `\d`, `\w`, `\s`, `\b` | ASCII only |
//! | `\101`, `\Q.*\E`, `\p{^L}` | an octal code, a quotation, a negated class |
//! | `a{,2}`, `[a&&b]`, `[[a]`, `\<` | literal characters |
//! | `a**`, `a{1001}`, `\u0041`, `(?x)`, `[[:<:]]` | errors |
//!
//! So no part is copied: each is parsed by Go's rules, and written in a form with one meaning.

use std::fmt::Write as _;

/// The reason why a pattern is invalid.
type Result<T> = std::result::Result<T, &'static str>;

const REPETITIONS_MAX: u32 = 1000;
const POSIX_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct",
    "space", "upper", "word", "xdigit",
];

pub(super) fn translate(pattern: &str) -> Result<String> {
    let mut translator = Translator {
        rest: pattern,
        out: String::with_capacity(pattern.len()),
    };

    let mut follows_repetition = false;
    while !translator.rest.is_empty() {
        let is_repetition = translator.repetition()?;
        if is_repetition && follows_repetition {
            return Err("invalid nested repetition operator");
        }
        if !is_repetition {
            translator.item()?;
        }
        follows_repetition = is_repetition;
    }
    Ok(translator.out)
}

struct Translator<'a> {
    rest: &'a str,
    out: String,
}

/// Takes the count of a repetition, which has no zero in front.
fn take_count(text: &mut &str) -> Option<u32> {
    let after = text.trim_start_matches(|digit: char| digit.is_ascii_digit());
    let digits = &text[..text.len() - after.len()];
    if digits.is_empty() || (digits.len() > 1 && digits.starts_with('0')) {
        return None;
    }

    *text = after;
    Some(digits.parse().unwrap_or(u32::MAX))
}

/// Returns the length of `{n}`, `{n,}` or `{n,m}` at the start of a text, and its largest count.
fn counted_repetition(text: &str) -> Option<(usize, u32)> {
    let mut rest = text.strip_prefix('{')?;
    let mut largest = take_count(&mut rest)?;

    if let Some(after_comma) = rest.strip_prefix(',') {
        rest = after_comma;
        if !rest.starts_with('}') {
            largest = largest.max(take_count(&mut rest)?);
        }
    }

    let after = rest.strip_prefix('}')?;
    Some((text.len() - after.len(), largest))
}

impl<'a> Translator<'a> {
    fn accept(&mut self, token: &str) -> bool {
        let after = self.rest.strip_prefix(token);

        self.rest = after.unwrap_or(self.rest);
        after.is_some()
    }

    fn next_char(&mut self) -> Option<char> {
        let character = self.rest.chars().next()?;

        self.rest = &self.rest[character.len_utf8()..];
        Some(character)
    }

    /// Takes the text up to `end`, and `end` too.
    fn take_until(&mut self, end: &str) -> Option<&'a str> {
        let (taken, after) = self.rest.split_once(end)?;

        self.rest = after;
        Some(taken)
    }

    fn push_literal(&mut self, character: char) {
        if character.is_ascii() && !character.is_ascii_alphanumeric() {
            write!(self.out, "\\x{:02x}", u32::from(character)).expect("a string takes it");
        } else {
            self.out.push(character);
        }
    }

    /// Translates a repetition operator, and returns whether one was next.
    fn repetition(&mut self) -> Result<bool> {
        let length = match counted_repetition(self.rest) {
            Some((_, count)) if count > REPETITIONS_MAX => return Err("invalid repeat count"),
            Some((length, _)) => length,
            None if self.rest.starts_with(['*', '+', '?']) => 1,
            None => return Ok(false),
        };

        let (operator, after) = self.rest.split_at(length);
        self.out += operator;
        self.rest = after;

        if self.accept("?") {
            self.out.push('?');
        }
        Ok(true)
    }

    /// Translates anything but a repetition operator.
    fn item(&mut self) -> Result<()> {
        if self.named_class()? {
            return Ok(());
        }

        match self.next_char() {
            Some('(') => return self.group_start(),
            Some('[') => return self.class(),
            Some('\\') => return self.escape_outside_class(),
            Some(operator @ (')' | '|' | '^' | '$' | '.')) => self.out.push(operator),
            Some(literal) => self.push_literal(literal),
            None => {}
        }
        Ok(())
    }

    /// Translates what follows `(`.
    fn group_start(&mut self) -> Result<()> {
        if self.accept("?P<") || self.accept("?<") {
            // No function can refer to the name.
            let name = self.take_until(">").unwrap_or_default();
            let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
            if name.is_empty() || !name.bytes().all(is_word) {
                return Err("invalid named capture");
            }
        } else if self.accept("?") {
            return self.flags();
        }

        self.out.push('(');
        Ok(())
    }

    /// Translates what follows `(?`, such as `i)` or `s-m:`. Go lets a flag repeat.
    fn flags(&mut self) -> Result<()> {
        const INVALID: &str = "invalid or unsupported Perl syntax";

        let length = self.rest.find([':', ')']).ok_or(INVALID)?;
        let (flags, after) = self.rest.split_at(length);
        let (set, cleared) = flags.split_once('-').unwrap_or((flags, ""));
        let is_known = |flag: char| "imsU".contains(flag);
        if flags.ends_with('-') || !set.chars().chain(cleared.chars()).all(is_known) {
            return Err(INVALID);
        }

        self.rest = &after[1..];
        if after.starts_with(':') {
            self.out += "(?:";
        }
        for (sign, flags) in [("", set), ("-", cleared)] {
            for flag in flags.chars() {
                write!(self.out, "(?{sign}{flag})").expect("a string takes it");
            }
        }
        Ok(())
    }

    fn escape_outside_class(&mut self) -> Result<()> {
        if self.accept("Q") {
            let quoted = self
                .take_until(r"\E")
                .unwrap_or_else(|| std::mem::take(&mut self.rest));
            quoted
                .chars()
                .for_each(|literal| self.push_literal(literal));
            return Ok(());
        }

        let assertions = [
            ("A", r"\A"),
            ("z", r"\z"),
            ("b", r"(?-u:\b)"),
            ("B", r"(?-u:\B)"),
        ];
        for (letter, assertion) in assertions {
            if self.accept(letter) {
                self.out += assertion;
                return Ok(());
            }
        }

        let literal = self.escaped_char()?;
        self.push_literal(literal);
        Ok(())
    }

    /// Takes what follows a backslash, if it stands for one character.
    fn escaped_char(&mut self) -> Result<char> {
        let is_octal = |digit: char| digit.is_digit(8);

        let character = match self.next_char() {
            // `\1` alone would be a back reference, which Go lacks.
            Some(first @ '0'..='7') if first == '0' || self.rest.starts_with(is_octal) => {
                let mut code = first as u32 - '0' as u32;
                for _ in 0..2 {
                    if self.rest.starts_with(is_octal) {
                        let digit = self.next_char().and_then(|digit| digit.to_digit(8));
                        code = 8 * code + digit.unwrap_or(0);
                    }
                }
                char::from_u32(code)
            }
            Some('x') => self.hexadecimal_char(),
            Some('a') => Some('\x07'),
            Some('f') => Some('\x0c'),
            Some('n') => Some('\n'),
            Some('r') => Some('\r'),
            Some('t') => Some('\t'),
            Some('v') => Some('\x0b'),
            other => other.filter(|other| other.is_ascii() && !other.is_ascii_alphanumeric()),
        };
        character.ok_or("invalid escape sequence")
    }

    /// Takes the `41` or the `{1F600}` after `\x`.
    fn hexadecimal_char(&mut self) -> Option<char> {
        let digits = if self.accept("{") {
            self.take_until("}")?
        } else {
            let (digits, after) = self.rest.split_at_checked(2)?;
            self.rest = after;
            digits
        };

        let is_number = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        char::from_u32(u32::from_str_radix(digits, 16).ok().filter(|_| is_number)?)
    }

    /// Translates a class such as `\d` or `\p{Han}`, and returns whether one was next.
    fn named_class(&mut self) -> Result<bool> {
        let perl_classes = [
            (r"\d", "[0-9]"),
            (r"\D", "[^0-9]"),
            (r"\w", "[0-9A-Za-z_]"),
            (r"\W", "[^0-9A-Za-z_]"),
            (r"\s", r"[\t\n\f\r ]"),
            (r"\S", r"[^\t\n\f\r ]"),
        ];
        for (name, class) in perl_classes {
            if self.accept(name) {
                self.out += class;
                return Ok(true);
            }
        }

        let is_negated = self.rest.starts_with(r"\P");
        if !self.accept(r"\p") && !self.accept(r"\P") {
            return Ok(false);
        }
        let name = match self.accept("{") {
            true => self.take_until("}").map(str::to_owned),
            false => self.next_char().map(String::from),
        };

        let name = name.unwrap_or_default();
        let plain_name = name.strip_prefix('^').unwrap_or(&name);
        let is_name = |byte: u8| byte.is_ascii_alphabetic() || b"_- ".contains(&byte);
        if plain_name.is_empty() || !plain_name.bytes().all(is_name) {
            return Err("invalid character class range");
        }

        let letter = if is_negated != name.starts_with('^') {
            'P'
        } else {
            'p'
        };
        write!(self.out, "\\{letter}{{{plain_name}}}").expect("a string takes it");
        Ok(true)
    }

    /// Translates what follows `[`. A `]` at the start is a literal.
    fn class(&mut self) -> Result<()> {
        let opening = if self.accept("^") { "[^" } else { "[" };
        self.out += opening;

        loop {
            if !self.posix_class()? && !self.named_class()? {
                self.class_range()?;
            }

            if self.accept("]") {
                self.out.push(']');
                return Ok(());
            }
        }
    }

    /// Translates a class such as `[:alpha:]`, and returns whether one was next.
    fn posix_class(&mut self) -> Result<bool> {
        let named = self.rest.strip_prefix("[:");
        let Some((name, after)) = named.and_then(|rest| rest.split_once(":]")) else {
            return Ok(false);
        };
        if !POSIX_CLASSES.contains(&name.strip_prefix('^').unwrap_or(name)) {
            return Err("invalid character class range");
        }

        self.rest = after;
        write!(self.out, "[:{name}:]").expect("a string takes it");
        Ok(true)
    }

    /// Translates one character of a class, or a range.
    fn class_range(&mut self) -> Result<()> {
        self.class_char()?;

        if !self.rest.starts_with("-]") && self.accept("-") {
            self.out.push('-');
            self.class_char()?;
        }
        Ok(())
    }

    fn class_char(&mut self) -> Result<()> {
        let character = match self.next_char().ok_or("missing closing ]")? {
            '\\' => self.escaped_char()?,
            literal => literal,
        };

        self.push_literal(character);
        Ok(())
    }
}
