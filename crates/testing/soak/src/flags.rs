//! The command line, and the settings that a run keeps from its start to its end.

use std::path::PathBuf;
use std::str::FromStr as _;
use std::time::Duration;

use clap::{Args, Parser, value_parser};
use online_config::{ReadableDuration, ReadableSize};
use serde::{Deserialize, Serialize};

const AFTER_HELP: &str = "\
Ctrl-C stops the run. The same command goes on with the step that was interrupted.

Exit codes:
  0  all goals are met
  1  an error, a wrong or lost value, a defect of the log, or a server that has exited by itself
  2  an invalid command line
  3  a goal is missed or not measured
  4  the run has stopped before its end";

/// Runs hours of verified load, on three servers of its own or on a new cluster of yours, and
/// writes a report with plots.
#[derive(Parser)]
#[command(name = "cargo xtask soak", bin_name = "cargo xtask soak", after_help = AFTER_HELP)]
pub(crate) struct Flags {
    /// Directory for the state of the run, its report, its backups and its own servers
    #[arg(long, value_name = "DIR", default_value = "target/soak")]
    pub(crate) dir: PathBuf,

    /// Stop after this time, as Ctrl-C would
    #[arg(long, value_name = "TIME")]
    stop_after: Option<ReadableDuration>,

    #[command(flatten)]
    pub(crate) settings: Settings,
}

impl Flags {
    pub(crate) fn stop_after(&self) -> Option<Duration> {
        self.stop_after.map(|time| time.0)
    }
}

/// The flags that must not change during a run, except for the destination of a log that has not
/// started. Each is stored under its name.
#[derive(Args, Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Settings {
    /// Least time under load; the steps keep their proportions
    #[arg(long, value_name = "TIME", default_value = "4h", value_parser = parse_length)]
    pub(crate) length: ReadableDuration,

    /// Size of the values of one replica; they do not compress
    #[arg(long, value_name = "SIZE", default_value = "8GiB")]
    pub(crate) data: ReadableSize,

    /// Prefix of all keys that the run writes; it must have no keys yet
    #[arg(long, default_value = "soak/", value_parser = parse_prefix)]
    pub(crate) prefix: String,

    /// Share of the rows that the log backup records, for a disk that cannot hold all writes
    #[arg(long, value_name = "PERCENT", default_value_t = 100)]
    #[arg(value_parser = value_parser!(u8).range(1..=100))]
    pub(crate) logged_percent: u8,

    #[command(flatten, next_help_heading = "Servers of its own")]
    #[serde(flatten)]
    pub(crate) own: OwnServers,

    #[command(flatten, next_help_heading = "Your cluster")]
    #[serde(flatten)]
    pub(crate) given: GivenCluster,
}

#[derive(Args, Clone, Debug, Serialize, Deserialize)]
#[group(conflicts_with = "pd")]
#[serde(rename_all = "kebab-case")]
pub(crate) struct OwnServers {
    /// Memory of each server, page cache included, enforced by a cgroup; 0 sets no limit
    #[arg(long, value_name = "SIZE", default_value = "1GiB")]
    pub(crate) memory: ReadableSize,

    /// Cgroup directory in which to create those of the servers [default: the own one under cgroup
    /// v1, the root under v2]
    #[arg(long, value_name = "DIR")]
    pub(crate) cgroup: Option<PathBuf>,

    /// tikv-server of an earlier release, from which the run upgrades [default: a rolling restart]
    #[arg(long, value_name = "PROGRAM")]
    pub(crate) released_server: Option<PathBuf>,

    /// A line for the servers' configuration, such as "gc.batch-keys = 256"; can be repeated
    #[arg(long, value_name = "LINE")]
    pub(crate) config: Vec<String>,

    /// First of the 12 loopback ports of the servers
    #[arg(long, value_name = "PORT", default_value_t = 20_400)]
    #[arg(value_parser = value_parser!(u16).range(1..=65_500))]
    pub(crate) first_port: u16,
}

#[derive(Args, Clone, Debug, Serialize, Deserialize)]
#[group(requires = "pd")]
#[serde(rename_all = "kebab-case")]
pub(crate) struct GivenCluster {
    /// PD endpoints, separated by commas; the run then starts, kills and replaces no server
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) pd: Option<String>,

    /// Keyspace to use on an API V2 cluster
    #[arg(long, value_name = "NAME")]
    pub(crate) keyspace: Option<String>,

    /// PEM file with the trusted CA certificates
    #[arg(long, value_name = "FILE", requires_all = ["cert_path", "key_path"])]
    pub(crate) ca_path: Option<PathBuf>,

    /// PEM file with the client certificate
    #[arg(long, value_name = "FILE", requires = "ca_path")]
    pub(crate) cert_path: Option<PathBuf>,

    /// PEM file with the private key of that certificate
    #[arg(long, value_name = "FILE", requires = "ca_path")]
    pub(crate) key_path: Option<PathBuf>,

    /// Shared directory or URL for a log backup, which stays after the run [default: no log]
    #[arg(long, value_name = "DESTINATION")]
    pub(crate) log_destination: Option<String>,
}

impl Settings {
    pub(crate) fn has_own_servers(&self) -> bool {
        self.given.pd.is_none()
    }

    pub(crate) fn has_log(&self) -> bool {
        self.has_own_servers() || self.given.log_destination.is_some()
    }

    /// Returns the settings of a command line.
    #[cfg(test)]
    pub(crate) fn of(flags: &[&str]) -> Settings {
        Flags::parse_from([&["soak"], flags].concat()).settings
    }
}

fn parse_length(text: &str) -> Result<ReadableDuration, String> {
    let length = ReadableDuration::from_str(text).map_err(|error| error.to_string())?;

    if length.0.is_zero() {
        return Err("the length must be above 0".to_owned());
    }
    Ok(length)
}

fn parse_prefix(text: &str) -> Result<String, &'static str> {
    if text.is_empty() {
        return Err("the prefix must not be empty");
    }

    // The backup and the log would get other keys than the load: `\x41` is `A`.
    if text.contains('\\') {
        return Err("the prefix must have no backslash, which tikv-ctl reads as an escape");
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case("--pd a:1 --keyspace k", true)]
    #[test_case("--memory 2GiB --first-port 9000", true)]
    #[test_case("--pd a:1 --memory 2GiB", false)]
    #[test_case("--keyspace k", false)]
    #[test_case("--pd a:1 --ca-path ca.pem", false)]
    #[test_case("--prefix=", false)]
    #[test_case(r"--prefix=a\x41", false)]
    #[test_case("--length=0s", false)]
    #[test_case("--length=1s", true)]
    fn invalid_or_ineffective_flag_is_rejected(line: &str, is_accepted: bool) {
        let words = ["soak"].into_iter().chain(line.split(' '));

        assert_eq!(Flags::try_parse_from(words).is_ok(), is_accepted);
    }
}
