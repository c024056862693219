//! Checks the options of a request before they become part of a URL or a header.
//!
//! `object_store` panics on a URL or a header that is not valid. An option that changes the meaning
//! of a URL could also lead a store past its list of allowed storages. No error quotes a value that
//! may be a credential.

use http::{HeaderMap, HeaderValue, Uri};

use super::failure::describe_chain;
use crate::{Error, Result};

const NAME_BYTES_MAX: usize = 255;
const ENDPOINT_BYTES_MAX: usize = 1024;
const HEADER_BYTES_MAX: usize = 16 << 10;

pub(super) fn invalid_options(error: object_store::Error) -> Error {
    let cause = describe_chain(&error);

    Error::Invalid(format!("invalid storage options: {cause}"))
}

fn is_plain(character: char) -> bool {
    character.is_ascii_alphanumeric() || "-._".contains(character)
}

/// Checks the name of a bucket, a region or an account, which may become part of a host name.
pub(super) fn check_name(what: &str, name: &str) -> Result<()> {
    let is_valid = name.starts_with(char::is_alphanumeric)
        && name.chars().all(is_plain)
        && name.len() <= NAME_BYTES_MAX;

    match is_valid {
        true => Ok(()),
        false => Err(Error::Invalid(format!("invalid {what} {name:?}"))),
    }
}

/// Checks that a URL has a scheme, a host, and at most a port and a plain path.
pub(super) fn check_endpoint(url: &str) -> Result<()> {
    let Some(("http" | "https", rest)) = url.split_once("://") else {
        let text = "the endpoint must start with http:// or https://";
        return Err(Error::Invalid(text.to_owned()));
    };

    let is_allowed = |character: char| is_plain(character) || ":/[]".contains(character);
    let is_valid = rest.chars().all(is_allowed)
        && !rest.contains("..")
        && url.len() <= ENDPOINT_BYTES_MAX
        && url.parse::<Uri>().is_ok()
        && reqwest::Url::parse(url).is_ok();

    match is_valid {
        true => Ok(()),
        false => Err(Error::Invalid(
            "the endpoint must have the form https://HOST:PORT/PATH, with a valid host name".into(),
        )),
    }
}

/// Checks an option that is sent in a header or a query.
pub(super) fn check_text(option: &str, value: &str) -> Result<HeaderValue> {
    let header = HeaderValue::from_str(value).ok();
    let header = header.filter(|_| value.is_ascii() && value.len() <= HEADER_BYTES_MAX);

    header.ok_or_else(|| {
        let text = format!("the option {option} is too long, or is not printable ASCII");
        Error::Invalid(text)
    })
}

/// Returns the headers whose values are not empty.
pub(super) fn headers_of(headers: &[(&'static str, &str)]) -> Result<HeaderMap> {
    let mut map = HeaderMap::new();

    for (name, value) in headers.iter().filter(|(_, value)| !value.is_empty()) {
        map.insert(*name, check_text(&format!("for {name}"), value)?);
    }
    Ok(map)
}
