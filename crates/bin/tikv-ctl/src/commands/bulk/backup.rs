//! `tikv-ctl backup` and `backup verify`: their options, and the description of a backup.

use anyhow::{Context as _, anyhow, bail};
use bulk::{Backup, BackupOptions, BackupSummary, KeyKind, Location, Totals};
use serde_json::json;

use super::advice::{self, Job};
use super::connection::Console;
use super::range_of;
use crate::commands::cluster::placement::rounded;
use crate::flags::bulk::{BackupArgs, Compression, KeyArgs};
use crate::text::output::Output;
use crate::text::timestamp;

const CLOUD_SCHEMES: [&str; 5] = ["s3", "gcs", "gs", "azure", "azblob"];

/// The sizes of AES keys.
const KEY_BYTES: [usize; 3] = [16, 24, 32];

pub(super) fn run(console: &Console, args: &BackupArgs) -> anyhow::Result<Output> {
    let destination = location_of(args.destination.as_deref().unwrap_or_default(), &args.key)?;
    let options = options_of(console, args)?;
    let cluster = console.connect()?;

    let backup = match Backup::prepare(&cluster, &destination, &options) {
        Err(error @ bulk::Error::VersionsGone(_)) => {
            return Err(anyhow!(error).context(
                "the old versions are gone: take a full backup into an empty destination, with --keep-barrier if an incremental one is to follow",
            ));
        }
        prepared => prepared?,
    };

    match backup.run() {
        Ok(summary) => Ok(describe("backed up to", &summary)),
        Err(error @ bulk::Error::NoKeys) => bail!(
            "no backup was written, because {error}; check --keyspace, --prefix, --raw and --txn, or pass --allow-empty"
        ),
        Err(error) => Err(advice::after_failure_of(Job::Backup, error)),
    }
}

pub(super) fn verify(console: &Console, url: &str, key: &KeyArgs) -> anyhow::Result<Output> {
    let summary = bulk::verify(&location_of(url, key)?, &console.monitor())?;

    Ok(describe("verified", &summary))
}

fn options_of(console: &Console, args: &BackupArgs) -> anyhow::Result<BackupOptions> {
    let since = args.since.as_ref().map(|url| location_of(url, &args.key));

    let mut options = BackupOptions::default();
    options.kind = match (args.raw, args.txn) {
        (true, _) => Some(KeyKind::Raw),
        (_, true) => Some(KeyKind::Txn),
        _ => None,
    };
    options.range = range_of(&args.range, console.style)?;
    options.since = since.transpose()?;
    options.keep_barrier = args.keep_barrier.map(|time| time.0);
    options.bytes_per_second = args.rate_limit.map(|size| size.0);
    options.allows_empty = args.allow_empty;
    options.compression = match args.compression {
        Compression::Zstd => bulk::Compression::Zstd,
        Compression::Lz4 => bulk::Compression::Lz4,
        Compression::Snappy => bulk::Compression::Snappy,
    };
    Ok(options)
}

pub(super) fn location_of(url: &str, args: &KeyArgs) -> anyhow::Result<Location> {
    // Results and notices print the location, where a line break would begin a line of its own.
    if url.contains(char::is_control) {
        bail!(
            "a location must have no control character, such as a line break; rename it, or name \
             a symbolic link to it"
        );
    }

    // Without both slashes, the storage layer takes a URL for a relative path.
    if let Some((scheme, rest)) = url.split_once(':')
        && CLOUD_SCHEMES.contains(&scheme)
        && !rest.starts_with("//")
    {
        bail!(
            "a location that starts with {scheme}: but lacks the two slashes would name a local directory; write {scheme}://BUCKET/PREFIX, or start a local path with ./"
        );
    }

    let location = Location::new(url);
    if let Some(option) = location.secret_option() {
        bail!(
            "every user of this machine can read the {option} in the arguments of tikv-ctl; put it into a file and pass {option}-file=PATH in the URL, or use the provider's environment variables"
        );
    }

    let Some(path) = &args.key_file else {
        return Ok(location);
    };
    let name = path.display();

    let text = std::fs::read_to_string(path).with_context(|| format!("failed to read {name}"))?;
    match hex::decode(text.trim()) {
        Ok(key) if KEY_BYTES.contains(&key.len()) => Ok(location.encrypted_with(key)),
        _ => {
            bail!("{name} must hold 32, 48 or 64 hexadecimal digits, as from: openssl rand -hex 32")
        }
    }
}

pub(super) fn show_totals(totals: Totals) -> String {
    let size = rounded(totals.bytes);

    format!("{} pairs, {size}", totals.pairs)
}

fn describe(result: &str, backup: &BackupSummary) -> Output {
    let mut lines = vec![format!(
        "{result} {}: {}; {} files of {}",
        backup.name,
        show_totals(backup.totals),
        backup.files,
        rounded(backup.file_bytes)
    )];

    let at = timestamp::show(backup.at.into_inner());
    for (kind, totals) in &backup.kinds {
        let consistency = match (kind, backup.since) {
            (KeyKind::Txn, None) => format!("snapshot at {at}"),
            (KeyKind::Txn, Some(since)) => {
                format!(
                    "changes from {} to {at}",
                    timestamp::show(since.into_inner())
                )
            }
            (_, None) if totals.pairs == 0 => "no files".to_owned(),
            (_, Some(_)) if totals.pairs == 0 => "no region has new pairs".to_owned(),
            _ => "raw data has no snapshot, and each region was read at its own moment".to_owned(),
        };
        lines.push(format!("{kind} keys: {}; {consistency}", totals.pairs));
    }

    let digest = backup.digest.map(|digest| format!("{digest:016x}"));
    lines.extend(
        digest
            .iter()
            .map(|digest| format!("digest of the source: {digest}")),
    );

    if backup.ranges_copied_whole > 0 {
        lines.push(format!(
            "ranges copied whole, because new versions do not account for them: {}",
            backup.ranges_copied_whole
        ));
    }
    if !backup.keyspaces.is_empty() {
        lines.push(format!("keyspaces: {}", backup.keyspaces.join(", ")));
    }
    if !backup.left_out.is_empty() {
        lines.push(format!("left out: {}", backup.left_out.join("; ")));
    }

    let json = json!({
        "result": result,
        "raw": !backup.kinds.contains_key(&KeyKind::Txn),
        "start-ts": backup.since.unwrap_or_default().into_inner(),
        "end-ts": backup.at.into_inner(),
        "totals": backup.totals,
        "digest": digest,
        "kinds": backup.kinds,
        "files": backup.files,
        "file-bytes": backup.file_bytes,
        "keyspaces": backup.keyspaces,
        "ranges-copied-whole": backup.ranges_copied_whole,
        "left-out": backup.left_out,
    });
    Output::lines(lines, json)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_with_a_line_break_is_rejected() {
        let key = KeyArgs { key_file: None };
        let error = location_of("/backups/x\nverified", &key).unwrap_err();

        assert!(error.to_string().contains("control character"), "{error}");
    }

    #[test]
    fn cloud_url_needs_both_slashes() {
        let key = KeyArgs { key_file: None };

        for url in ["s3:/bk/x", "gs:bk/x", "azure:/bk"] {
            assert!(location_of(url, &key).is_err(), "{url}");
        }
        for url in ["s3://bk/x", "./s3:/bk/x", "/backups/12:00"] {
            assert!(location_of(url, &key).is_ok(), "{url}");
        }
    }
}
