//! The command-line flags of `tikv-server`, with TiKV's names.
//!
//! Precedence: flag, then file, then default. A flag exists only if it changes something.

use std::path::PathBuf;

use clap::{Parser, ValueEnum};
use online_config::ReadableSize;
use server::config::{Config, EmbeddedPdConfig};

/// A TiKV-compatible key-value server. Without flags it runs as a single node with an embedded
/// placement driver (PD).
#[derive(Debug, Parser)]
#[command(name = "tikv-server", version = program::version(), disable_help_subcommand = true)]
pub(crate) struct Flags {
    /// Path of the configuration file (TOML)
    #[arg(short = 'C', long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,

    /// Validate the configuration and exit
    #[arg(long)]
    pub(crate) config_check: bool,

    /// Print every configuration key with its default and, where it differs, its value, and exit
    #[arg(long, value_name = "FORMAT")]
    pub(crate) config_info: Option<InfoFormat>,

    /// Print the default configuration as a TOML file and exit
    #[arg(long)]
    pub(crate) print_sample_config: bool,

    /// Minimum log level: trace, debug, info, warn, error
    #[arg(short = 'L', long, visible_alias = "log", value_name = "LEVEL")]
    log_level: Option<logger::Level>,

    /// Path of the log file; logs to standard error if omitted
    #[arg(short = 'f', long, value_name = "FILE")]
    log_file: Option<String>,

    /// Address on which the gRPC server listens [default: 127.0.0.1:20160]
    #[arg(short = 'A', long, value_name = "IP:PORT")]
    addr: Option<String>,

    /// gRPC address advertised to clients and other stores [default: the value of --addr]
    #[arg(long, visible_alias = "advertise", value_name = "HOST:PORT")]
    advertise_addr: Option<String>,

    /// Address on which the HTTP server for status and metrics listens [default: 127.0.0.1:20180]
    #[arg(long, value_name = "IP:PORT")]
    status_addr: Option<String>,

    /// Status server address advertised to PD [default: the value of --status-addr]
    #[arg(long, value_name = "HOST:PORT")]
    advertise_status_addr: Option<String>,

    /// Address on which the HTTP API for keys, transactions and watches listens, for example
    /// 127.0.0.1:20280 [default: off]
    #[arg(long, value_name = "IP:PORT")]
    api_addr: Option<String>,

    /// Allow addresses beyond loopback without TLS; every program that reaches one can then read
    /// and change all data
    #[arg(long)]
    insecure: bool,

    /// Path of the data directory [default: ./tikv-data]
    #[arg(short = 's', long, visible_alias = "store", value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// Disk space that the store may use, for example 100GiB [default: the whole disk]
    #[arg(long, value_name = "SIZE")]
    capacity: Option<ReadableSize>,

    /// Comma-separated addresses of an external PD; if omitted, the server runs an embedded PD
    #[arg(
        long,
        visible_aliases = ["pd", "pd-endpoint"],
        value_name = "HOST:PORT",
        value_delimiter = ',',
        conflicts_with_all = ["pd_addr", "advertise_pd_addr"]
    )]
    pd_endpoints: Vec<String>,

    /// Comma-separated PD addresses of a cluster to join; the server also runs a PD member while
    /// the cluster has fewer than pd.embedded.max-members (3 by default)
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        conflicts_with = "pd_endpoints"
    )]
    join: Vec<String>,

    /// Comma-separated PD addresses, or NAME=URL, of the servers that form the cluster; the same on
    /// every server and at every start. `tikv-ctl init` founds the cluster
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        conflicts_with = "pd_endpoints"
    )]
    initial_cluster: Vec<String>,

    /// Found a cluster only on `tikv-ctl init`, even as a single server on loopback; every other
    /// server does so anyway
    #[arg(long, conflicts_with = "pd_endpoints")]
    wait_for_init: bool,

    /// Name of the embedded PD member [default: from --initial-cluster or its address]
    #[arg(long, value_name = "NAME", conflicts_with = "pd_endpoints")]
    name: Option<String>,

    /// Continue with this server as the only PD member, after the quorum of PD is lost for good;
    /// `tikv-ctl recover` does this on a running server
    #[arg(long, conflicts_with = "pd_endpoints")]
    force_new_cluster: bool,

    /// Address on which the embedded PD listens for clients [default: 127.0.0.1:2379]
    #[arg(long, value_name = "IP:PORT")]
    pd_addr: Option<String>,

    /// Address that the embedded PD advertises to clients [default: the value of --pd-addr]
    #[arg(long, value_name = "HOST:PORT")]
    advertise_pd_addr: Option<String>,

    /// Address on which the embedded PD listens for other PD members [default: 127.0.0.1:2380]
    #[arg(long, value_name = "IP:PORT")]
    pd_peer_addr: Option<String>,

    /// Peer address that the embedded PD advertises to other PD members [default: the value of
    /// --pd-peer-addr]
    #[arg(long, value_name = "HOST:PORT")]
    advertise_pd_peer_addr: Option<String>,

    /// Labels of this store, for example zone=z1,host=h1
    #[arg(
        long,
        visible_alias = "label",
        value_name = "KEY=VALUE",
        value_delimiter = ',',
        value_parser = label
    )]
    labels: Vec<(String, String)>,

    /// Metrics push gateway of old TiKV versions; has no effect, as in current TiKV
    #[arg(long, value_name = "HOST:PORT", hide = true)]
    pub(crate) metrics_addr: Option<String>,

    /// Write man pages and shell completions to a directory, and exit
    #[arg(long, value_name = "DIR", hide = true)]
    pub(crate) write_manual: Option<PathBuf>,
}

/// The output format of `--config-info`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum InfoFormat {
    Json,
}

fn label(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("a label is key=value".to_owned()),
    }
}

fn set<T>(place: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *place = value;
    }
}

impl Flags {
    /// Overrides `config` with the flags that were given.
    pub(crate) fn apply(self, config: &mut Config) {
        set(&mut config.api.addr, self.api_addr);
        config.server.wait_for_init |= self.wait_for_init;
        config.security.insecure |= self.insecure;
        set(&mut config.log.level, self.log_level);
        set(&mut config.log.file.filename, self.log_file);
        set(&mut config.server.addr, self.addr);
        set(&mut config.server.advertise_addr, self.advertise_addr);
        set(&mut config.server.status_addr, self.status_addr);
        set(
            &mut config.server.advertise_status_addr,
            self.advertise_status_addr,
        );
        set(&mut config.storage.data_dir, self.data_dir);
        set(&mut config.raftstore.capacity, self.capacity);
        if self.pd_addr.is_some() {
            // Requesting an embedded PD overrides the file's external endpoints.
            config.pd.endpoints.clear();
        }
        set(&mut config.pd.embedded.addr, self.pd_addr);
        set(
            &mut config.pd.embedded.advertise_addr,
            self.advertise_pd_addr,
        );
        let embedded = &mut config.pd.embedded;
        set(&mut embedded.peer_addr, self.pd_peer_addr);
        set(
            &mut embedded.advertise_peer_addr,
            self.advertise_pd_peer_addr,
        );
        set(&mut embedded.name, self.name);
        embedded.force_new_cluster |= self.force_new_cluster;
        if !self.initial_cluster.is_empty() {
            config.pd.endpoints.clear();
            config.pd.initial_cluster = self.initial_cluster;
        }
        if !self.join.is_empty() {
            config.pd.endpoints.clear();
            config.pd.join = self.join;
        }
        if !self.pd_endpoints.is_empty() {
            config.pd.join.clear();
            config.pd.initial_cluster.clear();
            config.pd.endpoints = self.pd_endpoints;

            // TiUP checks a file with `--pd ""`, before it knows where PD runs.
            if self.config_check && config.pd.endpoints == [""] {
                config.pd.endpoints = vec![EmbeddedPdConfig::default().addr];
            }
        }
        config.server.labels.extend(self.labels);
    }
}

/// Adds the flag that sets an address to the error of listening on it.
pub(crate) fn name_flag_of_address(error: server::Error) -> anyhow::Error {
    let server::Error::Bind { what: key, .. } = error else {
        return error.into();
    };

    let flag = match key {
        "server.addr" => "--addr",
        "status-addr" => "--status-addr",
        "api.addr" => "--api-addr",
        "pd.embedded.addr" => "--pd-addr",
        _ => return error.into(),
    };
    anyhow::anyhow!("{error}; choose another address with {flag}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(args: &[&str]) -> Config {
        let mut config = Config::default();
        let flags = Flags::parse_from([&["tikv-server"], args].concat());
        flags.apply(&mut config);
        config
    }

    #[test]
    fn flags_override_the_configuration() {
        assert_eq!(config(&[]), Config::default());
        let config = config(&[
            "-A",
            "10.0.0.1:1",
            "--advertise-addr",
            "h:2",
            "--status-addr",
            "10.0.0.1:3",
            "-s",
            "/data",
            "--pd",
            "a:1,b:2",
            "-L",
            "warn",
            "-f",
            "/tmp/log",
            "--capacity",
            "10GiB",
            "--labels",
            "zone=z1,host=h1",
        ]);
        assert_eq!(config.server.addr, "10.0.0.1:1");
        assert_eq!(config.server.advertise_addr, "h:2");
        assert_eq!(config.server.status_addr, "10.0.0.1:3");
        assert_eq!(config.storage.data_dir, PathBuf::from("/data"));
        assert_eq!(config.pd.endpoints, ["a:1", "b:2"]);
        assert_eq!(config.log.level, logger::Level::Warn);
        assert_eq!(config.log.file.filename, "/tmp/log");
        assert_eq!(config.raftstore.capacity, ReadableSize::gb(10));
        assert_eq!(config.server.labels.len(), 2);
    }

    #[test]
    fn embedded_and_external_pd_are_exclusive() {
        let both = ["tikv-server", "--pd", "a:1", "--pd-addr", "127.0.0.1:1"];
        assert!(Flags::try_parse_from(both).is_err());
        let mut config = Config::default();
        config.pd.endpoints = vec!["a:1".to_owned()];
        Flags::parse_from(["tikv-server", "--pd-addr", "127.0.0.1:1"]).apply(&mut config);
        assert_eq!(config.pd.endpoints, Vec::<String>::new());
        assert_eq!(config.pd.embedded.addr, "127.0.0.1:1");
    }

    #[test]
    fn flags_accept_the_aliases_of_tikv() {
        let config = config(&[
            "--pd-endpoint",
            "a:1",
            "--label",
            "zone=z1",
            "--label=host=h1",
            "--log=fatal",
            "--metrics-addr=push:9091",
        ]);
        assert_eq!(config.pd.endpoints, ["a:1"]);
        assert_eq!(config.server.labels.len(), 2);
        assert_eq!(config.log.level, logger::Level::Error);
        assert!(Flags::try_parse_from(["tikv-server", "--config-info", "xml"]).is_err());
    }

    /// The usual command line in a container.
    #[test]
    fn a_server_may_listen_on_all_interfaces() {
        let config = config(&[
            "--addr=0.0.0.0:20160",
            "--advertise-addr=tikv1:20160",
            "--status-addr=0.0.0.0:20180",
            "--pd=pd1:2379",
            "--insecure",
        ]);
        assert_eq!(config.validate(), []);
        assert_eq!(config.server.advertised_status(), "");
    }

    #[test]
    fn a_label_has_a_key() {
        assert!(Flags::try_parse_from(["tikv-server", "--labels", "zone"]).is_err());
        assert!(Flags::try_parse_from(["tikv-server", "--labels", "=z"]).is_err());
    }
}
