//! The staging RPCs whose data is a backup file: Download, and Push, whose client sends the file.
//!
//! Two calls may stage the same identity at once. Each builds its own file, and both are equal.

use std::io::Write as _;

use cluster_control::transfer::Frame;
use engine_traits::KvEngine;
use external_storage::Cipher;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use grpcio::RequestStream;
use kvproto::import_sstpb::{DownloadRequest, DownloadResponse, Range};
use raftstore::TempFile;

use crate::error::{Error, Result};
use crate::importer::Importer;
use crate::rewrite;
use crate::sst_builder::Target;

/// The first and the last key of the staged file, or `None` if it has none.
pub(crate) type Downloaded = Option<Range>;

impl<E: KvEngine> Importer<E> {
    pub(crate) async fn stage_download(self, request: DownloadRequest) -> Result<Downloaded> {
        let backend = request.get_storage_backend();
        let storage = self
            .storages()
            .open_for_client(&self.0.parts.policy, backend)?;

        let mut object = storage.open(request.get_name())?;
        let chunks = stream::iter(std::iter::from_fn(|| object.next_chunk().transpose()));
        self.stage_backup_file(&request, chunks.err_into()).await
    }

    pub(crate) async fn stage_push(
        &self,
        frames: &mut RequestStream<Frame<DownloadRequest>>,
    ) -> Result<Downloaded> {
        let unexpected = || Error::invalid("the request must come first, and then only chunks");
        let Some(Frame::Message(request)) = frames.try_next().await? else {
            return Err(unexpected());
        };
        let chunks = frames.map(move |frame| match frame? {
            Frame::Chunk(bytes) => Ok(bytes),
            Frame::Message(_) | Frame::File(_) => Err(unexpected()),
        });
        self.stage_backup_file(&request, chunks).await
    }

    async fn stage_backup_file(
        &self,
        request: &DownloadRequest,
        chunks: impl Stream<Item = Result<Vec<u8>>> + Unpin,
    ) -> Result<Downloaded> {
        if !request.get_ssts().is_empty() || !request.get_sorted_rewrite_rules().is_empty() {
            return Err(Error::invalid(
                "a download takes one file and one rewrite rule",
            ));
        }

        let sst = request.get_sst();
        let cipher = Cipher::new(request.get_cipher_info(), sst.get_cipher_iv())?;

        let target = self.admit_download(sst).await?;
        let source = self.receive(&target, request, cipher, chunks).await?;
        rewrite::stage(&target, request, source.path())
    }

    /// Decrypts `chunks` into a temporary file.
    async fn receive(
        &self,
        target: &Target<E>,
        request: &DownloadRequest,
        mut cipher: Cipher,
        mut chunks: impl Stream<Item = Result<Vec<u8>>> + Unpin,
    ) -> Result<TempFile> {
        let source = target.staged.temp_file()?;
        let mut file = target.staged.data_files().create(source.path())?;
        let mut length = 0;

        while let Some(chunk) = chunks.try_next().await? {
            self.check_disk()?;
            self.pace_download(chunk.len()).await;
            length += chunk.len() as u64;
            file.write_all(&cipher.apply(chunk)?)?;
        }

        let sst = request.get_sst();
        if ![0, length].contains(&sst.get_length()) {
            let (name, expected) = (request.get_name(), sst.get_length());
            return Err(Error::Invalid(format!(
                "{name} has {length} bytes, not {expected}"
            )));
        }
        Ok(source)
    }
}

/// Builds the response of both RPCs.
pub(crate) fn response(staged: Result<Downloaded>) -> DownloadResponse {
    let mut response = DownloadResponse::default();
    match staged {
        Ok(Some(range)) => response.set_range(range),
        Ok(None) => response.set_is_empty(true),
        Err(error) => {
            let details = response.mut_error();
            details.set_message(error.to_string());
            if let Error::TooNew(region_id) | Error::TooOld(region_id) = error {
                details.set_store_error(kv::region_error::region_not_found(region_id));
            }
        }
    }
    response
}
