//! The errors and warnings of a pushed-down plan.

use std::fmt::Display;

/// The result of building or running a plan.
pub type Result<T> = std::result::Result<T, Error>;

/// The error numbers of MySQL and TiDB.
#[allow(missing_docs, reason = "the names say it")]
pub mod code {
    pub const UNKNOWN: i32 = 1105;
    pub const REGEXP: i32 = 1139;
    pub const ZLIB_DATA: i32 = 1259;
    pub const DATA_TRUNCATED: i32 = 1265;
    pub(crate) const WRONG_VALUE: i32 = 1292;
    pub const PACKET_OVERFLOW: i32 = 1301;
    pub(crate) const DIVISION_BY_ZERO: i32 = 1365;
    pub const DATA_TOO_LONG: i32 = 1406;
    pub const WRONG_VALUE_FOR_FUNCTION: i32 = 1411;
    pub const DATETIME_OVERFLOW: i32 = 1441;
    pub const DEPRECATED: i32 = 1681;
    pub const OUT_OF_RANGE: i32 = 1690;
    pub const INVALID_LOGARITHM: i32 = 3020;
    pub(crate) const JSON_TEXT: i32 = 3140;
    pub(crate) const JSON_PATH: i32 = 3143;
    pub(crate) const JSON_PATH_WILDCARD: i32 = 3149;
    pub(crate) const JSON_PATH_ROOT: i32 = 3153;
    pub(crate) const JSON_TOO_DEEP: i32 = 3157;
    pub const JSON_NULL_KEY: i32 = 3158;
    pub const CANNOT_CONVERT: i32 = 3854;
    pub const CAST_TO_SIGNED: i32 = 8030;
    pub const CAST_TO_UNSIGNED: i32 = 8031;
    pub(crate) const JSON_KEY_TOO_LONG: i32 = 8129;
}

/// Why a plan has failed. A message may quote user data, so it must not be logged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The plan is malformed, or uses something that is not supported.
    #[error("{0}")]
    Plan(String),
    /// TiDB shows this [`code`] and message to its client.
    #[error("{1}")]
    Sql(i32, String),
}

impl Error {
    /// Returns an [`Error::Plan`].
    #[cold]
    pub fn plan(message: impl Into<String>) -> Error {
        Error::Plan(message.into())
    }

    /// Returns an [`Error::Sql`].
    #[cold]
    pub fn sql(code: i32, message: impl Into<String>) -> Error {
        Error::Sql(code, message.into())
    }

    /// Reports stored bytes that do not decode.
    #[cold]
    pub fn corrupt(what: impl Display) -> Error {
        Error::Sql(code::UNKNOWN, format!("corrupt data: {what}"))
    }

    /// Reports that only a part of `text` is a value of the type `name`.
    #[cold]
    pub fn truncated(name: &str, text: impl AsRef<[u8]>) -> Error {
        // The message shows 128 characters, and a long value must not be copied for them.
        let text = text.as_ref();
        let text = String::from_utf8_lossy(&text[..text.len().min(4 * 128)]);

        Error::Sql(
            code::WRONG_VALUE,
            format!("Truncated incorrect {name} value: '{text:.128}'"),
        )
    }

    /// Reports an invalid date or time.
    #[cold]
    pub fn wrong_time(value: impl Display) -> Error {
        let text = value.to_string();
        Error::Sql(
            code::WRONG_VALUE,
            format!("Incorrect datetime value: '{text:.128}'"),
        )
    }

    /// Reports that the result of `expression` does not fit the type `name`.
    #[cold]
    pub fn out_of_range(name: &str, expression: impl Display) -> Error {
        Error::Sql(
            code::OUT_OF_RANGE,
            format!("{name} value is out of range in '{expression}'"),
        )
    }
}

impl From<codec::Error> for Error {
    fn from(error: codec::Error) -> Error {
        Error::corrupt(error)
    }
}

impl From<Error> for tipb::Error {
    fn from(error: Error) -> tipb::Error {
        let (code, text) = match error {
            Error::Plan(text) => (code::UNKNOWN, text),
            Error::Sql(code, text) => (code, text),
        };

        let mut message = tipb::Error::default();
        message.set_code(code);
        message.set_msg(text);
        message
    }
}
