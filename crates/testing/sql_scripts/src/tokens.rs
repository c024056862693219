//! Reads a line of the notation from left to right.

/// A value as it is written, before a type gives it a meaning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Literal {
    /// `null`.
    Null,
    /// Digits, with any sign, point and exponent.
    Number(String),
    /// `'text'`.
    Text(String),
    /// `x'00ff'`.
    Bytes(Vec<u8>),
}

impl Literal {
    /// Returns it as an expression of SQL.
    pub fn to_sql(&self) -> String {
        match self {
            Literal::Null => "null".to_owned(),
            Literal::Number(digits) => digits.clone(),
            Literal::Text(text) => format!("convert(x'{}' using utf8mb4)", hex::encode(text)),
            Literal::Bytes(bytes) => format!("x'{}'", hex::encode(bytes)),
        }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Literal::Null => panic!("null has no bytes"),
            Literal::Number(text) | Literal::Text(text) => text.as_bytes(),
            Literal::Bytes(bytes) => bytes,
        }
    }
}

/// Writes bytes as a literal that shows every character.
pub(crate) fn quote(bytes: &[u8]) -> String {
    let text = std::str::from_utf8(bytes).ok();
    let Some(text) = text.filter(|text| !text.contains('\0')) else {
        return format!("x'{}'", hex::encode(bytes));
    };

    let mut quoted = String::from('\'');
    for character in text.chars() {
        match character {
            '\'' | '\\' | '\n' | '\t' => quoted.extend(character.escape_default()),
            ' ' => quoted.push(' '),
            _ if character.is_control() || character.is_whitespace() => {
                quoted.extend(character.escape_unicode());
            }
            _ => quoted.push(character),
        }
    }
    quoted + "'"
}

fn is_in_word(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '_' | '-' | '+' | '.')
}

/// The unread part of a line.
pub(crate) struct Tokens<'a> {
    rest: &'a str,
}

impl<'a> Tokens<'a> {
    /// Reads a whole line with `read`.
    pub(crate) fn read_all<T>(line: &'a str, read: impl FnOnce(&mut Tokens<'a>) -> T) -> T {
        let mut tokens = Tokens { rest: line.trim() };
        let result = read(&mut tokens);

        assert!(tokens.is_at_end(), "cannot read: {:.200}", tokens.rest);
        result
    }

    pub(crate) fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    fn skip(&mut self, bytes: usize) {
        self.rest = self.rest[bytes..].trim_start_matches(' ');
    }

    /// Returns the next name or number without taking it. It is empty before anything else.
    pub(crate) fn peek_word(&self) -> &'a str {
        let end = self.rest.find(|character| !is_in_word(character));

        &self.rest[..end.unwrap_or(self.rest.len())]
    }

    pub(crate) fn word(&mut self) -> &'a str {
        let word = self.peek_word();
        assert!(!word.is_empty(), "expected a word: {:.200}", self.rest);

        self.skip(word.len());
        word
    }

    pub(crate) fn number(&mut self) -> i64 {
        let word = self.word();

        word.parse()
            .unwrap_or_else(|_| panic!("{word} is not an integer"))
    }

    /// Takes a word or a punctuation mark, if it is next.
    pub(crate) fn take(&mut self, token: &str) -> bool {
        let is_next = match self.peek_word() {
            "" => self.rest.starts_with(token),
            word => word == token,
        };

        if is_next {
            self.skip(token.len());
        }
        is_next
    }

    pub(crate) fn expect(&mut self, token: &str) {
        assert!(self.take(token), "expected {token}: {:.200}", self.rest);
    }

    /// Reads one or more items with commas between them.
    pub(crate) fn list<T>(&mut self, mut read: impl FnMut(&mut Self) -> T) -> Vec<T> {
        let mut items = vec![read(self)];
        while self.take(",") {
            items.push(read(self));
        }
        items
    }

    pub(crate) fn is_at_name(&self) -> bool {
        let is_literal = self.peek_word() == "null" || self.rest.starts_with("x'");

        !is_literal && self.rest.starts_with(|first: char| first.is_alphabetic())
    }

    pub(crate) fn literal(&mut self) -> Literal {
        if self.rest.starts_with("x'") {
            self.skip(1);
            return Literal::Bytes(hex::decode(self.quoted()).unwrap());
        }
        if self.rest.starts_with('\'') {
            return Literal::Text(self.quoted());
        }

        match self.word() {
            "null" => Literal::Null,
            digits => Literal::Number(digits.to_owned()),
        }
    }

    pub(crate) fn quoted(&mut self) -> String {
        let mut characters = self.rest.strip_prefix('\'').expect(self.rest).chars();
        let mut text = String::new();

        loop {
            match characters.next().expect("a quote is not closed") {
                '\'' => break,
                '\\' => text.push(unescape(&mut characters)),
                plain => text.push(plain),
            }
        }

        self.rest = characters.as_str().trim_start_matches(' ');
        text
    }
}

/// Reads what follows a backslash.
fn unescape(characters: &mut std::str::Chars<'_>) -> char {
    match characters.next() {
        Some('n') => '\n',
        Some('t') => '\t',
        Some(escaped @ ('\'' | '\\')) => escaped,
        Some('u') => {
            let digits = String::from_iter(characters.skip(1).take_while(|next| *next != '}'));
            char::from_u32(u32::from_str_radix(&digits, 16).unwrap()).unwrap()
        }
        other => panic!("a backslash before {other:?} must be doubled"),
    }
}
