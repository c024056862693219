//! Has a store stage the files of a backup, cut to a range and with a new prefix and timestamp.

use api_version::{ApiV2, ApiVersion, KeyMode, KvFormat as _};
use cluster_control::transfer::{Frame, PUSH};
use external_storage::ExternalStorage;
use futures::SinkExt as _;
use grpcio::{CallOption, Channel, WriteFlags};
use kvproto::brpb::File;
use kvproto::import_sstpb::{DownloadRequest, DownloadResponse, ImportSstClient, Range, SSTMeta};
use txn_types::{KeyRange, TS_LEN, TimeStamp};

use super::zones::Rewrite;
use crate::archive::Archive;
use crate::error::{Attempt, Failure};
use crate::ingest::{Loader, STAGING_TIME_MAX};
use crate::keys::Keys;
use crate::session::Session;
use crate::{Error, KeyKind, Result};

pub(super) struct Download<'a> {
    pub(super) session: &'a Session<'a>,
    pub(super) keys: Keys,
    pub(super) archive: &'a Archive,
    pub(super) files: &'a [File],
    pub(super) rewrite: &'a Rewrite,
    /// The timestamp that the versions get.
    pub(super) ts: TimeStamp,
}

impl Download<'_> {
    /// Loads the keys that go to `range` of the target, with the new timestamp.
    pub(super) fn load(&self, loader: &Loader<'_>, range: &KeyRange) -> Result<()> {
        loader.load(self.keys, range, &|channel, identity, part| {
            self.stage(channel, identity, part)
        })
    }

    /// Returns the files that have any keys for `range`.
    fn stage(
        &self,
        channel: &Channel,
        identity: &SSTMeta,
        range: &KeyRange,
    ) -> Attempt<Vec<SSTMeta>> {
        let mut staged = Vec::new();

        for file in self.files {
            let request = self.request(file, identity, range);
            let sst = self.stage_file(channel, request);
            staged.extend(sst.map_err(|failure| failure.at(file.get_name()))?);
        }
        Ok(staged)
    }

    fn request(&self, file: &File, identity: &SSTMeta, range: &KeyRange) -> DownloadRequest {
        let mut request = DownloadRequest::default();
        request.set_name(file.get_name().to_owned());
        request.set_cipher_info(self.archive.cipher.clone());

        // The encoding leaves the first 8 bytes of a key as they are, so this works on stored keys.
        let rule = request.mut_rewrite_rule();
        rule.set_old_key_prefix(self.rewrite.old_prefix.clone());
        rule.set_new_key_prefix(self.rewrite.new_prefix.clone());
        if self.keys.have_versions() {
            rule.set_new_timestamp(self.ts.into_inner());
        }

        // The store maps the bounds back to the old prefix. It knows the end of a keyspace, which
        // lacks the prefix, only if that is not encoded.
        let mut bounds = self.keys.encode(range);
        if self.rewrite.changes_keys() && !range.end.starts_with(&self.rewrite.new_prefix) {
            bounds.end.clone_from(&range.end);
        }

        // BR takes the column family from the name, too.
        let cf = match file.get_name().contains("default") {
            true => "default",
            false => "write",
        };

        let mut sst = identity.clone();
        sst.set_cf_name(cf.to_owned());
        sst.set_length(file.get_size());
        sst.set_cipher_iv(file.get_cipher_iv().to_vec());
        sst.mut_range().set_start(bounds.start);
        sst.mut_range().set_end(bounds.end);
        sst.set_end_key_exclusive(true);
        request.set_sst(sst);
        request
    }

    /// Returns `None` if the file has no keys in the range of the request.
    fn stage_file(&self, channel: &Channel, request: DownloadRequest) -> Attempt<Option<SSTMeta>> {
        let mut sst = request.get_sst().clone();

        let mut response = self.call(channel, request)?;
        if response.get_is_empty() {
            return Ok(None);
        }

        sst.set_range(self.without_timestamps(response.take_range())?);
        sst.set_end_key_exclusive(false);
        Ok(Some(sst))
    }

    fn call(&self, channel: &Channel, mut request: DownloadRequest) -> Attempt<DownloadResponse> {
        let response = match self.archive.local() {
            Some(storage) => self.push(channel, storage, request)?,
            None => {
                request.set_storage_backend(self.archive.backend.clone());
                let client = ImportSstClient::new(channel.clone());
                self.session
                    .wait_for(STAGING_TIME_MAX, client.download_async(&request)?)?
            }
        };

        let Some(error) = response.error.as_ref() else {
            return Ok(response);
        };
        Err(match error.store_error.as_ref() {
            Some(region_error) => Failure::of_region_error(region_error),
            None => Failure::of_message(error.get_message()),
        })
    }

    /// Converts the first and the last key of a staged file to the range that an ingest names.
    fn without_timestamps(&self, mut range: Range) -> Attempt<Range> {
        let is_txn_v2 = self.keys.kind == KeyKind::Txn && self.keys.api_version == ApiVersion::V2;

        for key in [&mut range.start, &mut range.end] {
            // BR labels every transactional backup as one of API V1, so the label has not shown it.
            if is_txn_v2 && !matches!(ApiV2::key_mode(key), KeyMode::Txn | KeyMode::TiDb) {
                let reason = "the backup has keys of API V1, but the cluster has API V2";
                return Err(Error::Invalid(reason.to_owned()).into());
            }

            if self.keys.have_versions() {
                key.truncate(key.len().saturating_sub(TS_LEN));
            }
        }
        Ok(range)
    }

    /// Sends a file of this machine.
    fn push(
        &self,
        channel: &Channel,
        storage: &dyn ExternalStorage,
        request: DownloadRequest,
    ) -> Attempt<DownloadResponse> {
        let session = self.session;
        let mut object = storage.open(request.get_name())?;

        let client = grpcio::Client::new(channel.clone());
        let (mut sink, response) = client.client_streaming(&PUSH, CallOption::default())?;

        let mut next = Some(Frame::Message(request));
        while let Some(frame) = next {
            if !session.send(sink.send((frame, WriteFlags::default())))? {
                break;
            }
            next = object.next_chunk()?.map(Frame::Chunk);
        }

        session.send(sink.close())?;
        session.wait_for(STAGING_TIME_MAX, response)
    }
}
