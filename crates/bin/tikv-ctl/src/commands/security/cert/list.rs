//! Describes the certificates of a directory, with the reason why each invalid one would fail.

use std::fmt;
use std::path::PathBuf;

use jiff::Timestamp;
use openssl::x509::X509;
use security::PeerNames;
use serde::Serialize;

use super::directory::{CA_NAME, Directory};
use super::x509;

/// One certificate.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Entry {
    pub(super) file: PathBuf,
    pub(super) name: String,
    pub(super) hosts: Vec<String>,
    /// An RFC 3339 time. It is `None` if the file cannot be read.
    pub(super) expires: Option<String>,
    pub(super) problem: Option<String>,
}

impl Entry {
    pub(super) fn new(file: PathBuf, certificate: &X509) -> anyhow::Result<Entry> {
        // These are the names that a server compares with its allow lists.
        let names = PeerNames::of_certificate(&certificate.to_der()?);

        Ok(Entry {
            file,
            name: names.common_name.unwrap_or_default(),
            hosts: names.alternative_names,
            expires: Some(x509::expiry(certificate)?.to_string()),
            problem: None,
        })
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.file.display())?;

        if let Some(expires) = &self.expires {
            write!(f, "  {:?}", self.name)?;
            if !self.hosts.is_empty() {
                write!(f, " at {}", self.hosts.join(", "))?;
            }
            write!(f, ", expires {expires}")?;
        }

        match &self.problem {
            Some(problem) => write!(f, "  INVALID: {problem}"),
            None => Ok(()),
        }
    }
}

/// Returns the CAs, and then all other certificates.
pub(super) fn entries(directory: &Directory, now: Timestamp) -> anyhow::Result<Vec<Entry>> {
    let authorities = directory.authorities()?;
    let mut entries = Vec::new();

    for authority in &authorities {
        let rejection = x509::rejection(authority, &[], &authorities, now)?;
        entries.push(Entry {
            problem: rejection.map(str::to_owned),
            ..Entry::new(directory.certificate_path(CA_NAME), authority)?
        });
    }

    for name in directory.names()? {
        let entry = check(directory, &name, &authorities, now).unwrap_or_else(|error| Entry {
            file: directory.certificate_path(&name),
            problem: Some(format!("{error:#}")),
            ..Entry::default()
        });
        entries.push(entry);
    }
    Ok(entries)
}

fn check(
    directory: &Directory,
    name: &str,
    authorities: &[X509],
    now: Timestamp,
) -> anyhow::Result<Entry> {
    let mut intermediates = directory.certificates(name)?;
    let certificate = intermediates.remove(0);
    let mut entry = Entry::new(directory.certificate_path(name), &certificate)?;

    // A missing key is no problem: it may have been handed to its owner.
    let key = directory.key(name)?;
    if key.is_some_and(|key| !x509::has_key(&certificate, &key)) {
        let key_path = directory.key_path(name);
        entry.problem = Some(format!("{} is not its key", key_path.display()));
        return Ok(entry);
    }

    let rejection = x509::rejection(&certificate, &intermediates, authorities, now)?;
    entry.problem = rejection.map(str::to_owned);
    Ok(entry)
}
