//! Where the files and the responses of a request go.

use std::path::Path;
use std::sync::Arc;

use cluster_control::transfer::Frame;
use data_files::DataFiles;
use external_storage::{Cipher, ExternalStorage, RateLimiter, Sha256, read_chunk};
use futures::SinkExt as _;
use grpcio::{RpcStatus, ServerStreamingSink, WriteFlags};
use kvproto::brpb::{BackupRequest, BackupResponse, File};

use crate::error::Result;

pub(crate) enum Responses {
    /// Of `Backup.backup`.
    Plain(ServerStreamingSink<BackupResponse>),
    /// Of `Pull`, which carries the files too.
    Framed(ServerStreamingSink<Frame<BackupResponse>>),
}

impl Responses {
    pub(crate) async fn send(&mut self, frame: Frame<BackupResponse>) -> Result<()> {
        match (self, frame) {
            (Responses::Framed(sink), frame) => sink.send((frame, WriteFlags::default())).await?,
            (Responses::Plain(sink), Frame::Message(response)) => {
                sink.send((response, WriteFlags::default())).await?
            }
            (Responses::Plain(_), _) => unreachable!("the files of a plain call go to its storage"),
        }
        Ok(())
    }

    pub(crate) async fn fail(self, status: RpcStatus) {
        // The client may have disconnected.
        let _ = match self {
            Responses::Plain(sink) => sink.fail(status).await,
            Responses::Framed(sink) => sink.fail(status).await,
        };
    }

    pub(crate) async fn close(self) -> Result<()> {
        match self {
            Responses::Plain(mut sink) => Ok(sink.close().await?),
            Responses::Framed(mut sink) => Ok(sink.close().await?),
        }
    }
}

pub(crate) struct Output<'a> {
    pub(crate) responses: &'a mut Responses,
    /// `None` if the files go into the response stream, or if there are none.
    pub(crate) storage: Option<Arc<dyn ExternalStorage>>,
    pub(crate) limiter: RateLimiter,
    /// Opens the temporary SSTs.
    pub(crate) data_files: DataFiles,
}

impl Output<'_> {
    /// Encrypts and stores the SST at `path`, and fills in the size and the hash of `file`.
    pub(crate) async fn store(
        &mut self,
        request: &BackupRequest,
        path: &Path,
        file: &mut File,
    ) -> Result<()> {
        let mut cipher = Cipher::new(request.get_cipher_info(), file.get_cipher_iv())?;
        let mut source = self.data_files.open(path)?;
        let mut hash = Sha256::new();
        let mut object = self
            .storage
            .as_ref()
            .map(|it| it.create(file.get_name()))
            .transpose()?;
        if object.is_none() {
            self.responses.send(Frame::File(file.name.clone())).await?;
        }
        while let Some(chunk) = read_chunk(&mut source)? {
            self.limiter
                .consume(chunk.len(), request.get_rate_limit())
                .await;
            let chunk = cipher.apply(chunk)?;
            hash.update(&chunk);
            file.size += chunk.len() as u64;
            match &mut object {
                Some(object) => object.write(&chunk)?,
                None => self.responses.send(Frame::Chunk(chunk)).await?,
            }
        }
        file.set_sha256(hash.finish().to_vec());
        Ok(object.map_or(Ok(()), |object| object.finish())?)
    }
}
