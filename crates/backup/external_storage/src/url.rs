//! The URL syntax for a storage, as BR has it.

use kvproto_messages::brpb::{
    AzureBlobStorage, GCS, S3, StorageBackend, StorageBackend_oneof_backend as Backend,
};
use percent_encoding::percent_decode_str;

use crate::cloud::{azure, gcs};
use crate::{Error, Result};

/// The providers whose servers take the bucket only as part of the host name.
const VIRTUAL_HOST_PROVIDERS: [&str; 3] = ["alibaba", "netease", "tencent"];

/// The options whose values are secrets. Each has a twin with [`FILE_SUFFIX`], which names a file
/// with the value.
const SECRET_OPTIONS: [&str; 5] = [
    "account-key",
    "encryption-key",
    "sas-token",
    "secret-access-key",
    "session-token",
];
const FILE_SUFFIX: &str = "-file";

/// Parses a path, `local://PATH`, or `SCHEME://BUCKET/PREFIX?OPTION=VALUE&...` with the scheme
/// `s3`, `gcs`, `gs`, `azure` or `azblob`. It reads the files that options name.
///
/// # Errors
///
/// [`Error::Invalid`] for another scheme or an unknown option. The message quotes no value.
pub fn parse_url(url: &str) -> Result<StorageBackend> {
    let mut backend = StorageBackend::default();

    match url.split_once("://") {
        None => backend.mut_local().set_path(url.to_owned()),
        Some(("local" | "file", path)) => backend.mut_local().set_path(path.to_owned()),
        Some(("s3", rest)) => backend.set_s3(parse_s3(Parts::of(rest)?)?),
        Some(("gcs" | "gs", rest)) => backend.set_gcs(parse_gcs(Parts::of(rest)?)?),
        Some(("azure" | "azblob", rest)) => {
            backend.set_azure_blob_storage(parse_azure(Parts::of(rest)?)?);
        }
        Some((scheme, _)) => {
            return Err(Error::Invalid(format!(
                "{scheme}:// is not supported; use a directory, s3://, gcs:// or azure://"
            )));
        }
    }
    Ok(backend)
}

/// Returns the name of an option whose value is a secret, if `url` has one.
#[must_use]
pub fn secret_option_in(url: &str) -> Option<&'static str> {
    let (_, rest) = url.split_once("://")?;
    let (_, query) = rest.split_once('?')?;

    query.split('&').find_map(|option| {
        let (name, _) = option.split_once('=')?;
        let name = normalized_name(name);

        SECRET_OPTIONS.into_iter().find(|secret| *secret == name)
    })
}

fn normalized_name(name: &str) -> String {
    name.to_lowercase().replace('_', "-")
}

/// Replaces an option that names the file of a secret with the option for the secret itself.
fn with_secret_from_file(name: String, value: String) -> Result<(String, String)> {
    let secret_name = name.strip_suffix(FILE_SUFFIX);
    let Some(secret_name) = secret_name.filter(|stem| SECRET_OPTIONS.contains(stem)) else {
        return Ok((name, value));
    };

    let unreadable = |error| Error::Invalid(format!("failed to read the {name}: {error}"));
    let text = std::fs::read_to_string(value).map_err(unreadable)?;

    let secret = text.trim_end_matches(['\r', '\n']);

    // Without a secret, the job would run under the identity of the machine.
    if secret.is_empty() {
        return Err(Error::Invalid(format!("the {name} is empty")));
    }
    Ok((secret_name.to_owned(), secret.to_owned()))
}

/// What follows the scheme of a URL.
struct Parts {
    bucket: String,
    prefix: String,
    /// The names in lower case and with hyphens, and the decoded values.
    options: Vec<(String, String)>,
}

impl Parts {
    fn of(rest: &str) -> Result<Parts> {
        let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));

        let mut options = Vec::new();
        for option in query.split('&').filter(|option| !option.is_empty()) {
            let Some((name, value)) = option.split_once('=') else {
                return Err(Error::Invalid("an option of the URL has no value".into()));
            };

            // A plus sign stays, because keys contain it.
            let value = percent_decode_str(value).decode_utf8_lossy().into_owned();
            options.push(with_secret_from_file(normalized_name(name), value)?);
        }

        Ok(Parts {
            bucket: bucket.to_owned(),
            prefix: prefix.trim_matches('/').to_owned(),
            options,
        })
    }
}

fn unknown_option(provider: &str, name: &str) -> Error {
    Error::Invalid(format!(
        "the {provider} option {name} is not supported; in a value, write & as %26"
    ))
}

fn parse_flag(name: &str, value: &str) -> Result<bool> {
    match value.to_lowercase().as_str() {
        "true" | "t" | "1" => Ok(true),
        "false" | "f" | "0" => Ok(false),
        _ => Err(Error::Invalid(format!(
            "the S3 option {name} must be true or false"
        ))),
    }
}

fn parse_s3(parts: Parts) -> Result<S3> {
    let mut s3 = S3::default();
    s3.set_bucket(parts.bucket);
    s3.set_prefix(parts.prefix);

    let mut force_path_style = None;
    let mut is_accelerated = false;
    for (name, value) in parts.options {
        match name.as_str() {
            "endpoint" => s3.set_endpoint(value.trim_end_matches('/').to_owned()),
            "region" => s3.set_region(value),
            "provider" => s3.set_provider(value),
            "access-key" => s3.set_access_key(value),
            "secret-access-key" => s3.set_secret_access_key(value),
            "session-token" => s3.set_session_token(value),
            "profile" => s3.set_profile(value),
            "role-arn" => s3.set_role_arn(value),
            "external-id" => s3.set_external_id(value),
            "acl" => s3.set_acl(value),
            "storage-class" => s3.set_storage_class(value),
            "sse" => s3.set_sse(value),
            "sse-kms-key-id" => s3.set_sse_kms_key_id(value),
            "force-path-style" => force_path_style = Some(parse_flag(&name, &value)?),
            "use-accelerate-endpoint" => is_accelerated = parse_flag(&name, &value)?,
            "object-lock-enabled" => s3.set_object_lock_enabled(parse_flag(&name, &value)?),
            _ => return Err(unknown_option("S3", &name)),
        }
    }

    let needs_virtual_host = is_accelerated || VIRTUAL_HOST_PROVIDERS.contains(&s3.get_provider());
    s3.set_force_path_style(force_path_style.unwrap_or(!needs_virtual_host));
    Ok(s3)
}

fn parse_gcs(parts: Parts) -> Result<GCS> {
    let mut gcs = GCS::default();
    gcs.set_bucket(parts.bucket);
    gcs.set_prefix(parts.prefix);

    for (name, value) in parts.options {
        match name.as_str() {
            "endpoint" => gcs.set_endpoint(value),
            "storage-class" => gcs.set_storage_class(value),
            "predefined-acl" => gcs.set_predefined_acl(value),
            "credentials-file" => {
                let unreadable =
                    |error| Error::Invalid(format!("failed to read the {name}: {error}"));
                gcs.set_credentials_blob(std::fs::read_to_string(value).map_err(unreadable)?);
            }
            _ => return Err(unknown_option("GCS", &name)),
        }
    }
    Ok(gcs)
}

fn parse_azure(parts: Parts) -> Result<AzureBlobStorage> {
    let mut config = AzureBlobStorage::default();
    config.set_bucket(parts.bucket);
    config.set_prefix(parts.prefix);

    for (name, value) in parts.options {
        match name.as_str() {
            "endpoint" => config.set_endpoint(value),
            "account-name" => config.set_account_name(value),
            "account-key" => config.set_shared_key(value),
            "sas-token" => config.set_access_sig(value),
            "access-tier" => config.set_storage_class(value),
            "encryption-scope" => config.set_encryption_scope(value),
            "encryption-key" => config.set_encryption_key(azure::customer_key(&value)),
            _ => return Err(unknown_option("Azure", &name)),
        }
    }
    Ok(config)
}

/// Returns the location of a storage, without its options and credentials.
#[must_use]
pub fn describe(backend: &StorageBackend) -> String {
    let url = |scheme: &str, endpoint: &str, bucket: &str, prefix: &str| {
        let url = match endpoint.trim_end_matches('/') {
            "" => format!("{scheme}://{bucket}/{prefix}"),
            endpoint => format!("{endpoint}/{bucket}/{prefix}"),
        };
        url.trim_end_matches('/').to_owned()
    };

    match &backend.backend {
        Some(Backend::s3(config)) => url("s3", &config.endpoint, &config.bucket, &config.prefix),
        Some(Backend::gcs(config)) => url(
            "gcs",
            gcs::endpoint_of(config),
            &config.bucket,
            &config.prefix,
        ),
        Some(Backend::azure_blob_storage(config)) => url(
            "azure",
            &azure::endpoint_of(config),
            &config.bucket,
            &config.prefix,
        ),
        _ => backend.get_local().get_path().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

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

        for wrong in [
            "hdfs://b",
            "s3://b?unknown=SECRET",
            "s3://b?SECRET",
            "s3://b?secret-access-key-file=SECRET",
            "gcs://b?credentials-file=SECRET",
            "azure://b?sas-token=sv=1&sig=SECRET",
        ] {
            assert!(!parse_url(wrong).unwrap_err().to_string().contains("SECRET"));
        }
    }

    #[test]
    fn secret_is_read_from_its_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "x+y\n").unwrap();
        let url = format!("s3://b?secret-access-key-file={}", file.path().display());

        let backend = parse_url(&url).unwrap();

        assert_eq!(backend.get_s3().get_secret_access_key(), "x+y");
        assert_eq!(secret_option_in(&url), None);
    }

    #[test_case("s3://b?access-key=a&Secret_Access_Key=b", Some("secret-access-key"))]
    #[test_case("azure://c?sas-token=sv%3D1", Some("sas-token"))]
    #[test_case("s3://b?access-key=a&profile=backup", None)]
    #[test_case("/backups?sas-token=1", None)]
    fn secret_in_a_url_is_found(url: &str, expected: Option<&str>) {
        assert_eq!(secret_option_in(url), expected);
    }

    #[test_case("provider=aws", true)]
    #[test_case("provider=alibaba", false)]
    #[test_case("force-path-style=1&provider=alibaba", true)]
    #[test_case("use-accelerate-endpoint=True", false)]
    fn provider_selects_the_style_of_addresses(options: &str, is_path_style: bool) {
        let backend = parse_url(&format!("s3://b?{options}")).unwrap();

        assert_eq!(backend.get_s3().get_force_path_style(), is_path_style);
    }

    #[test_case("gs://b/p/", "gcs://b/p")]
    #[test_case("gcs://b?endpoint=https://host/storage/v1/", "https://host/b")]
    #[test_case("azblob://c/p?account-key=SECRET", "azure://c/p")]
    #[test_case("azure://c/p?account-name=a", "https://a.blob.core.windows.net/c/p")]
    fn description_names_the_server_if_the_url_does(url: &str, expected: &str) {
        assert_eq!(describe(&parse_url(url).unwrap()), expected);
    }
}
