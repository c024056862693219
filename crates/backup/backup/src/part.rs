//! One part of a backup: a temporary SST and a checksum for each column family.

use cluster_control::Contents;
use engine_traits::{Cf, Compression, FileWriter, KvEngine};
use kvproto::brpb::File;
use raftstore::{StagedSsts, TempFile};

use crate::error::Result;
use crate::scan::Entries;

/// A throttled part yields its core after this many bytes, about 100 µs of work. A request would
/// otherwise wait for the end of the thread's time slice.
const YIELD_BYTES: u64 = 16 << 10;

#[derive(Default)]
struct CfFile {
    has_entries: bool,
    sst: Option<(Box<dyn FileWriter>, TempFile)>,
    /// The checksum and the totals.
    description: File,
}

pub(crate) struct Part<'a, E> {
    engine: &'a E,
    temp: &'a StagedSsts,
    /// `None` if only the checksums are wanted.
    compression: Option<Compression>,
    bytes_left: u64,
    pub(crate) is_throttled: bool,
    files: [CfFile; Cf::ALL.len()],
    data_key: Vec<u8>,
    contents: Contents,
}

impl<'a, E: KvEngine> Part<'a, E> {
    pub(crate) fn new(
        engine: &'a E,
        temp: &'a StagedSsts,
        compression: Option<Compression>,
        max_bytes: u64,
    ) -> Self {
        Part {
            engine,
            temp,
            compression,
            bytes_left: max_bytes.max(1),
            is_throttled: false,
            files: Default::default(),
            data_key: vec![keys::DATA_PREFIX],
            contents: Contents::default(),
        }
    }

    /// Returns the files that have entries.
    pub(crate) fn finish(self) -> Result<Vec<(File, Option<TempFile>)>> {
        let files = Cf::ALL.into_iter().zip(self.files);
        let finish = |(cf, mut file): (Cf, CfFile)| {
            file.description.set_cf(cf.name().to_owned());
            let sst = file
                .sst
                .map(|(writer, temp)| writer.finish().map(|()| temp));
            Ok((file.description, sst.transpose()?))
        };
        files
            .filter(|(_, file)| file.has_entries)
            .map(finish)
            .collect()
    }
}

impl<E: KvEngine> Entries for Part<'_, E> {
    fn add(&mut self, cf: Cf, key: &[u8], value: &[u8]) -> Result<()> {
        let file = &mut self.files[cf.index()];
        file.has_entries = true;
        let bytes = (key.len() + value.len()) as u64;
        if self.is_throttled && self.bytes_left % YIELD_BYTES < bytes {
            std::thread::yield_now();
        }
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        let (writer, _) = match (&mut file.sst, self.compression) {
            (_, None) => return Ok(()),
            (Some(sst), _) => sst,
            (none, Some(compression)) => {
                let temp = self.temp.temp_file()?;
                none.insert((self.engine.create_file(cf, temp.path(), compression)?, temp))
            }
        };
        self.data_key.truncate(1);
        self.data_key.extend_from_slice(key);
        Ok(writer.put(&self.data_key, value)?)
    }

    fn count(&mut self, cf: Cf, key: &[u8], value: &[u8]) {
        let (file, mut crc) = (
            &mut self.files[cf.index()].description,
            crc64fast::Digest::new(),
        );
        crc.write(key);
        crc.write(value);
        file.crc64xor ^= crc.sum64();
        file.total_kvs += 1;
        file.total_bytes += (key.len() + value.len()) as u64;
    }

    fn contents(&mut self) -> &mut Contents {
        &mut self.contents
    }

    fn is_full(&self) -> bool {
        self.bytes_left == 0
    }
}
