//! Completes the connection flags from environment variables and from the profile.
//!
//! Each setting comes from the first source that has it: the flags, the variables, the profile. The
//! TLS files count as one setting, so that no source pairs its key with another's certificate.

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail, ensure};
use serde::Deserialize;

use crate::commands::security::cert;
use crate::connect::pd_http::addr_of;
use crate::flags::access::AccessOp;
use crate::flags::bulk::{BulkCommand, LogOp};
use crate::flags::{Command, Target};

/// Looks up an environment variable.
type Variables<'a> = &'a dyn Fn(&str) -> Option<OsString>;

/// The flags of the CA, the certificate and the private key.
const TLS_FLAGS: [&str; 3] = ["--ca-path", "--cert-path", "--key-path"];

/// What one source says. A profile has this form.
#[derive(Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
struct Settings {
    pd: Option<Vec<String>>,
    keyspace: Option<String>,
    cert_dir: Option<PathBuf>,
    cert_name: Option<String>,
    ca_path: Option<PathBuf>,
    cert_path: Option<PathBuf>,
    key_path: Option<PathBuf>,
}

enum Source {
    Flags,
    Variables,
    Profile(PathBuf),
}

impl Source {
    /// Returns the name under which the user finds the setting of `flag` in this source.
    fn name_of(&self, flag: &str) -> String {
        let key = flag.trim_start_matches('-');

        match self {
            Source::Flags => flag.to_owned(),
            Source::Variables => format!("TIKV_CTL_{}", key.replace('-', "_").to_uppercase()),
            Source::Profile(path) => format!("{key} in {}", path.display()),
        }
    }
}

struct Layer {
    source: Source,
    settings: Settings,
}

/// Returns whether the variables or the profile would affect a command without flags.
pub(crate) fn has_settings(variables: Variables<'_>) -> bool {
    match read_layers(None, variables) {
        Ok(layers) => layers
            .iter()
            .any(|layer| layer.settings != Settings::default()),
        Err(_) => true,
    }
}

/// Fills in what the flags of `target` leave open. `pd_flag` is `None` if `--pd` has its default.
/// An error names the source of the bad value.
pub(crate) fn complete(
    target: &mut Target,
    command: &Command,
    pd_flag: Option<Vec<String>>,
    variables: Variables<'_>,
) -> anyhow::Result<()> {
    let mut layers = vec![Layer {
        source: Source::Flags,
        settings: Settings {
            pd: pd_flag,
            keyspace: target.keyspace.clone(),
            cert_dir: target.cert_dir.clone(),
            cert_name: target.cert_name.clone(),
            ca_path: target.ca_path.clone(),
            cert_path: target.cert_path.clone(),
            key_path: target.key_path.clone(),
        },
    }];
    if !target.no_profile {
        layers.extend(read_layers(target.profile.as_deref(), variables)?);
    }

    complete_pd(target, &layers)?;
    complete_tls(target, &layers)?;
    complete_keyspace(target, command, &layers)
}

fn complete_keyspace(
    target: &mut Target,
    command: &Command,
    layers: &[Layer],
) -> anyhow::Result<()> {
    if target.keyspace.is_some() || target.no_keyspace {
        return Ok(());
    }

    let mut keyspaces = layers
        .iter()
        .filter_map(|layer| Some((&layer.source, layer.settings.keyspace.as_ref()?)));
    let Some((source, keyspace)) = keyspaces.next() else {
        return Ok(());
    };

    ensure!(
        !needs_explicit_keyspace(command),
        "nothing was changed, because {} would confine or redirect this command to the keyspace \
         {keyspace}; pass --keyspace {} for that, or --no-keyspace",
        source.name_of("--keyspace"),
        logger::shell_word(keyspace)
    );

    target.keyspace = Some(keyspace.clone());
    target.implied.values.insert("--keyspace", keyspace.clone());
    Ok(())
}

/// Returns whether a keyspace decides how much the command copies, replaces or permits.
///
/// Neither guess is safe for such a command. With the profile's keyspace, a restore overwrites that
/// keyspace with another one, and a revocation leaves other grants. Without it, a grant or a
/// restore reaches every keyspace.
fn needs_explicit_keyspace(command: &Command) -> bool {
    match command {
        Command::Bulk(BulkCommand::Backup(args)) => args.op.is_none(),
        Command::Bulk(BulkCommand::Restore(args)) => !args.abandon,
        Command::Bulk(BulkCommand::Log(LogOp::Start { .. }) | BulkCommand::Undo(_))
        | Command::Access(AccessOp::Grant { .. } | AccessOp::Revoke { .. })
        | Command::UnsafeDestroyRange(_) => true,
        _ => false,
    }
}

/// `layers` begins with the flags.
fn complete_pd(target: &mut Target, layers: &[Layer]) -> anyhow::Result<()> {
    let mut lists = layers[1..]
        .iter()
        .filter_map(|layer| Some((&layer.source, layer.settings.pd.as_ref()?)));
    let Some((source, endpoints)) = lists.next() else {
        return Ok(());
    };

    // Even if the flag wins: a suggested command then needs it, also for the default endpoint.
    let name = source.name_of("--pd");
    target.implied.values.insert("--pd", endpoints.join(","));
    target.implied.pd_source.clone_from(&name);

    if layers[0].settings.pd.is_some() {
        return Ok(());
    }

    ensure!(!endpoints.is_empty(), "{name} lists no endpoint");
    for endpoint in endpoints {
        let parts = addr_of(endpoint).rsplit_once(':');
        let has_port = parts.is_some_and(|(_, port)| port.parse::<u16>().is_ok());

        ensure!(
            has_port && !endpoint.contains(','),
            "{name}: {endpoint:?} is not HOST:PORT"
        );
    }

    target.pd.clone_from(endpoints);
    Ok(())
}

/// `layers` begins with the flags.
fn complete_tls(target: &mut Target, layers: &[Layer]) -> anyhow::Result<()> {
    let Some(files) = tls_files(layers)? else {
        return Ok(());
    };

    let flags = &layers[0].settings;
    if !flags.has_tls_files() && flags.cert_name.is_none() {
        let paths = files.iter().map(|path| path.display().to_string());
        target
            .implied
            .values
            .extend(TLS_FLAGS.into_iter().zip(paths));
    }

    [target.ca_path, target.cert_path, target.key_path] = files.map(Some);
    Ok(())
}

impl Settings {
    /// Returns the paths in the order of [`TLS_FLAGS`].
    fn tls_paths(&self) -> [Option<&PathBuf>; 3] {
        [&self.ca_path, &self.cert_path, &self.key_path].map(Option::as_ref)
    }

    fn has_tls_files(&self) -> bool {
        self.cert_dir.is_some() || self.tls_paths().iter().any(Option::is_some)
    }
}

/// Returns the CA, the certificate and the private key of the first layer that names any.
fn tls_files(layers: &[Layer]) -> anyhow::Result<Option<[PathBuf; 3]>> {
    let files_at = layers
        .iter()
        .position(|layer| layer.settings.has_tls_files());
    let name_at = layers
        .iter()
        .position(|layer| layer.settings.cert_name.is_some());

    // If the name were ignored, the command would run with another certificate. Only the files of
    // an earlier source override it.
    if let Some(name_at) = name_at {
        let is_overridden = files_at.is_some_and(|files_at| files_at < name_at);
        let has_directory = files_at.is_some_and(|at| layers[at].settings.cert_dir.is_some());

        let source = &layers[name_at].source;
        ensure!(
            is_overridden || has_directory,
            "{} needs {}",
            source.name_of("--cert-name"),
            source.name_of("--cert-dir")
        );
    }

    let Some(files_at) = files_at else {
        return Ok(None);
    };
    let Layer { source, settings } = &layers[files_at];

    match (&settings.cert_dir, settings.tls_paths()) {
        (Some(directory), [None, None, None]) => {
            let naming_layer = name_at.map(|at| &layers[at]);
            files_in(directory, source, naming_layer).map(Some)
        }

        (None, [Some(ca), Some(certificate), Some(key)]) => {
            let files = [ca, certificate, key].map(PathBuf::clone);

            // The error of the connection names the file, which is enough to find a flag.
            if !matches!(source, Source::Flags) {
                for (flag, path) in TLS_FLAGS.into_iter().zip(&files) {
                    check_readable(path).with_context(|| source.name_of(flag))?;
                }
            }
            Ok(Some(files))
        }

        _ => bail!(
            "TLS needs either {} alone, or all of {}",
            source.name_of("--cert-dir"),
            TLS_FLAGS.map(|flag| source.name_of(flag)).join(", ")
        ),
    }
}

/// Returns the files in the certificate directory that `source` gives.
fn files_in(
    directory: &Path,
    source: &Source,
    naming_layer: Option<&Layer>,
) -> anyhow::Result<[PathBuf; 3]> {
    let mut origin = source.name_of("--cert-dir");
    if let Some(layer) = naming_layer {
        origin += &format!(" with {}", layer.source.name_of("--cert-name"));
    }

    let name = naming_layer.and_then(|layer| layer.settings.cert_name.as_deref());
    let files = cert::client_files(directory, name).with_context(|| origin.clone())?;

    for path in &files {
        check_readable(path).with_context(|| origin.clone())?;
    }
    Ok(files)
}

fn check_readable(path: &Path) -> anyhow::Result<()> {
    File::open(path).with_context(|| format!("failed to read {}", path.display()))?;
    Ok(())
}

/// Returns the layer of the variables, and then that of the profile if there is one.
fn read_layers(
    profile_flag: Option<&Path>,
    variables: Variables<'_>,
) -> anyhow::Result<Vec<Layer>> {
    let mut layers = vec![Layer {
        source: Source::Variables,
        settings: read_variables(variables)?,
    }];

    let profile = if let Some(path) = profile_flag {
        Some(read_profile(path).context("--profile")?)
    } else if let Some(path) = path_in(variables, "TIKV_CTL_PROFILE") {
        Some(read_profile(&path).context("TIKV_CTL_PROFILE")?)
    } else {
        let path = default_profile(variables);
        path.as_deref().map(read_profile).transpose()?
    };

    layers.extend(profile);
    Ok(layers)
}

fn read_variables(variables: Variables<'_>) -> anyhow::Result<Settings> {
    let text = |name: &str| {
        let value = variables(name).filter(|value| !value.is_empty());
        let text = value.map(OsString::into_string).transpose();

        text.map_err(|_| anyhow!("{name} is not UTF-8"))
    };
    let split = |list: String| list.split(',').map(str::to_owned).collect();

    Ok(Settings {
        pd: text("TIKV_CTL_PD")?.map(split),
        keyspace: text("TIKV_CTL_KEYSPACE")?,
        cert_dir: path_in(variables, "TIKV_CTL_CERT_DIR"),
        cert_name: text("TIKV_CTL_CERT_NAME")?,
        ca_path: path_in(variables, "TIKV_CTL_CA_PATH"),
        cert_path: path_in(variables, "TIKV_CTL_CERT_PATH"),
        key_path: path_in(variables, "TIKV_CTL_KEY_PATH"),
    })
}

/// Returns the path in a variable. An empty variable counts as unset.
fn path_in(variables: Variables<'_>, name: &str) -> Option<PathBuf> {
    let value = variables(name).filter(|value| !value.is_empty());

    value.map(PathBuf::from)
}

/// Returns the path of the user's profile, if the file exists.
fn default_profile(variables: Variables<'_>) -> Option<PathBuf> {
    let directory = match path_in(variables, "XDG_CONFIG_HOME") {
        Some(directory) => directory,
        None => path_in(variables, "HOME")?.join(".config"),
    };

    // A home that cannot be entered, as after `sudo -u`, has no profile either.
    let path = directory.join("tikv-ctl/profile.toml");
    path.exists().then_some(path)
}

fn read_profile(path: &Path) -> anyhow::Result<Layer> {
    let shown = path.display();

    let text = fs::read_to_string(path).with_context(|| format!("failed to read {shown}"))?;
    let mut settings: Settings =
        toml::from_str(&text).with_context(|| format!("invalid profile {shown}"))?;

    // A profile means the same files in every working directory.
    let directory = path.parent().unwrap_or(Path::new(""));
    let files = [
        &mut settings.cert_dir,
        &mut settings.ca_path,
        &mut settings.cert_path,
        &mut settings.key_path,
    ];
    for file in files.into_iter().flatten() {
        *file = directory.join(file.as_path());
    }

    Ok(Layer {
        source: Source::Profile(path.to_owned()),
        settings,
    })
}

#[cfg(test)]
mod tests;
