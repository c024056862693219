//! A storage in an object store, through `object_store`. The modules `s3`, `gcs` and `azure` build
//! the client of each provider.
//!
//! Objects move in parts of bounded size, and each request is retried on its own. The retries of
//! `object_store` are turned off: they skip S3's `400 RequestTimeout`, do not renew a signature,
//! and can neither be stopped nor reported.

pub(crate) mod azure;
mod credentials;
mod failure;
pub(crate) mod gcs;
mod options;
pub(crate) mod s3;
mod transport;

use std::ops::Range;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{MultipartId, ObjectStore, ObjectStoreExt as _, PutMode, PutPayload};

use self::failure::find_cause;
use self::transport::Rejection;
use crate::retry::{Retry, unavailable};
use crate::storage::check_name;
use crate::{CHUNK_BYTES, Error, ExternalStorage, ObjectReader, ObjectWriter, Result};

/// The bytes of one request. S3 wants at least 5 MiB in each part of an upload but the last.
const PART_BYTES: usize = 8 << 20;
/// The limit of all providers on the name of an object, including the prefix.
const PATH_BYTES_MAX: usize = 1024;

/// Drives the connections of all clients, on the threads that wait for a response. It is never
/// dropped, because that panics on a thread of another tokio runtime.
static IO: LazyLock<std::io::Result<tokio::runtime::Runtime>> = LazyLock::new(|| {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build()
});

/// Sends a request until it succeeds or `retry` gives up. Errors start with `action`, and contain
/// none of `secrets`.
fn call<T, F>(retry: &Retry, action: &str, secrets: &[String], request: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = object_store::Result<T>>,
{
    let io = IO.as_ref();
    let io = io.map_err(|error| Error::of_file("failed to start the HTTP client", error))?;

    io.block_on(retry.run(|| async {
        let response = request().await;
        response.map_err(|error| failure::classify(&error, action, secrets))
    }))
}

/// The client of a provider.
trait Client: ObjectStore + MultipartStore + PaginatedListStore {}

impl<T: ObjectStore + MultipartStore + PaginatedListStore> Client for T {}

/// The client for one bucket, with its connections and its cached credentials.
pub(crate) struct Bucket {
    client: Box<dyn Client>,
    /// The credentials among the options, which the responses of a server may quote.
    secrets: Vec<String>,
    /// Deletes objects in place of `client`.
    azure_deleter: Option<azure::Deleter>,
}

impl Bucket {
    fn new(client: impl Client, secrets: &[&str]) -> Bucket {
        Bucket {
            client: Box::new(client),
            secrets: secrets.iter().map(ToString::to_string).collect(),
            azure_deleter: None,
        }
    }
}

/// The objects below a prefix in a bucket.
#[derive(Clone)]
pub(crate) struct Cloud {
    pub(crate) bucket: Arc<Bucket>,
    pub(crate) prefix: String,
    /// The URL of the prefix, for messages.
    pub(crate) location: String,
    pub(crate) retry: Retry,
}

impl Cloud {
    fn object(&self, name: &str) -> Result<Object> {
        check_name(name)?;

        let path = format!("{}/{name}", self.prefix.trim_matches('/'));
        if path.len() > PATH_BYTES_MAX {
            let text = format!("the name of an object has more than {PATH_BYTES_MAX} bytes");
            return Err(Error::Invalid(text));
        }

        Ok(Object {
            bucket: self.bucket.clone(),
            path: Path::parse(path).map_err(|error| Error::Invalid(error.to_string()))?,
            url: format!("{}/{name}", self.location),
            retry: self.retry.clone(),
        })
    }
}

impl ExternalStorage for Cloud {
    fn create(&self, name: &str) -> Result<Box<dyn ObjectWriter>> {
        Ok(Box::new(Writer {
            object: self.object(name)?,
            buffer: Vec::new(),
            upload_id: None,
            parts: Vec::new(),
        }))
    }

    fn write_if_absent(&self, name: &str, bytes: &[u8]) -> Result<()> {
        let object = self.object(name)?;
        let payload = PutPayload::from(bytes.to_vec());

        object.call("write", |client, path| {
            put_if_absent(client, path, payload.clone())
        })
    }

    fn open(&self, name: &str) -> Result<Box<dyn ObjectReader>> {
        let object = self.object(name)?;
        let size = object.call("read", |client, path| client.head(path))?.size;

        Ok(Box::new(Reader {
            object,
            unread: 0..size,
            chunks: Vec::new(),
        }))
    }

    fn delete(&self, name: &str) -> Result<()> {
        let object = self.object(name)?;

        let deleted = match &self.bucket.azure_deleter {
            Some(deleter) => object.call("delete", |_, path| deleter.delete(path)),
            None => object.call("delete", |client, path| client.delete(path)),
        };
        match deleted {
            Err(Error::NotFound(_)) => Ok(()),
            deleted => deleted,
        }
    }

    fn list(&self, directory: &str) -> Result<Vec<String>> {
        let directory = self.object(directory)?;
        let prefix = format!("{}/", directory.path);

        let mut names = Vec::new();
        let mut page_token: Option<String> = None;
        loop {
            let options = PaginatedListOptions {
                delimiter: Some("/".into()),
                page_token: page_token.clone(),
                ..PaginatedListOptions::default()
            };
            let page = directory.call("list", |client, _| {
                client.list_paginated(Some(&prefix), options.clone())
            })?;

            for object in &page.result.objects {
                names.extend(object.location.filename().map(str::to_owned));
            }

            let next_token = page.page_token.filter(|token| !token.is_empty());
            if next_token.is_none() {
                return Ok(names);
            }
            if next_token == page_token {
                let url = &directory.url;
                let text =
                    format!("failed to list {url}: the server repeats a page of the listing");
                return Err(Error::Io(text));
            }
            page_token = next_token;
        }
    }

    fn read_range(&self, name: &str, range: Range<u64>) -> Result<Vec<u8>> {
        let object = self.object(name)?;

        // A server rejects a range that starts beyond the object, and its error looks transient.
        let size = object.call("read", |client, path| client.head(path))?.size;
        let end = range.end.min(size);

        let mut bytes = Vec::new();
        for start in (range.start..end).step_by(PART_BYTES) {
            let part = start..end.min(start + PART_BYTES as u64);
            bytes.extend(object.call("read", |client, path| client.get_range(path, part.clone()))?);
        }
        Ok(bytes)
    }

    /// Takes the size and the bytes from one response. A log backup keeps replacing its small
    /// objects, so the size from an earlier request could cut a newer version short.
    fn read_all(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let object = self.object(name)?;

        match object.call("read", download_if_small) {
            Ok(Some(bytes)) => Ok(Some(bytes)),
            Ok(None) => self.read_range(name, 0..u64::MAX).map(Some),
            Err(Error::NotFound(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Sends a conditional put, and a plain one if the server does not know the condition.
async fn put_if_absent(
    client: &dyn Client,
    path: &Path,
    payload: PutPayload,
) -> object_store::Result<()> {
    let conditional = client.put_opts(path, payload.clone(), PutMode::Create.into());
    let Err(error) = conditional.await else {
        return Ok(());
    };

    let rejection = find_cause::<Rejection>(&error);
    if rejection.is_some_and(Rejection::says_object_exists) {
        return Ok(());
    }

    // `AWS_CONDITIONAL_PUT=disabled` makes the client itself reject the condition.
    let is_disabled = matches!(error, object_store::Error::NotImplemented { .. });
    if is_disabled || rejection.is_some_and(Rejection::says_not_implemented) {
        return client.put(path, payload).await.map(drop);
    }
    Err(error)
}

/// Returns `None` if the object is too large for the time limit of one request.
async fn download_if_small(
    client: &dyn Client,
    path: &Path,
) -> object_store::Result<Option<Vec<u8>>> {
    let response = client.get(path).await?;
    if response.meta.size > PART_BYTES as u64 {
        return Ok(None);
    }

    Ok(Some(response.bytes().await?.into()))
}

/// The target of requests.
struct Object {
    bucket: Arc<Bucket>,
    path: Path,
    url: String,
    retry: Retry,
}

impl Object {
    fn call<'a, T, F>(
        &'a self,
        verb: &str,
        request: impl Fn(&'a dyn Client, &'a Path) -> F,
    ) -> Result<T>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let action = format!("failed to {verb} {}", self.url);
        let client = &*self.bucket.client;

        call(&self.retry, &action, &self.bucket.secrets, || {
            request(client, &self.path)
        })
    }
}

struct Writer {
    object: Object,
    /// The bytes of the next part.
    buffer: Vec<u8>,
    /// `None` while the object fits one request, and after the upload is complete.
    upload_id: Option<MultipartId>,
    parts: Vec<PartId>,
}

impl Writer {
    /// Sends the buffer as a part, and returns the id of the upload.
    fn send_part(&mut self) -> Result<MultipartId> {
        let object = &self.object;
        let upload_id = match &self.upload_id {
            Some(upload_id) => upload_id.clone(),
            None => object.call("write", |client, path| client.create_multipart(path))?,
        };
        self.upload_id = Some(upload_id.clone());

        let payload = PutPayload::from(std::mem::take(&mut self.buffer));
        let index = self.parts.len();
        let sent = object.call("write", |client, path| {
            client.put_part(path, &upload_id, index, payload.clone())
        });
        self.parts.push(sent.map_err(lost_upload_is_transient)?);

        Ok(upload_id)
    }
}

/// A server may forget an upload when it restarts, and does when the upload is complete but the
/// response was lost. The client of the store then asks for the file again.
fn lost_upload_is_transient(error: Error) -> Error {
    match error {
        Error::NotFound(cause) => unavailable(Duration::ZERO, &cause),
        error => error,
    }
}

impl ObjectWriter for Writer {
    fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            // Some servers want parts of exactly one size.
            if self.buffer.len() == PART_BYTES {
                self.send_part()?;
            }

            let free_bytes = PART_BYTES - self.buffer.len();
            let (taken, rest) = bytes.split_at(bytes.len().min(free_bytes));
            self.buffer.extend_from_slice(taken);
            bytes = rest;
        }
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<()> {
        if self.upload_id.is_none() {
            let payload = PutPayload::from(std::mem::take(&mut self.buffer));
            let object = &self.object;
            object.call("write", |client, path| client.put(path, payload.clone()))?;
            return Ok(());
        }

        let upload_id = self.send_part()?;
        let completed = self.object.call("write", |client, path| {
            client.complete_multipart(path, &upload_id, self.parts.clone())
        });
        completed.map_err(lost_upload_is_transient)?;

        self.upload_id = None;
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let Some(upload_id) = self.upload_id.take() else {
            return;
        };

        // The storage has probably just failed, so one attempt must do. If that fails too, the
        // parts stay until a lifecycle rule of the bucket removes them.
        self.object.retry = self.object.retry.at_most(Duration::ZERO);
        let _ = self.object.call("abort the upload to", |client, path| {
            client.abort_multipart(path, &upload_id)
        });
    }
}

struct Reader {
    object: Object,
    unread: Range<u64>,
    /// The rest of the last response, the next chunk last.
    chunks: Vec<Vec<u8>>,
}

impl ObjectReader for Reader {
    fn next_chunk(&mut self) -> Result<Option<Vec<u8>>> {
        if self.chunks.is_empty() && !self.unread.is_empty() {
            let start = self.unread.start;
            let end = self.unread.end.min(start + PART_BYTES as u64);

            let object = &self.object;
            let part = object.call("read", |client, path| client.get_range(path, start..end))?;

            self.chunks = part.chunks(CHUNK_BYTES).rev().map(<[u8]>::to_vec).collect();
            self.unread.start = end;
        }
        Ok(self.chunks.pop())
    }
}
