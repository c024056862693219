//! Settings, with upstream PD's names. Flags override the configuration file, which overrides the
//! defaults.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::{ArgAction, Parser};
use online_config::{ConfigProblem, ReadableDuration};
use security::{PLAIN_TEXT_DANGER, Security, is_loopback};
use serde::Deserialize;

use crate::membership::{self, MemberFlags, MemberKeys, Members};
use crate::unknown_keys;

/// Standalone placement driver (PD) for a TiKV-compatible cluster. It starts a new PD cluster,
/// alone or with --initial-cluster, or joins an existing one with --join.
#[derive(Debug, Parser)]
#[command(name = "pd-server", version = program::version(), disable_help_subcommand = true)]
pub(crate) struct Flags {
    /// Validate the flags and the configuration file, and exit
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_missing_value = "true", default_value_t = false, value_name = "BOOL")]
    pub(crate) config_check: bool,

    #[command(flatten)]
    members: MemberFlags,

    /// Path of the configuration file (TOML)
    #[arg(short = 'C', long, value_name = "FILE")]
    config: Option<PathBuf>,

    /// Name of this PD member [default: pd]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,

    /// Directory for PD's metadata [default: ./default.NAME]
    #[arg(short = 's', long, value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// Comma-separated URLs on which to listen for clients [default: http://127.0.0.1:2379, or
    /// https with certificates]
    #[arg(
        long,
        visible_alias = "addr",
        value_name = "URL",
        value_delimiter = ','
    )]
    client_urls: Vec<String>,

    /// URLs advertised to clients [default: the value of --client-urls]
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    advertise_client_urls: Vec<String>,

    /// How long old MVCC versions stay readable, unless a client advances the GC safe point itself;
    /// 0s leaves GC to clients [default: 10m]
    #[arg(long, value_name = "DURATION")]
    gc_life_time: Option<ReadableDuration>,

    /// Interval at which PD advances the GC safe point [default: 5m]
    #[arg(long, value_name = "DURATION")]
    gc_run_interval: Option<ReadableDuration>,

    /// Take back control of GC from a client that advanced the safe point and is permanently gone
    #[arg(long)]
    gc_reclaim: bool,

    /// Whether to split regions at keyspace boundaries [default: true]
    #[arg(long, value_name = "BOOL")]
    separate_keyspaces: Option<bool>,

    /// Minimum log level: trace, debug, info, warn, error
    #[arg(short = 'L', long, value_name = "LEVEL")]
    log_level: Option<logger::Level>,

    /// Path of the log file; logs to standard error if omitted
    #[arg(long, value_name = "FILE")]
    log_file: Option<PathBuf>,

    /// Accepted for compatibility and has no effect: metrics are not pushed; scrape `GET /metrics`
    #[arg(long, value_name = "ADDRESS")]
    metrics_addr: Option<String>,

    /// PEM file of the trusted CA certificates; enables TLS together with --cert and --key
    #[arg(long, value_name = "FILE")]
    cacert: Option<String>,

    /// PEM file of this member's TLS certificate
    #[arg(long, value_name = "FILE")]
    cert: Option<String>,

    /// PEM file of the private key for --cert
    #[arg(long, value_name = "FILE")]
    key: Option<String>,

    /// Allow URLs beyond loopback without TLS; every program that reaches one can then read and
    /// change all data
    #[arg(long)]
    insecure: bool,

    /// Write man pages and shell completions to a directory, and exit
    #[arg(long, value_name = "DIR", hide = true)]
    pub(crate) write_manual: Option<PathBuf>,
}

/// The configuration file. As in upstream PD, URL lists are comma-separated strings.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct File {
    name: Option<String>,
    data_dir: Option<PathBuf>,
    client_urls: Option<String>,
    advertise_client_urls: Option<String>,
    gc_life_time: Option<ReadableDuration>,
    gc_run_interval: Option<ReadableDuration>,
    gc_reclaim: bool,
    separate_keyspaces: Option<bool>,
    log: LogSection,
    security: SecuritySection,
    replication: toml::Table,
    schedule: toml::Table,
    replication_mode: ReplicationModeSection,
    /// Extracted separately: see [`parse`].
    #[serde(skip)]
    members: MemberKeys,
}

/// The `[replication-mode]` section.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct ReplicationModeSection {
    replication_mode: Option<String>,
}

/// The `[security]` section. Upstream PD calls the CA file `cacert-path`, whereas TiKV uses
/// `ca-path`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct SecuritySection {
    cacert_path: String,
    cert_path: String,
    key_path: String,
    cert_allowed_cn: BTreeSet<String>,
    cert_allowed_san: BTreeSet<String>,
    node_names: BTreeSet<String>,
    insecure: bool,
    redact_info_log: Option<logger::RedactMode>,
    encryption: encryption::Config,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct LogSection {
    level: Option<logger::Level>,
    format: logger::Format,
    file: LogFileSection,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct LogFileSection {
    filename: Option<PathBuf>,
    /// In MiB; 0 is the default size.
    max_size: u32,
    max_days: u64,
    max_backups: usize,
}

/// The effective settings.
#[derive(Debug, PartialEq)]
pub(crate) struct Settings {
    pub(crate) name: String,
    pub(crate) data_dir: PathBuf,
    pub(crate) client_urls: Vec<String>,
    pub(crate) advertise_client_urls: Vec<String>,
    pub(crate) members: Members,
    /// The first settings of a new cluster.
    pub(crate) first: pd_scheduler::FileSettings,
    pub(crate) encryption: encryption::Config,
    /// The names in the certificates of the stores and the other members.
    pub(crate) node_names: BTreeSet<String>,
    log_rotation: logger::Rotation,
    gc_life_time: ReadableDuration,
    gc_run_interval: ReadableDuration,
    gc_reclaim: bool,
    separate_keyspaces: bool,
    log_level: logger::Level,
    log_format: logger::Format,
    log_file: Option<PathBuf>,
    redact: logger::RedactMode,
    security: security::Config,
}

impl Settings {
    /// Returns the effective settings and any warnings about them.
    pub(crate) fn from_flags(flags: Flags) -> anyhow::Result<(Settings, Vec<String>)> {
        let (file, mut warnings) = match &flags.config {
            Some(path) => read(path)?,
            None => (File::default(), Vec::new()),
        };
        if flags
            .metrics_addr
            .is_some_and(|address| !address.is_empty())
        {
            let text =
                "no effect of metrics-addr: metrics are not sent, read them from GET /metrics";
            warnings.push(text.to_owned());
        }
        let name = flags.name.or(file.name).unwrap_or_else(|| "pd".to_owned());
        let default_dir = || PathBuf::from(format!("default.{name}"));
        let encryption = file.security.encryption.clone();

        // The log is a plain file, and would show what the encryption hides.
        let redact = match file.security.redact_info_log {
            Some(mode) => mode,
            None if encryption.is_enabled() => logger::RedactMode::On,
            None => logger::RedactMode::Off,
        };

        if let Some(problem) = encryption.validate().first() {
            let ConfigProblem {
                key,
                value,
                allowed,
            } = problem;
            bail!("configuration file: security.encryption.{key} = {value}: {allowed}");
        }

        let allows_plain_text = flags.insecure || file.security.insecure;
        let node_names = file.security.node_names.clone();
        let security = certificates([flags.cacert, flags.cert, flags.key], file.security)?;
        if !node_names.is_empty() && !security.is_enabled() {
            bail!("configuration file: security.node-names has no effect without certificates");
        }

        let scheme = if security.is_enabled() {
            "https"
        } else {
            "http"
        };
        let (members, remarks) = membership::members(flags.members, file.members, &name, scheme)?;
        warnings.extend(remarks);
        let mut client_urls = first_given(flags.client_urls, file.client_urls);
        if client_urls.is_empty() {
            client_urls.push(format!("{scheme}://127.0.0.1:2379"));
        }
        let mut first = pd_scheduler::FileSettings::default();
        for (section, table) in [
            ("replication", &file.replication),
            ("schedule", &file.schedule),
        ] {
            let (ignored, invalid) = first.extend(section, table);
            warnings.extend(ignored);
            if let Some([key, value, reason]) = invalid.first() {
                bail!("configuration file: {key} = {value}: {reason}");
            }
        }
        let log_file = &file.log.file;
        let settings = Settings {
            first,
            encryption,
            node_names,
            log_rotation: logger::Rotation {
                max_bytes: match log_file.max_size {
                    0 => logger::Rotation::default().max_bytes,
                    mib => u64::from(mib) << 20,
                },
                max_days: log_file.max_days,
                max_backups: log_file.max_backups,
            },
            data_dir: flags.data_dir.or(file.data_dir).unwrap_or_else(default_dir),
            name,
            client_urls,
            advertise_client_urls: first_given(
                flags.advertise_client_urls,
                file.advertise_client_urls,
            ),
            members,
            gc_life_time: flags
                .gc_life_time
                .or(file.gc_life_time)
                .unwrap_or(ReadableDuration::minutes(10)),
            gc_run_interval: flags
                .gc_run_interval
                .or(file.gc_run_interval)
                .unwrap_or(ReadableDuration::minutes(5)),
            gc_reclaim: flags.gc_reclaim || file.gc_reclaim,
            separate_keyspaces: flags
                .separate_keyspaces
                .or(file.separate_keyspaces)
                .unwrap_or(true),
            log_level: flags.log_level.or(file.log.level).unwrap_or_default(),
            log_format: file.log.format,
            log_file: flags.log_file.or(file.log.file.filename),
            redact,
            security,
        };

        if let Some(url) = settings.url_beyond_loopback()
            && !settings.security.is_enabled()
            && !allows_plain_text
        {
            bail!("{url}: {PLAIN_TEXT_DANGER}");
        }
        Ok((settings, warnings))
    }

    /// Returns whether the server founds a cluster only on `tikv-ctl init`. On loopback it does so
    /// by itself, even as one of several: `tiup playground` never runs that command.
    pub(crate) fn waits_for_init(&self) -> bool {
        let by_default = self.url_beyond_loopback().is_some();

        self.members.wait_for_init.unwrap_or(by_default)
    }

    /// Returns the first URL at which other machines may reach the server.
    fn url_beyond_loopback(&self) -> Option<&String> {
        let mut listen_urls = self.client_urls.iter().chain(&self.members.listen);

        // A URL without a port is an error of its own.
        listen_urls.find(|url| url.contains(':') && !is_loopback(url))
    }

    /// Returns the TLS configuration.
    pub(crate) fn security(&self) -> &security::Config {
        &self.security
    }

    pub(crate) fn pd_config(&self, security: Security) -> pd::PdConfig {
        pd::PdConfig {
            security,
            name: self.name.clone(),
            client_urls: self.client_urls.clone(),
            advertise_client_urls: self.advertise_client_urls.clone(),
            peer_urls: self.members.advertised.clone(),
            git_hash: diagnostics::REVISION.to_owned(),
            gc_life_time: self.gc_life_time.0,
            gc_run_interval: self.gc_run_interval.0,
            gc_reclaim: self.gc_reclaim,
            separate_keyspaces: self.separate_keyspaces,
            ..pd::PdConfig::default()
        }
    }

    pub(crate) fn logger(&self) -> logger::Config {
        logger::Config {
            level: self.log_level,
            format: self.log_format,
            file: self.log_file.clone(),
            redact: self.redact,
            rotation: self.log_rotation,
            ..logger::Config::default()
        }
    }
}

/// Builds the TLS configuration; flags override the file.
fn certificates(
    flags: [Option<String>; 3],
    file: SecuritySection,
) -> anyhow::Result<security::Config> {
    let [ca, cert, key] = flags;
    let config = security::Config {
        ca_path: ca.unwrap_or(file.cacert_path),
        cert_path: cert.unwrap_or(file.cert_path),
        key_path: key.unwrap_or(file.key_path),
        cert_allowed_cn: file.cert_allowed_cn,
        cert_allowed_san: file.cert_allowed_san,
    };
    let problems = config.validate();
    if problems.is_empty() {
        Ok(config)
    } else {
        bail!(security::Error::Config(problems))
    }
}

/// Returns the URLs of the flag or, if it has none, the comma-separated URLs of the file.
pub(crate) fn first_given(flag: Vec<String>, file: Option<String>) -> Vec<String> {
    let flag: Vec<String> = flag.into_iter().filter(|url| !url.is_empty()).collect();
    if !flag.is_empty() {
        return flag;
    }
    let text = file.unwrap_or_default();
    let urls = text.split(',').map(str::trim);
    urls.filter(|url| !url.is_empty())
        .map(str::to_owned)
        .collect()
}

fn read(path: &Path) -> anyhow::Result<(File, Vec<String>)> {
    let named = || format!("configuration file {}", path.display());
    let text = online_config::read_text(path).with_context(named)?;
    parse(&text).with_context(named)
}

fn parse(text: &str) -> anyhow::Result<(File, Vec<String>)> {
    let mut table: toml::Table = text.parse()?;

    let members = membership::KEYS.into_iter();
    let members = members.filter_map(|key| Some((key.to_owned(), table.remove(key)?)));
    let members = toml::Table::from_iter(members).try_into()?;

    let mut unread = Vec::new();
    let file: File = serde_ignored::deserialize(table.clone(), |key| unread.push(key.to_string()))?;
    let warnings = unknown_keys::check(&unread, &table)?;

    // Ignoring another mode would silently drop the durability guarantee that the file requests.
    if let Some(mode) = &file.replication_mode.replication_mode
        && mode != "majority"
    {
        bail!("replication-mode.replication-mode = {mode:?} is not supported; use \"majority\"");
    }

    Ok((File { members, ..file }, warnings))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(args: &[&str]) -> anyhow::Result<(Settings, Vec<String>)> {
        let args = ["pd-server"].iter().chain(args);
        Settings::from_flags(Flags::try_parse_from(args)?)
    }

    #[test]
    fn defaults_match_upstream_pd() {
        let (settings, warnings) = settings(&[]).unwrap();
        assert_eq!(warnings, Vec::<String>::new());
        assert_eq!(settings.data_dir, Path::new("default.pd"));
        assert_eq!(settings.client_urls, ["http://127.0.0.1:2379"]);
        settings.pd_config(Security::disabled()).validate().unwrap();
    }

    #[test]
    fn flags_win_over_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "name = 'a'\ngc-life-time = '1h'\ndata-dir = '/x'\nclient-urls = 'http://a:1, http://b:2'\n\
                    security.insecure = true\n[log]\nlevel = 'warn'\n[log.file]\nfilename = '/l'\n";
        std::fs::write(file.path(), text).unwrap();
        let path = file.path().to_str().unwrap();
        let (from_file, _) = settings(&["--config", path]).unwrap();
        assert_eq!(from_file.client_urls, ["http://a:1", "http://b:2"]);
        assert_eq!(from_file.data_dir, Path::new("/x"));
        assert_eq!(from_file.log_level, logger::Level::Warn);
        assert_eq!(from_file.log_file.as_deref(), Some(Path::new("/l")));
        assert_eq!(from_file.gc_life_time, ReadableDuration::hours(1));
        let flags = ["-C", path, "--name", "b", "--addr", "c:3", "-L", "debug"];
        let (both, _) = settings(&flags).unwrap();
        assert_eq!(
            (both.name.as_str(), &both.client_urls[..]),
            ("b", &["c:3".to_owned()][..])
        );
        assert_eq!(both.data_dir, Path::new("/x"));
        assert_eq!(both.log_level, logger::Level::Debug);
    }

    #[test]
    fn certificates_come_from_flags_and_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "[security]\ncacert-path = 'a'\ncert-path = 'b'\nkey-path = 'c'\n\
                    cert-allowed-cn = ['tikv']\nredact-info-log = true\n";
        std::fs::write(file.path(), text).unwrap();
        let path = file.path().to_str().unwrap();
        let (from_file, warnings) = settings(&["--config", path]).unwrap();
        assert_eq!(warnings, Vec::<String>::new());
        assert_eq!(from_file.client_urls, ["https://127.0.0.1:2379"]);
        assert_eq!(from_file.logger().redact, logger::RedactMode::On);
        assert!(from_file.security().cert_allowed_cn.contains("tikv"));
        let (both, _) = settings(&["--config", path, "--cert", "x"]).unwrap();
        assert_eq!(
            (both.security.cert_path, both.security.key_path),
            ("x".to_owned(), "c".to_owned())
        );
        let all = ["--cacert", "a", "--cert", "b", "--key", "c"];
        assert!(settings(&all).unwrap().0.security.is_enabled());
        let half = settings(&["--cacert", "a"]).unwrap_err().to_string();
        assert!(half.contains("security.cert-path"), "{half}");
    }

    #[test]
    fn error_names_the_key_that_was_meant() {
        for (text, meant) in [
            ("initial_cluster = 'a=http://a:1'", "initial-cluster"),
            ("[log]\ndata-dir = '/data'", "data-dir"),
            (
                "[replication-mode]\nreplication_mode = 'dr-auto-sync'",
                "replication-mode.replication-mode",
            ),
            ("[securty]\ncacert-path = 'a'", "security.cacert-path"),
            ("[security]\nca-path = 'a'", "security.cacert-path"),
            (
                "[security]\ncert-allowed-cns = ['a']",
                "security.cert-allowed-cn",
            ),
            (
                "[encryption]\ndata-encryption-method = 'aes128-ctr'",
                "security.encryption.data-encryption-method",
            ),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(
                error.ends_with(&format!("did you mean {meant}?")),
                "{error}"
            );
        }
    }

    #[test]
    fn keys_of_upstream_pd_only_warn() {
        let text = "lease = 3\nlog.disable-timestamp = false\n\
                    [dashboard]\ninternal-proxy = true\ntidb-cacert-path = 'a'\n\
                    [replication-mode.dr-auto-sync]\nlabel-key = 'zone'";

        let (_, warnings) = parse(text).unwrap();
        assert_eq!(warnings.len(), 4, "{warnings:?}");
    }

    #[test]
    fn url_beyond_loopback_needs_tls_or_the_flag_and_waits_for_init() {
        assert!(!settings(&[]).unwrap().0.waits_for_init());

        for url in ["--client-urls=192.0.2.1:1", "--peer-urls=192.0.2.1:1"] {
            let refusal = settings(&[url]).unwrap_err().to_string();
            assert!(refusal.contains("--insecure"), "{refusal}");

            settings(&[url, "--cacert=a", "--cert=b", "--key=c"]).unwrap();

            let (insecure, _) = settings(&[url, "--insecure"]).unwrap();
            assert!(insecure.waits_for_init());
        }
    }

    #[test]
    fn file_can_let_a_deployment_tool_found_the_cluster() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "wait-for-init = false\nsecurity.insecure = true").unwrap();
        let path = file.path().to_str().unwrap();

        let (settings, _) = settings(&["--config", path, "--client-urls=192.0.2.1:1"]).unwrap();
        assert!(!settings.waits_for_init());
    }

    #[test]
    fn invalid_values_fail() {
        for wrong in [
            "name = 1",
            "[log]\nlevel = 'loud'",
            "name =",
            "[replication-mode]\nreplication-mode = 'dr-auto-sync'",
            "[replication-mode]\nreplication-mode = 7",
            "join = 1",
            "[security]\ncert-allowed-cn = 'a'",
            "[security]\nredact-info-log = 7",
        ] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
        assert!(settings(&["--config", "/does/not/exist"]).is_err());
        let (_, warnings) = parse("[replication-mode]\nreplication-mode = 'majority'").unwrap();
        assert_eq!(warnings, Vec::<String>::new());
    }

    #[test]
    fn start_commands_of_deployments_are_understood() {
        // The commands from TiKV's Docker Compose file and from the script that TiUP generates.
        let compose = [
            "--name=pd1",
            "--client-urls=http://0.0.0.0:2379",
            "--peer-urls=http://0.0.0.0:2380",
            "--advertise-client-urls=http://pd1:2379",
            "--advertise-peer-urls=http://pd1:2380",
            "--initial-cluster=pd1=http://pd1:2380",
            "--data-dir=/data/pd1",
            "--log-file=/logs/pd1.log",
            "--insecure",
        ];
        let (compose, remarks) = settings(&compose).unwrap();
        assert_eq!(compose.members.listen, ["http://0.0.0.0:2380"]);
        assert_eq!(compose.members.advertised, ["http://pd1:2380"]);
        assert_eq!((remarks.len(), compose.members.initial.len()), (0, 0));
        compose.pd_config(Security::disabled()).validate().unwrap();
        let tiup = [
            "--name=pd-10.0.0.1-2379",
            "--client-urls=http://0.0.0.0:2379",
            "--advertise-client-urls=http://10.0.0.1:2379",
            "--peer-urls=http://0.0.0.0:2380",
            "--advertise-peer-urls=http://10.0.0.1:2380",
            "--data-dir=/data",
            "--initial-cluster=pd-10.0.0.1-2379=http://10.0.0.1:2380",
            "--log-file=/logs/pd.log",
            "--insecure",
        ];
        settings(&tiup).unwrap();
        for (given, level) in [
            ("--log-level=fatal", logger::Level::Error),
            ("--log-level=critical", logger::Level::Error),
            ("-L=warning", logger::Level::Warn),
        ] {
            let (set, remarks) = settings(&[given]).unwrap();
            assert_eq!((set.log_level, remarks.len()), (level, 0), "{given}");
        }
        for flag in ["--force-new-cluster", "--force-new-cluster=true"] {
            assert!(
                settings(&[flag, "--config-check=true"])
                    .unwrap()
                    .0
                    .members
                    .force_new_cluster
            );
        }
        assert_eq!(
            settings(&["--metrics-addr=127.0.0.1:9091", "--join="])
                .unwrap()
                .1
                .len(),
            1
        );
        assert!(
            Flags::try_parse_from(["pd-server", "--config-check"])
                .unwrap()
                .config_check
        );
    }

    #[test]
    fn members_join_by_the_urls_of_others() {
        let (settings, remarks) = settings(&["--join=http://a:1,http://b:1"]).unwrap();
        assert_eq!(settings.members.join, ["http://a:1", "http://b:1"]);
        assert_eq!(settings.members.listen, ["http://127.0.0.1:2380"]);
        assert_eq!(remarks.len(), 0);
        let (file, _) = parse("join = 'http://a:1, http://b:1'").unwrap();
        let file = membership::members(MemberFlags::default(), file.members, "pd", "https");
        let (file, _) = file.unwrap();
        assert_eq!(file.join, settings.members.join);
        assert_eq!(file.listen, ["https://127.0.0.1:2380"]);
    }

    #[test]
    fn initial_cluster_must_list_this_member() {
        let members = |text: &str, name| {
            let text = format!("initial-cluster = 'a=http://a:1, b=http://b:1'\n{text}");
            membership::members(
                MemberFlags::default(),
                parse(&text).unwrap().0.members,
                name,
                "http",
            )
        };
        assert_eq!(
            members("", "a").unwrap().0.initial,
            ["http://a:1", "http://b:1"]
        );
        let (existing, _) = members("initial-cluster-state = 'existing'", "a").unwrap();
        assert_eq!(
            (existing.initial.len(), existing.join),
            (0, vec!["http://b:1".to_owned()])
        );
        let text = members("", "c").unwrap_err().to_string();
        assert!(
            text.contains("(a, b) does not list this member, c"),
            "{text}"
        );
        assert!(settings(&["--initial-cluster=pd=x:1,b=y:1"]).is_err());
    }
}
