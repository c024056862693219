//! A storage in an S3-compatible object store, through `object_store`.
//!
//! Objects move in parts of bounded size, each with its own timeout and retries.

use std::sync::Arc;
use std::time::Duration;

use kvproto_messages::brpb;
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::path::Path;
use object_store::{
    Attribute, Attributes, MultipartUpload, ObjectStore as _, ObjectStoreExt as _, RetryConfig,
};
use tokio::runtime::Runtime;

use crate::storage::check_name;
use crate::{CHUNK_BYTES, Error, ExternalStorage, ObjectReader, ObjectWriter, Result};

/// The bytes of one request. S3 wants at least 5 MiB in each part of an upload but the last.
const PART_BYTES: usize = 8 << 20;
/// A request that fails or is throttled is repeated for at most this long.
const RETRY_TIME: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(crate) struct S3(Arc<Bucket>);

struct Bucket {
    store: AmazonS3,
    prefix: String,
    attributes: Attributes,
    /// The credentials, which the error responses of a server may quote.
    secrets: Vec<String>,
    runtime: Runtime,
}

fn builder(config: &brpb::S3) -> Result<AmazonS3Builder> {
    let unsupported = [
        ("role-arn", config.get_role_arn()),
        ("acl", config.get_acl()),
        ("profile", config.get_profile()),
    ];
    if let Some((name, _)) = unsupported.iter().find(|(_, value)| !value.is_empty()) {
        return Err(Error::Invalid(format!(
            "the S3 option {name} is not supported"
        )));
    }
    let mut builder = match config.get_access_key() {
        "" => AmazonS3Builder::from_env(),
        key => AmazonS3Builder::new()
            .with_access_key_id(key)
            .with_secret_access_key(config.get_secret_access_key()),
    };
    if !config.get_session_token().is_empty() {
        builder = builder.with_token(config.get_session_token());
    }
    if !config.get_region().is_empty() {
        builder = builder.with_region(config.get_region());
    }
    let (bucket, is_virtual_host) = (config.get_bucket(), !config.get_force_path_style());
    if !config.get_endpoint().is_empty() {
        let Some((scheme, host)) = config.get_endpoint().split_once("://") else {
            let text = "the S3 endpoint must start with http:// or https://";
            return Err(Error::Invalid(text.to_owned()));
        };
        let endpoint = match is_virtual_host {
            true => format!("{scheme}://{bucket}.{host}"),
            false => format!("{scheme}://{host}"),
        };
        builder = builder
            .with_endpoint(endpoint)
            .with_allow_http(scheme == "http");
    }
    let encryption = [
        ("aws_server_side_encryption", config.get_sse()),
        ("aws_sse_kms_key_id", config.get_sse_kms_key_id()),
    ];
    for (key, value) in encryption.into_iter().filter(|(_, it)| !it.is_empty()) {
        builder = builder.with_config(key.parse().map_err(invalid)?, value);
    }
    if config.get_object_lock_enabled() {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    Ok(builder
        .with_bucket_name(bucket)
        .with_virtual_hosted_style_request(is_virtual_host)
        .with_retry(RetryConfig {
            retry_timeout: RETRY_TIME,
            ..RetryConfig::default()
        }))
}

fn invalid(error: object_store::Error) -> Error {
    Error::Invalid(format!("invalid S3 options: {error}"))
}

impl S3 {
    pub(crate) fn open(config: &brpb::S3) -> Result<S3> {
        let mut attributes = Attributes::new();
        if !config.get_storage_class().is_empty() {
            let class = config.get_storage_class().to_owned();
            attributes.insert(Attribute::StorageClass, class.into());
        }
        let secrets = [
            config.get_access_key(),
            config.get_secret_access_key(),
            config.get_session_token(),
        ];
        let secrets = secrets.into_iter().filter(|it| !it.is_empty());
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build();
        Ok(S3(Arc::new(Bucket {
            store: builder(config)?.build().map_err(invalid)?,
            prefix: config.get_prefix().trim_matches('/').to_owned(),
            attributes,
            secrets: secrets.map(str::to_owned).collect(),
            runtime: runtime.map_err(|error| Error::of_file("the S3 client", &error))?,
        })))
    }
}

impl Bucket {
    fn path(&self, name: &str) -> Result<Path> {
        check_name(name)?;
        let path = Path::parse(format!("{}/{name}", self.prefix));
        path.map_err(|error| Error::Invalid(error.to_string()))
    }

    fn call<T>(&self, request: impl Future<Output = object_store::Result<T>>) -> Result<T> {
        self.runtime.block_on(request).map_err(|error| {
            let hide = |text: String, secret: &String| text.replace(secret, "?");
            let text = self.secrets.iter().fold(error.to_string(), hide);
            match error {
                object_store::Error::NotFound { .. } => Error::NotFound(text),
                object_store::Error::PermissionDenied { .. }
                | object_store::Error::Unauthenticated { .. } => Error::PermissionDenied(text),
                _ => Error::Io(text),
            }
        })
    }
}

impl ExternalStorage for S3 {
    fn create(&self, name: &str) -> Result<Box<dyn ObjectWriter>> {
        Ok(Box::new(Writer {
            bucket: self.0.clone(),
            path: self.0.path(name)?,
            part: Vec::new(),
            upload: None,
        }))
    }

    fn open(&self, name: &str) -> Result<Box<dyn ObjectReader>> {
        let (bucket, path) = (self.0.clone(), self.0.path(name)?);
        let size = bucket.call(bucket.store.head(&path))?.size;
        Ok(Box::new(Reader {
            bucket,
            path,
            unread: 0..size,
            chunks: Vec::new(),
        }))
    }

    fn delete(&self, name: &str) -> Result<()> {
        match self.0.call(self.0.store.delete(&self.0.path(name)?)) {
            Err(Error::NotFound(_)) => Ok(()),
            deleted => deleted,
        }
    }
}

struct Writer {
    bucket: Arc<Bucket>,
    path: Path,
    part: Vec<u8>,
    /// `None` while the object fits one request.
    upload: Option<Box<dyn MultipartUpload>>,
}

impl Writer {
    fn send_part(&mut self) -> Result<()> {
        let bucket = &self.bucket;
        let upload = match &mut self.upload {
            Some(upload) => upload,
            none => {
                let options = bucket.attributes.clone().into();
                none.insert(bucket.call(bucket.store.put_multipart_opts(&self.path, options))?)
            }
        };
        let part = std::mem::take(&mut self.part);
        bucket.call(async { upload.put_part(part.into()).await })
    }
}

impl ObjectWriter for Writer {
    fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            // Some servers want parts of exactly one size.
            if self.part.len() == PART_BYTES {
                self.send_part()?;
            }
            let (taken, rest) = bytes.split_at(bytes.len().min(PART_BYTES - self.part.len()));
            self.part.extend_from_slice(taken);
            bytes = rest;
        }
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<()> {
        let bucket = self.bucket.clone();
        if self.upload.is_none() {
            let (bytes, options) = (std::mem::take(&mut self.part), bucket.attributes.clone());
            let put = bucket
                .store
                .put_opts(&self.path, bytes.into(), options.into());
            return bucket.call(put).map(drop);
        }
        self.send_part()?;
        if let Some(upload) = &mut self.upload {
            bucket.call(upload.complete())?;
        }
        self.upload = None;
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if let Some(upload) = &mut self.upload {
            // After a failure the parts stay until a lifecycle rule of the bucket removes them.
            let _ = self.bucket.call(upload.abort());
        }
    }
}

struct Reader {
    bucket: Arc<Bucket>,
    path: Path,
    unread: std::ops::Range<u64>,
    /// The rest of the last response, the next chunk last.
    chunks: Vec<Vec<u8>>,
}

impl ObjectReader for Reader {
    fn next_chunk(&mut self) -> Result<Option<Vec<u8>>> {
        if self.chunks.is_empty() && !self.unread.is_empty() {
            let end = self.unread.end.min(self.unread.start + PART_BYTES as u64);
            let get = self
                .bucket
                .store
                .get_range(&self.path, self.unread.start..end);
            let part = self.bucket.call(get)?;
            self.chunks = part.chunks(CHUNK_BYTES).rev().map(<[u8]>::to_vec).collect();
            self.unread.start = end;
        }
        Ok(self.chunks.pop())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use super::*;

    const SECRET: &str = "secret-of-this-test";

    /// Writes an empty object to a server that responds with each status in turn, and quotes the
    /// secret. For a status of 0 it closes the connection.
    fn write_with_responses(statuses: &[u16]) -> Result<()> {
        let (listener, mut config) = (
            TcpListener::bind("127.0.0.1:0").unwrap(),
            brpb::S3::default(),
        );
        config.set_endpoint(format!("http://{}", listener.local_addr().unwrap()));
        (config.bucket, config.force_path_style) = ("bucket".into(), true);
        (config.access_key, config.secret_access_key) = ("user".into(), SECRET.into());
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for (status, stream) in statuses.iter().zip(listener.incoming()) {
                    let (mut stream, length) = (stream.unwrap(), SECRET.len());
                    let mut lines = BufReader::new(&stream).lines();
                    while !lines.next().unwrap().unwrap().is_empty() {}
                    let headers =
                        format!("ETag: x\r\nConnection: close\r\nContent-Length: {length}");
                    if *status != 0 {
                        let response = format!("HTTP/1.1 {status} X\r\n{headers}\r\n\r\n{SECRET}");
                        stream.write_all(response.as_bytes()).unwrap();
                    }
                }
            });
            S3::open(&config)?.write_all("name", b"")
        })
    }

    #[test]
    fn throttled_and_failed_requests_are_retried() {
        assert_eq!(write_with_responses(&[503, 429, 500, 0, 200]), Ok(()));
    }

    #[test]
    fn rejected_request_fails_without_the_secret() {
        let error = write_with_responses(&[403]).unwrap_err().to_string();
        assert!(
            error.starts_with("PermissionDenied") && error.ends_with('?'),
            "{error}"
        );
        assert!(!error.contains(SECRET), "{error}");
    }
}
