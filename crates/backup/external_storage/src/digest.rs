//! The SHA-256 digest of a file's content.

pub use openssl::sha::Sha256;

/// Returns the SHA-256 digest of `data`.
pub fn sha256(data: &[u8]) -> [u8; 32] {
    // The `openssl` crate omits this call before a digest. OpenSSL would then initialize itself,
    // and free its state at exit, while other threads may still use it.
    openssl::init();

    openssl::sha::sha256(data)
}
