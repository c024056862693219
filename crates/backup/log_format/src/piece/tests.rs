//! Pieces are written and read back, whole and damaged.

use std::sync::Arc;

use tempfile::TempDir;
use txn_types::{Write, WriteType};

use external_storage::{Environment, Opener, Retry};
use runtime::Stepper;

use super::*;

const OBJECT: &str = "v1/1.log";

fn row_key(table_id: i64, ts: u64) -> Vec<u8> {
    let mut key = vec![TABLE_PREFIX];
    codec::number::encode_i64(&mut key, table_id);
    key.extend(b"_r1");

    Key::from_raw(&key).append_ts(ts.into()).into_encoded()
}

fn aes(key_byte: u8) -> CipherInfo {
    let mut cipher = CipherInfo::default();
    cipher.set_cipher_type(EncryptionMethod::AES128_CTR);
    cipher.set_cipher_key(vec![key_byte; 16]);
    cipher
}

/// A stored piece of two commits.
struct Stored {
    _directory: TempDir,
    storage: Arc<dyn ExternalStorage>,
    bytes: Vec<u8>,
    info: DataFileInfo,
}

impl Stored {
    fn new(compression: CompressionType, cipher: &CipherInfo) -> Stored {
        let record = |start_ts: u64| Write::new(WriteType::Put, start_ts.into(), None).to_bytes();
        let mut builder = PieceBuilder::new(PieceKind::of(Cf::Write, &row_key(300, 0), Some(b"")));
        builder.add(&row_key(300, 30), &record(5));
        builder.add(&row_key(300, 20), &record(15));

        let (bytes, mut info) = builder.seal(compression, cipher, [7; IV_BYTES]).unwrap();
        info.set_range_length(bytes.len() as u64);

        let directory = TempDir::new().unwrap();
        let backend = external_storage::parse_url(directory.path().to_str().unwrap()).unwrap();
        let retry = Retry::new(&Stepper::new(0).runtime(), Default::default());
        let storage = Opener::new(Environment::of_process(), retry)
            .open(&backend)
            .unwrap();
        storage.write_all(OBJECT, &bytes).unwrap();

        Stored {
            _directory: directory,
            storage,
            bytes,
            info,
        }
    }

    fn keys(&self, cipher: &CipherInfo) -> Result<Vec<Vec<u8>>> {
        let piece = read_piece(
            &*self.storage,
            &PieceLocation::of_info(OBJECT, &self.info),
            cipher,
        )?;
        Ok(piece.entries().map(|(key, _)| key.to_vec()).collect())
    }

    fn assert_damaged(&self, cipher: &CipherInfo) {
        let keys = self.keys(cipher);
        assert!(matches!(keys, Err(Error::Damaged(_))), "{keys:?}");
    }
}

#[test]
fn description_has_what_br_selects_by() {
    let stored = Stored::new(CompressionType::ZSTD, &CipherInfo::default());
    let info = &stored.info;

    assert_eq!(
        (info.table_id, info.is_meta, info.get_cf()),
        (300, false, "write")
    );
    assert_eq!(
        (info.min_begin_ts_in_default_cf, info.min_ts, info.max_ts),
        (5, 20, 30)
    );
    assert_eq!(
        (&info.start_key, &info.end_key),
        (&row_key(300, 30), &row_key(300, 20))
    );
    assert_eq!(info.number_of_entries, 2);
}

#[test]
fn entries_have_this_layout() {
    let stored = Stored::new(CompressionType::UNKNOWN, &CipherInfo::default());
    let first_key = row_key(300, 30);

    let expected = [&[26, 0, 0, 0], &first_key[..], &[2, 0, 0, 0], b"P\x05"].concat();
    assert!(stored.bytes.starts_with(&expected), "{:?}", stored.bytes);
}

#[test]
fn encrypted_piece_needs_its_key() {
    let stored = Stored::new(CompressionType::ZSTD, &aes(1));

    assert_eq!(
        stored.keys(&aes(1)),
        Ok(vec![row_key(300, 30), row_key(300, 20)])
    );
    stored.assert_damaged(&aes(2));
    stored.assert_damaged(&CipherInfo::default());
}

#[test]
fn every_cut_and_every_flipped_byte_is_an_error() {
    let plain = CipherInfo::default();
    let stored = Stored::new(CompressionType::UNKNOWN, &plain);

    for index in 0..stored.bytes.len() {
        stored
            .storage
            .write_all(OBJECT, &stored.bytes[..index])
            .unwrap();
        stored.assert_damaged(&plain);

        let mut flipped = stored.bytes.clone();
        flipped[index] ^= 1;
        stored.storage.write_all(OBJECT, &flipped).unwrap();
        stored.assert_damaged(&plain);
    }
}

#[test]
fn wrong_length_is_an_error() {
    let plain = CipherInfo::default();
    let mut stored = Stored::new(CompressionType::ZSTD, &plain);

    for length in [0, stored.info.length - 1, stored.info.length + 1, u64::MAX] {
        stored.info.set_length(length);
        stored.assert_damaged(&plain);
    }
}
