//! Encrypts the temporary files of a sort.
//!
//! They have the pairs of an encrypted log or cluster, and a killed process leaves them behind. So
//! each file has a random key that exists only in memory.

use std::fs::File;
use std::io::{self, Read, Write};

use external_storage::{Cipher, IV_BYTES};
use kvproto::brpb::CipherInfo;
use kvproto::encryptionpb::EncryptionMethod;
use runtime::Rng;

const KEY_BYTES: usize = 32;

/// The key of one temporary file, which must be written only once.
pub(super) struct FileKey(CipherInfo);

impl FileKey {
    pub(super) fn generate(rng: &Rng) -> FileKey {
        let mut key = vec![0; KEY_BYTES];
        rng.fill(&mut key);

        let mut info = CipherInfo::default();
        info.set_cipher_type(EncryptionMethod::AES256_CTR);
        info.set_cipher_key(key);
        FileKey(info)
    }

    /// Wraps a file that is about to be read or written from its first byte.
    pub(super) fn wrap(&self, file: File) -> io::Result<EncryptedFile> {
        // No other file has this key, so the IV may be constant.
        let cipher = Cipher::new(&self.0, &[0; IV_BYTES]).map_err(io::Error::other)?;

        Ok(EncryptedFile { file, cipher })
    }
}

/// A file that is either read or written, in order.
pub(super) struct EncryptedFile {
    file: File,
    cipher: Cipher,
}

impl EncryptedFile {
    fn transform(&mut self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        self.cipher.apply(bytes.to_vec()).map_err(io::Error::other)
    }
}

impl Read for EncryptedFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.file.read(buffer)?;

        let plaintext = self.transform(&buffer[..length])?;
        buffer[..length].copy_from_slice(&plaintext);
        Ok(length)
    }
}

impl Write for EncryptedFile {
    fn write(&mut self, plaintext: &[u8]) -> io::Result<usize> {
        let ciphertext = self.transform(plaintext)?;

        // The keystream has advanced past all bytes, so a short write could not be continued.
        self.file.write_all(&ciphertext)?;
        Ok(plaintext.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
