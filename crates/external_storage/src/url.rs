//! The URL syntax for a storage, as BR has it.

use kvproto_messages::brpb::{S3, StorageBackend};
use percent_encoding::percent_decode_str;

use crate::{Error, Result};

/// Parses a path, `local://PATH`, or `s3://BUCKET/PREFIX?OPTION=VALUE&...`.
///
/// # Errors
///
/// [`Error::Invalid`] for another scheme or an unknown option. The message quotes no value.
pub fn parse_url(url: &str) -> Result<StorageBackend> {
    let mut backend = StorageBackend::default();
    match url.split_once("://") {
        None => backend.mut_local().set_path(url.to_owned()),
        Some(("local" | "file", path)) => backend.mut_local().set_path(path.to_owned()),
        Some(("s3", rest)) => backend.set_s3(parse_s3(rest)?),
        Some((scheme, _)) => {
            let text = format!("{scheme}:// is not supported; use a directory or s3://");
            return Err(Error::Invalid(text));
        }
    }
    Ok(backend)
}

fn parse_s3(rest: &str) -> Result<S3> {
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
    let mut s3 = S3::default();
    s3.set_bucket(bucket.to_owned());
    s3.set_prefix(prefix.trim_matches('/').to_owned());
    s3.set_force_path_style(true);
    for option in query.split('&').filter(|it| !it.is_empty()) {
        let Some((name, value)) = option.split_once('=') else {
            return Err(Error::Invalid("an S3 option has no value".to_owned()));
        };
        let value = percent_decode_str(value).decode_utf8_lossy().into_owned();
        let flag = || {
            let invalid = |_| Error::Invalid(format!("the S3 option {name} must be true or false"));
            value.parse().map_err(invalid)
        };
        match name.to_lowercase().replace('_', "-").as_str() {
            "endpoint" => s3.set_endpoint(value.trim_end_matches('/').to_owned()),
            "region" => s3.set_region(value),
            "access-key" => s3.set_access_key(value),
            "secret-access-key" => s3.set_secret_access_key(value),
            "session-token" => s3.set_session_token(value),
            "storage-class" => s3.set_storage_class(value),
            "sse" => s3.set_sse(value),
            "sse-kms-key-id" => s3.set_sse_kms_key_id(value),
            "force-path-style" => s3.set_force_path_style(flag()?),
            "object-lock-enabled" => s3.set_object_lock_enabled(flag()?),
            _ => {
                return Err(Error::Invalid(format!(
                    "the S3 option {name} is not supported"
                )));
            }
        }
    }
    Ok(s3)
}

/// Returns the location of a storage, without its options and credentials.
#[must_use]
pub fn describe(backend: &StorageBackend) -> String {
    if !backend.has_s3() {
        return backend.get_local().get_path().to_owned();
    }
    let s3 = backend.get_s3();
    let endpoint = match s3.get_endpoint().trim_end_matches('/') {
        "" => "s3:/",
        endpoint => endpoint,
    };
    let url = format!("{endpoint}/{}/{}", s3.get_bucket(), s3.get_prefix());
    url.trim_end_matches('/').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_parsed_and_never_described() {
        let url = "s3://b/p/q/?access_key=A&secret-access-key=x%2By+z&force-path-style=false";
        let backend = parse_url(url).unwrap();
        let s3 = backend.get_s3();
        assert_eq!(
            (s3.get_access_key(), s3.get_secret_access_key()),
            ("A", "x+y+z")
        );
        assert!(!s3.get_force_path_style());
        assert_eq!(describe(&backend), "s3://b/p/q");
        assert_eq!(describe(&parse_url("local:///a b").unwrap()), "/a b");
        for wrong in ["gcs://b", "s3://b?acl=SECRET", "s3://b?SECRET"] {
            assert!(!parse_url(wrong).unwrap_err().to_string().contains("SECRET"));
        }
    }
}
