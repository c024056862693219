//! `tikv-ctl cert`: creates a CA, and the certificates of nodes and clients. It needs no cluster.

mod directory;
mod identity;
mod list;
mod x509;

use std::path::{Path, PathBuf};
use std::time::Duration;

use ::access::FIRST_ADMIN;
use anyhow::{Context as _, bail, ensure};
use jiff::Timestamp;
use online_config::ReadableDuration;
use openssl::x509::X509;
use runtime::Clock;
use serde_json::json;

use self::directory::{CA_NAME, Directory};
pub(crate) use self::identity::client_files;
use self::list::Entry;
use self::x509::{Authority, Host, Purpose, Validity};
use super::encryption;
use crate::flags::Style;
use crate::flags::cert::{CertArgs, CertOp, IssueArgs};
use crate::text::output::Output;
use crate::{print, print_notice};

/// How long a certificate is valid without `--lifetime`.
const LIFETIME_DEFAULT: ReadableDuration = ReadableDuration::hours(365 * 24);

/// How long the certificates of [`create_set`] are valid. Their CA lasts twice as long.
const SET_LIFETIME: Duration = Duration::from_secs(5 * 365 * 24 * 60 * 60);

/// The name of the certificate that all servers of `create-cluster` share.
const NODE_NAME: &str = "node";
const MASTER_KEY_FILE: &str = "master.key";

pub(crate) fn run(args: CertArgs, style: Style) -> anyhow::Result<()> {
    let directory = Directory::new(args.dir.clone(), args.ca_key);
    let now = now()?;

    let (name, certificate) = match &args.op {
        CertOp::List => return print_list(&directory, now, style),
        CertOp::CreateCluster { hosts } => {
            let master_key = args.dir.join(MASTER_KEY_FILE);
            let output = create_cluster(&directory, &master_key, hosts)?;

            print(&output.show(style.json));
            return Ok(());
        }
        CertOp::CreateCa { lifetime } => (CA_NAME, create_ca(&directory, *lifetime, now)?),
        CertOp::CreateNode { hosts, name, issue } => {
            let hosts = hosts.iter().map(|host| Host::parse(host));
            let purpose = Purpose::Node(hosts.collect::<anyhow::Result<_>>()?);

            let certificate = create(&directory, name, &purpose, *issue, now)?;
            (name.as_str(), certificate)
        }
        CertOp::CreateClient { name, issue } => {
            let certificate = create(&directory, name, &Purpose::Client, *issue, now)?;
            (name.as_str(), certificate)
        }
    };

    let entry = Entry::new(directory.certificate_path(name), &certificate)?;
    let key_path = directory.key_path(name);
    let lines = vec![
        entry.to_string(),
        format!("{}  its private key", key_path.display()),
    ];

    let mut json = serde_json::to_value(&entry)?;
    json["key-file"] = serde_json::to_value(&key_path)?;

    print(&Output::lines(lines, json).show(style.json));
    Ok(())
}

/// Creates the certificates and the master key of a new cluster, and says where each belongs.
fn create_cluster(
    directory: &Directory,
    master_key: &Path,
    hosts: &[String],
) -> anyhow::Result<Output> {
    let pair = |name| [directory.certificate_path(name), directory.key_path(name)];
    let [ca, ca_key] = pair(CA_NAME);
    let [node, node_key] = pair(NODE_NAME);
    let [admin, admin_key] = pair(FIRST_ADMIN);

    let for_servers = [ca.as_path(), &node, &node_key, master_key];
    let for_admin = [ca_key.as_path(), &admin, &admin_key];

    for path in for_servers.iter().chain(&for_admin) {
        ensure!(
            !path.exists(),
            "{} exists, and a cluster may depend on it: choose another --dir",
            path.display()
        );
    }

    let hosts = Vec::from_iter(hosts.iter().map(String::as_str));
    fill(directory, &hosts, &[NODE_NAME], &[FIRST_ADMIN])?;
    encryption::create_key(master_key)?;

    let listed = |paths: &[&Path]| {
        let names = Vec::from_iter(paths.iter().map(|path| path.display().to_string()));
        names.join(" ")
    };
    let lines = vec![
        format!("copy to every server: {}", listed(&for_servers)),
        format!("keep to yourself: {}", listed(&for_admin)),
        format!(
            "keep a copy of {}: without it the data is lost",
            master_key.display()
        ),
    ];

    let json = json!({ "for-servers": for_servers, "for-admin": for_admin });
    Ok(Output::lines(lines, json))
}

/// Creates a CA in a new directory, with certificates for `nodes` at `hosts` and for `clients`.
pub(crate) fn create_set(
    dir: PathBuf,
    hosts: &[&str],
    nodes: &[&str],
    clients: &[&str],
) -> anyhow::Result<()> {
    fill(&Directory::new(dir, None), hosts, nodes, clients)
}

fn fill(
    directory: &Directory,
    hosts: &[&str],
    nodes: &[&str],
    clients: &[&str],
) -> anyhow::Result<()> {
    // A misspelt host must not leave a CA behind, which would reject the next attempt.
    let hosts = hosts.iter().map(|host| Host::parse(host));
    let node = Purpose::Node(hosts.collect::<anyhow::Result<_>>()?);

    let now = now()?;
    create_ca(directory, ReadableDuration(2 * SET_LIFETIME), now)?;

    let issue = IssueArgs {
        lifetime: Some(ReadableDuration(SET_LIFETIME)),
        renew: false,
    };
    for name in nodes {
        create(directory, name, &node, issue, now)?;
    }
    for name in clients {
        create(directory, name, &Purpose::Client, issue, now)?;
    }
    Ok(())
}

fn now() -> anyhow::Result<Timestamp> {
    Ok(Timestamp::from_millisecond(
        Clock::system().unix_millis().try_into()?,
    )?)
}

fn print_list(directory: &Directory, now: Timestamp, style: Style) -> anyhow::Result<()> {
    let entries = list::entries(directory, now)?;

    let lines: Vec<String> = entries.iter().map(Entry::to_string).collect();
    let output = Output::lines(lines, serde_json::to_value(&entries)?);
    print(&output.show(style.json));

    let invalid = entries.iter().filter(|entry| entry.problem.is_some());
    match invalid.count() {
        0 => Ok(()),
        count => bail!("invalid certificates: {count} of {}", entries.len()),
    }
}

fn create_ca(
    directory: &Directory,
    lifetime: ReadableDuration,
    now: Timestamp,
) -> anyhow::Result<X509> {
    for path in [
        directory.certificate_path(CA_NAME),
        directory.key_path(CA_NAME),
    ] {
        ensure!(
            !path.exists(),
            "{} exists, and certificates may depend on it: create a new CA in another --dir",
            path.display()
        );
    }

    let authority = Authority::new(Validity::new(now, lifetime.0)?)?;
    directory.write_key(CA_NAME, &authority.key)?;

    // Two spellings of one path are known to be equal only now.
    ensure!(
        !directory.certificate_path(CA_NAME).exists(),
        "--ca-key names the file of the CA's certificate: delete that file, and name another"
    );
    directory.write_certificate(CA_NAME, &authority.certificate)?;
    Ok(authority.certificate)
}

/// Creates or renews the certificate of a node or a client.
fn create(
    directory: &Directory,
    name: &str,
    purpose: &Purpose,
    issue: IssueArgs,
    now: Timestamp,
) -> anyhow::Result<X509> {
    directory::check_name(name)?;
    let authority = directory.signer()?;

    let key_path = directory.key_path(name);
    let key = if issue.renew {
        let missing = || format!("cannot renew: {} does not exist", key_path.display());
        directory.key(name)?.with_context(missing)?
    } else {
        for path in [directory.certificate_path(name), key_path] {
            ensure!(
                !path.exists(),
                "{} exists: pass --renew to keep the key, or delete both files for a new one",
                path.display()
            );
        }
        x509::new_key()?
    };

    let lifetime = issue.lifetime.unwrap_or(LIFETIME_DEFAULT);
    let mut validity = Validity::new(now, lifetime.0)?;

    // A renewal that only adds a host must not bring the expiry forward.
    if issue.renew
        && issue.lifetime.is_none()
        && let Ok(old_chain) = directory.certificates(name)
    {
        validity.expires = validity.expires.max(x509::expiry(&old_chain[0])?);
    }

    let ca_expiry = x509::expiry(&authority.certificate)?;
    ensure!(ca_expiry > now, "the CA has expired at {ca_expiry}");

    if ca_expiry < validity.expires {
        print_notice(&format!(
            "the certificate expires early, together with the CA, at {ca_expiry}"
        ));
        validity.expires = ca_expiry;
    }

    let certificate = authority.certify(name, purpose, &key, validity)?;
    if let Some(reason) = x509::rejection(&certificate, &[], &directory.authorities()?, now)? {
        bail!("peers would reject a certificate of this CA: {reason}");
    }

    if issue.renew {
        check_renewal(directory, name, &certificate)?;
    } else {
        directory.write_key(name, &key)?;
    }
    directory.write_certificate(name, &certificate)?;
    Ok(certificate)
}

/// A running server presents the renewed certificate at its next handshake, so it must not lose its
/// hosts by mistake.
fn check_renewal(directory: &Directory, name: &str, renewed: &X509) -> anyhow::Result<()> {
    // A renewal also replaces a certificate that is lost or damaged.
    let Ok(old_chain) = directory.certificates(name) else {
        return Ok(());
    };

    let path = directory.certificate_path(name);
    let old_hosts = Entry::new(path.clone(), &old_chain[0])?.hosts;
    let new_hosts = Entry::new(path.clone(), renewed)?.hosts;
    ensure!(
        old_hosts.is_empty() || !new_hosts.is_empty(),
        "{} is the certificate of a node: renew it with create-node",
        path.display()
    );

    for host in old_hosts.iter().filter(|host| !new_hosts.contains(host)) {
        print_notice(&format!("warning: the certificate no longer names {host}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
