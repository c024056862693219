//! Picks the files with which this tool connects from a certificate directory.

use std::path::{Path, PathBuf};

use anyhow::bail;

use super::directory::{CA_NAME, Directory};
use super::list::Entry;

/// The certificate that is used if none is named.
const DEFAULT_NAME: &str = "admin";

/// Returns the paths of the CA, of the certificate `name` and of its private key.
pub(crate) fn client_files(path: &Path, name: Option<&str>) -> anyhow::Result<[PathBuf; 3]> {
    let directory = Directory::new(path.to_owned(), None);

    let name = match name {
        Some(name) => name.to_owned(),
        None => default_name(&directory, path)?,
    };

    Ok([
        directory.certificate_path(CA_NAME),
        directory.certificate_path(&name),
        directory.key_path(&name),
    ])
}

fn default_name(directory: &Directory, path: &Path) -> anyhow::Result<String> {
    let names = directory.names()?;
    if names.iter().any(|name| name == DEFAULT_NAME) {
        return Ok(DEFAULT_NAME.to_owned());
    }

    // The certificate of a node names its hosts. It has a server's rights, and is no default.
    let mut clients = Vec::new();
    for name in names {
        let chain = directory.certificates(&name)?;
        let entry = Entry::new(directory.certificate_path(&name), &chain[0])?;

        if entry.hosts.is_empty() {
            clients.push(name);
        }
    }

    match clients.as_slice() {
        [only] => Ok(only.clone()),
        [] => bail!(
            "{} has no client certificate: create one with `tikv-ctl cert create-client`",
            path.display()
        ),
        several => bail!(
            "{} has the client certificates {}: choose one with --cert-name",
            path.display(),
            several.join(", ")
        ),
    }
}
