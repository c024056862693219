//! The encryption of backup files: AES in CTR mode over the whole file, without a header.

use kvproto_messages::brpb::CipherInfo;
use kvproto_messages::encryptionpb::EncryptionMethod;
use openssl::symm::{self, Crypter, Mode};

use crate::{Error, Result};

/// The length of an initialization vector.
pub const IV_BYTES: usize = 16;

/// Encrypts or decrypts one file, which is the same operation.
pub struct Cipher(Option<Crypter>);

impl Cipher {
    /// Starts at the first byte of a file. Without a method in `info`, bytes stay as they are.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if the method is not supported, or the key or `iv` has a wrong length.
    pub fn new(info: &CipherInfo, iv: &[u8]) -> Result<Cipher> {
        let (method, key) = (info.get_cipher_type(), info.get_cipher_key());
        let cipher = match method {
            EncryptionMethod::UNKNOWN | EncryptionMethod::PLAINTEXT => return Ok(Cipher(None)),
            EncryptionMethod::AES128_CTR => symm::Cipher::aes_128_ctr(),
            EncryptionMethod::AES192_CTR => symm::Cipher::aes_192_ctr(),
            EncryptionMethod::AES256_CTR => symm::Cipher::aes_256_ctr(),
            EncryptionMethod::SM4_CTR => return Err(Error::Invalid("SM4 is not supported".into())),
        };
        if key.len() != cipher.key_len() || iv.len() != IV_BYTES {
            return Err(Error::Invalid(format!(
                "{method:?} needs a key of {} bytes and an IV of {IV_BYTES}, not of {} and {}",
                cipher.key_len(),
                key.len(),
                iv.len()
            )));
        }
        let crypter = Crypter::new(cipher, Mode::Encrypt, key, Some(iv));
        Ok(Cipher(Some(crypter.map_err(failed)?)))
    }

    /// Transforms the next bytes of the file.
    pub fn apply(&mut self, bytes: Vec<u8>) -> Result<Vec<u8>> {
        let Some(crypter) = &mut self.0 else {
            return Ok(bytes);
        };
        let mut output = vec![0; bytes.len() + IV_BYTES];
        let length = crypter.update(&bytes, &mut output).map_err(failed)?;
        output.truncate(length);
        Ok(output)
    }
}

fn failed(error: openssl::error::ErrorStack) -> Error {
    Error::Invalid(format!("encryption failed: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first two blocks of the example F.5.1 in NIST SP 800-38A.
    #[test]
    fn chunks_of_any_size_give_the_standard_ciphertext() {
        let bytes = |blocks: &[u128]| {
            blocks
                .iter()
                .flat_map(|it| it.to_be_bytes())
                .collect::<Vec<_>>()
        };
        let mut info = CipherInfo::default();
        info.set_cipher_type(EncryptionMethod::AES128_CTR);
        info.set_cipher_key(bytes(&[0x2b7e1516_28aed2a6_abf71588_09cf4f3c]));
        let iv = bytes(&[0xf0f1f2f3_f4f5f6f7_f8f9fafb_fcfdfeff]);
        let plain = bytes(&[
            0x6bc1bee2_2e409f96_e93d7e11_7393172a,
            0xae2d8a57_1e03ac9c_9eb76fac_45af8e51,
        ]);
        let expected = bytes(&[
            0x874d6191_b620e326_1bef6864_990db6ce,
            0x9806f66b_7970fdff_8617187b_b9fffdff,
        ]);
        for size in [1, 7, 32] {
            let mut cipher = Cipher::new(&info, &iv).unwrap();
            let chunks = plain
                .chunks(size)
                .flat_map(|it| cipher.apply(it.to_vec()).unwrap());
            assert_eq!(chunks.collect::<Vec<_>>(), expected);
        }
        assert!(Cipher::new(&info, &[]).is_err());
        info.set_cipher_type(EncryptionMethod::AES256_CTR);
        assert!(Cipher::new(&info, &iv).is_err());
    }
}
