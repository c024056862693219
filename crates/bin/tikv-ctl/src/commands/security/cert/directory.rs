//! The files of a certificate directory: `NAME.pem` and `NAME-key.pem`, with `ca` for the CA.
//!
//! Each file appears whole or not at all, because a running server rereads it at every handshake.
//! A private key is never replaced.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use openssl::pkey::{PKey, Private};
use openssl::x509::X509;
use tempfile::NamedTempFile;

use super::x509::{self, Authority};

pub(super) const CA_NAME: &str = "ca";

const EXTENSION: &str = ".pem";
const KEY_SUFFIX: &str = "-key";
/// The limit of X.509 for a common name.
const NAME_BYTES_MAX: usize = 64;

const DIRECTORY_MODE: u32 = 0o700;
const KEY_MODE: u32 = 0o600;
const CERTIFICATE_MODE: u32 = 0o644;

pub(super) struct Directory {
    path: PathBuf,
    /// The CA's private key, if it is kept outside the directory.
    ca_key: Option<PathBuf>,
}

impl Directory {
    pub(super) fn new(path: PathBuf, ca_key: Option<PathBuf>) -> Directory {
        Directory { path, ca_key }
    }

    pub(super) fn certificate_path(&self, name: &str) -> PathBuf {
        self.path.join(format!("{name}{EXTENSION}"))
    }

    pub(super) fn key_path(&self, name: &str) -> PathBuf {
        match &self.ca_key {
            Some(path) if name == CA_NAME => path.clone(),
            _ => self.path.join(format!("{name}{KEY_SUFFIX}{EXTENSION}")),
        }
    }

    /// Returns the names of the node and client certificates, sorted.
    pub(super) fn names(&self) -> anyhow::Result<Vec<String>> {
        let failed = || format!("failed to list {}", self.path.display());
        let mut names = Vec::new();

        for entry in fs::read_dir(&self.path).with_context(failed)? {
            let file_name = entry.with_context(failed)?.file_name();
            let name = file_name
                .to_str()
                .and_then(|text| text.strip_suffix(EXTENSION))
                .filter(|name| *name != CA_NAME && !name.ends_with(KEY_SUFFIX));

            names.extend(name.map(str::to_owned));
        }

        names.sort();
        Ok(names)
    }

    /// Returns the trusted CAs. There are two while one replaces the other.
    pub(super) fn authorities(&self) -> anyhow::Result<Vec<X509>> {
        let path = self.certificate_path(CA_NAME);
        ensure!(
            path.exists(),
            "{} does not exist: run `tikv-ctl cert create-ca` first, or pass --dir",
            path.display()
        );

        self.certificates(CA_NAME)
    }

    /// Returns the CA whose private key is at hand.
    pub(super) fn signer(&self) -> anyhow::Result<Authority> {
        let authorities = self.authorities()?;
        let key_path = self.key_path(CA_NAME);
        let key = self.key(CA_NAME)?.with_context(|| {
            format!(
                "{} does not exist: name the CA's private key with --ca-key",
                key_path.display()
            )
        })?;

        let certificate = authorities
            .into_iter()
            .find(|authority| x509::has_key(authority, &key))
            .with_context(|| {
                format!(
                    "{} is not the key of a CA in {}",
                    key_path.display(),
                    self.certificate_path(CA_NAME).display()
                )
            })?;
        Ok(Authority { certificate, key })
    }

    /// Returns the certificates in the file of `name`, which are at least one.
    pub(super) fn certificates(&self, name: &str) -> anyhow::Result<Vec<X509>> {
        let path = self.certificate_path(name);
        let pem = fs::read(&path).with_context(|| format!("failed to read {}", path.display()))?;

        let certificates = X509::stack_from_pem(&pem).unwrap_or_default();
        ensure!(
            !certificates.is_empty(),
            "{} is not a certificate in PEM format",
            path.display()
        );
        Ok(certificates)
    }

    /// Returns the private key of `name`, or `None` if there is no such file.
    pub(super) fn key(&self, name: &str) -> anyhow::Result<Option<PKey<Private>>> {
        let path = self.key_path(name);
        let pem = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            result => result.with_context(|| format!("failed to read {}", path.display()))?,
        };

        // Without a passphrase, OpenSSL would prompt for one.
        let key = PKey::private_key_from_pem_passphrase(&pem, b"")
            .ok()
            .with_context(|| {
                format!(
                    "{} is not an unencrypted private key in PEM format",
                    path.display()
                )
            })?;
        Ok(Some(key))
    }

    /// Fails if the file exists.
    pub(super) fn write_key(&self, name: &str, key: &PKey<Private>) -> anyhow::Result<()> {
        let path = self.key_path(name);
        let pem = key.private_key_to_pem_pkcs8()?;

        let write = || {
            stage(&path, &pem, KEY_MODE)?.persist_noclobber(&path)?;
            sync_parent(&path)
        };
        write().with_context(|| format!("failed to write {}", path.display()))
    }

    pub(super) fn write_certificate(&self, name: &str, certificate: &X509) -> anyhow::Result<()> {
        let path = self.certificate_path(name);
        let pem = certificate.to_pem()?;

        let write = || {
            stage(&path, &pem, CERTIFICATE_MODE)?.persist(&path)?;
            sync_parent(&path)
        };
        write().with_context(|| format!("failed to write {}", path.display()))
    }
}

fn parent_of(path: &Path) -> anyhow::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    let parent = path.parent().context("it is not a file name")?;

    Ok(parent.to_owned())
}

/// Makes the name of the file `path` survive a power loss.
fn sync_parent(path: &Path) -> anyhow::Result<()> {
    File::open(parent_of(path)?)?.sync_all()?;
    Ok(())
}

/// Writes `content` to a temporary file beside `path`.
fn stage(path: &Path, content: &[u8], mode: u32) -> anyhow::Result<NamedTempFile> {
    let parent = parent_of(path)?;
    DirBuilder::new()
        .recursive(true)
        .mode(DIRECTORY_MODE)
        .create(&parent)?;

    let mut staged = NamedTempFile::new_in(parent)?;
    staged.write_all(content)?;

    let file = staged.as_file();
    file.set_permissions(Permissions::from_mode(mode))?;
    file.sync_all()?;
    Ok(staged)
}

/// Checks that a node or a client can have `name`, in its certificate and for its files.
pub(super) fn check_name(name: &str) -> anyhow::Result<()> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_@".contains(&byte);
    ensure!(
        (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed),
        "invalid name {name:?}: use 1 to {NAME_BYTES_MAX} letters, digits or any of . - _ @"
    );

    // Some file systems ignore case.
    let name = name.to_ascii_lowercase();
    ensure!(
        name != CA_NAME && !name.ends_with(KEY_SUFFIX),
        "invalid name {name:?}: its file would be taken for the CA or for a private key"
    );
    Ok(())
}
