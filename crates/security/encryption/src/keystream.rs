//! AES-CTR at any offset of a file.
//!
//! The counter of a byte is the IV plus the number of its block. So the result does not depend on
//! how the bytes are divided among reads and writes, and a short write leaves no state behind.

use std::io;

use openssl::cipher::{Cipher, CipherRef};
use openssl::cipher_ctx::CipherCtx;
use openssl::error::ErrorStack;
use parking_lot::Mutex;

use crate::config::Method;

const BLOCK_BYTES: usize = 16;
/// OpenSSL takes a length as a C `int`, and its binding panics at a larger one.
const CHUNK_BYTES_MAX: usize = 1 << 30;

/// Returns the cipher of a method, or `None` for plaintext.
pub(crate) fn cipher_of(method: Method) -> Option<&'static CipherRef> {
    match method {
        Method::Plaintext => None,
        Method::Aes128Ctr => Some(Cipher::aes_128_ctr()),
        Method::Aes192Ctr => Some(Cipher::aes_192_ctr()),
        Method::Aes256Ctr => Some(Cipher::aes_256_ctr()),
    }
}

/// The key and the IV of one file. It must not implement `Debug`.
pub(crate) struct Keystream {
    cipher: &'static CipherRef,
    key: Vec<u8>,
    iv: u128,
    /// Contexts with the key that no thread is using. For a new one OpenSSL looks up the cipher,
    /// allocates and expands the key, which every read of a block would pay for.
    idle_contexts: Mutex<Vec<CipherCtx>>,
}

impl Keystream {
    /// `key` has the key length of `cipher`.
    pub(crate) fn new(cipher: &'static CipherRef, key: Vec<u8>, iv: u128) -> Keystream {
        Keystream {
            cipher,
            key,
            iv,
            idle_contexts: Mutex::default(),
        }
    }

    fn take_context(&self) -> Result<CipherCtx, ErrorStack> {
        if let Some(context) = self.idle_contexts.lock().pop() {
            return Ok(context);
        }

        let mut context = CipherCtx::new()?;
        context.encrypt_init(Some(self.cipher), Some(&self.key), None)?;
        Ok(context)
    }

    /// Encrypts or decrypts `data`, which is at `offset` of the file's content.
    pub(crate) fn apply(&self, offset: u64, data: &mut [u8]) -> Result<(), ErrorStack> {
        let block_number = offset / BLOCK_BYTES as u64;
        let offset_in_block = (offset % BLOCK_BYTES as u64) as usize;

        // OpenSSL also counts with all 128 bits, and wraps around.
        let counter = self.iv.wrapping_add(block_number.into()).to_be_bytes();

        // This keeps the key, and discards the rest of the last block.
        let mut context = self.take_context()?;
        context.encrypt_init(None, None, Some(&counter))?;

        let mut skipped = [0; BLOCK_BYTES];
        context.cipher_update_inplace(&mut skipped, offset_in_block)?;

        for chunk in data.chunks_mut(CHUNK_BYTES_MAX) {
            context.cipher_update_inplace(chunk, chunk.len())?;
        }

        self.idle_contexts.lock().push(context);
        Ok(())
    }
}

impl data_files::Keystream for Keystream {
    fn apply(&self, offset: u64, data: &mut [u8]) -> io::Result<()> {
        Ok(Keystream::apply(self, offset, data)?)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The first two blocks of example F.5.1 in NIST SP 800-38A.
    #[test]
    fn output_is_that_of_the_standard() {
        let key = hex::decode("2b7e151628aed2a6abf7158809cf4f3c").unwrap();
        let iv = 0xf0f1f2f3_f4f5f6f7_f8f9fafb_fcfdfeff;
        let keystream = Keystream::new(Cipher::aes_128_ctr(), key, iv);

        let plain = "6bc1bee22e409f96e93d7e117393172aae2d8a571e03ac9c9eb76fac45af8e51";
        let encrypted = "874d6191b620e3261bef6864990db6ce9806f66b7970fdff8617187bb9fffdff";

        // The second round reuses a context that has stopped within a block.
        for _ in 0..2 {
            let mut data = hex::decode(plain).unwrap();
            keystream.apply(0, &mut data).unwrap();
            assert_eq!(hex::encode(data), encrypted);

            keystream.apply(100, &mut [0; 5]).unwrap();
        }
    }

    proptest! {
        #[test]
        fn part_equals_the_whole_where_the_counter_carries(
            carrying_bits in prop::sample::select(vec![32, 64, 128]),
            blocks_before_carry in 0..8_u128,
            offset in 0..256_usize,
        ) {
            let all_ones = u128::MAX >> (u128::BITS - carrying_bits);
            let iv = all_ones - blocks_before_carry;
            let keystream = Keystream::new(Cipher::aes_256_ctr(), vec![7; 32], iv);

            let mut whole = [0; 256];
            keystream.apply(0, &mut whole).unwrap();

            let mut part = vec![0; whole.len() - offset];
            keystream.apply(offset as u64, &mut part).unwrap();

            prop_assert_eq!(&part, &whole[offset..]);
        }
    }
}
