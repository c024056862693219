//! The clap definitions of the command line and of the shell's commands.
//!
//! Must never: use another module of this crate. The `ctl_reference` example includes this file.

#[path = "flags/access.rs"]
pub(crate) mod access;
#[path = "flags/bulk.rs"]
pub(crate) mod bulk;
#[path = "flags/cert.rs"]
pub(crate) mod cert;
#[path = "flags/cluster.rs"]
pub(crate) mod cluster;
#[path = "flags/data.rs"]
pub(crate) mod data;
#[path = "flags/encryption.rs"]
pub(crate) mod encryption;
#[path = "flags/groups.rs"]
pub(crate) mod groups;
#[path = "flags/watch.rs"]
pub(crate) mod watch;

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use online_config::ReadableDuration;

use self::cluster::{
    CompactArgs, ConfigOp, DecommissionArgs, DestroyRangeArgs, DrainArgs, HandBackArgs, InitArgs,
    LocksArgs, MembersOp, Place, RecoverArgs, RegionsArgs, TakeOverArgs, WaitArgs,
};
use self::data::{RawOp, TxnOp};

/// Inspect and operate a cluster, and read and write its data.
///
/// Keys and values are text with escapes (\n, \377, \xff) unless --hex is given. Printed keys and
/// values can be passed back as arguments.
///
/// The options --pd, --keyspace, --cert-dir, --cert-name, --ca-path, --cert-path and --key-path
/// default to a variable, such as TIKV_CTL_CERT_DIR, and then to the same key in the profile.
#[derive(Debug, Parser)]
#[command(name = "tikv-ctl", version = program::version())]
pub(crate) struct Flags {
    #[command(flatten)]
    pub(crate) target: Target,

    #[command(flatten)]
    pub(crate) style: Style,

    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The cluster to connect to, and the connection settings.
#[derive(Clone, Debug, Args)]
pub(crate) struct Target {
    /// Endpoints of the placement driver (PD), separated by commas
    #[arg(
        long,
        visible_alias = "pd-endpoints",
        value_name = "HOST:PORT",
        value_delimiter = ',',
        default_value = PD_DEFAULT,
        global = true
    )]
    pub(crate) pd: Vec<String>,

    /// Status address of the store for the config and metrics commands [default: that of the only
    /// store]
    #[arg(long, value_name = "HOST:PORT", global = true)]
    pub(crate) status_addr: Option<String>,

    /// Keyspace to use on an API V2 cluster, for example DEFAULT
    #[arg(long, value_name = "NAME", global = true)]
    pub(crate) keyspace: Option<String>,

    /// Ignore the keyspace of the profile and of TIKV_CTL_KEYSPACE
    #[arg(long, conflicts_with = "keyspace", global = true)]
    pub(crate) no_keyspace: bool,

    /// Timeout of one request
    #[arg(long, value_name = "TIME", default_value = "10s", global = true)]
    pub(crate) timeout: ReadableDuration,

    /// Directory that `cert` has written, for TLS with its CA and one of its client certificates
    #[arg(long, value_name = "DIR", global = true)]
    pub(crate) cert_dir: Option<PathBuf>,

    /// Certificate in --cert-dir to connect with [default: admin, or else the only client
    /// certificate]
    #[arg(long, value_name = "NAME", global = true)]
    pub(crate) cert_name: Option<String>,

    /// PEM file with the trusted CA certificates; enables TLS together with --cert-path and
    /// --key-path
    #[arg(long, value_name = "FILE", requires_all = ["cert_path", "key_path"], global = true)]
    pub(crate) ca_path: Option<PathBuf>,

    /// PEM file with the client certificate for TLS
    #[arg(long, value_name = "FILE", requires_all = ["ca_path", "key_path"], global = true)]
    pub(crate) cert_path: Option<PathBuf>,

    /// PEM file with the private key of the client certificate
    #[arg(long, value_name = "FILE", requires_all = ["ca_path", "cert_path"], global = true)]
    pub(crate) key_path: Option<PathBuf>,

    /// TOML file with the endpoints and certificates of a cluster [default: $TIKV_CTL_PROFILE, or
    /// ~/.config/tikv-ctl/profile.toml]
    #[arg(
        long,
        value_name = "FILE",
        conflicts_with = "no_profile",
        global = true
    )]
    pub(crate) profile: Option<PathBuf>,

    /// Ignore the profile and the TIKV_CTL variables
    #[arg(long, global = true)]
    pub(crate) no_profile: bool,

    #[arg(skip)]
    pub(crate) implied: Implied,
}

/// What the variables and the profile say, and a suggested command therefore need not repeat.
#[derive(Clone, Debug, Default)]
pub(crate) struct Implied {
    /// The values by the names of their flags, such as `--pd`.
    pub(crate) values: BTreeMap<&'static str, String>,
    /// The variable or the profile that lists the PD endpoints.
    pub(crate) pd_source: String,
}

/// The default PD endpoint.
const PD_DEFAULT: &str = "127.0.0.1:2379";

impl Target {
    /// Returns the command line that runs this program on the same cluster, for use in hints.
    pub(crate) fn call(&self) -> String {
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let options = [
            ("--profile", path(&self.profile)),
            ("--pd", Some(self.pd.join(","))),
            ("--keyspace", self.keyspace.clone()),
            ("--ca-path", path(&self.ca_path)),
            ("--cert-path", path(&self.cert_path)),
            ("--key-path", path(&self.key_path)),
        ];

        let mut call = "tikv-ctl".to_owned();
        if self.no_profile {
            call.push_str(" --no-profile");
        }
        if self.no_keyspace {
            call.push_str(" --no-keyspace");
        }

        for (flag, value) in options {
            if let Some(value) = value
                && self.value_without(flag) != Some(value.as_str())
            {
                // After a space, clap would take such a value for another flag.
                let separator = if value.starts_with('-') { '=' } else { ' ' };
                call += &format!(" {flag}{separator}{}", logger::shell_word(&value));
            }
        }
        call
    }

    /// Returns the value that an option has if the command line omits its flag.
    fn value_without(&self, flag: &str) -> Option<&str> {
        match self.implied.values.get(flag) {
            Some(value) => Some(value.as_str()),
            None if flag == "--pd" => Some(PD_DEFAULT),
            None => None,
        }
    }

    /// Returns where the user has listed the PD endpoints, for an error about them.
    pub(crate) fn pd_source(&self) -> &str {
        if self.implied.values.get("--pd") == Some(&self.pd.join(",")) {
            &self.implied.pd_source
        } else {
            "--pd"
        }
    }
}

/// The formats of arguments and output.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Style {
    /// Print JSON: the result is the last document, after any that show progress
    #[arg(long, global = true)]
    pub(crate) json: bool,

    /// Parse keys and values on the command line as hexadecimal
    #[arg(long, global = true)]
    hex: bool,
}

/// The format of keys on the command line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum KeyForm {
    /// Text with escapes: `\n`, `\377`, `\xff`
    #[default]
    Escaped,
    /// Hexadecimal digits
    Hex,
}

impl Style {
    pub(crate) fn form(self) -> KeyForm {
        if self.hex {
            KeyForm::Hex
        } else {
            KeyForm::Escaped
        }
    }
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Check the health of the cluster, and list problems and next steps
    #[command(after_help = STATUS_CODES)]
    Status,
    /// Start a local test cluster that runs until this command exits
    ///
    /// By default, 3 servers keep 3 replicas of every region. A killed server is restarted after 5
    /// s.
    Playground(PlaygroundArgs),
    /// Read and write raw (non-transactional) keys
    #[command(subcommand)]
    Raw(RawOp),
    /// Read and write transactional keys, one transaction per command
    #[command(subcommand)]
    Txn(TxnOp),
    /// Run commands interactively or from a script, with multi-command transactions
    ///
    /// Reads lines from standard input. Without a terminal it stops at the first line that fails.
    /// Quote arguments that contain a backslash or a space: get 'a\x00b'.
    Shell,
    /// Print the committed changes of a key or a range as they happen
    ///
    /// Transactions come whole, in commit order and exactly once. About once a second, a line says
    /// up to which timestamp all changes are printed.
    #[command(after_help = watch::WATCH_EXAMPLES)]
    Watch(watch::WatchArgs),
    #[command(flatten)]
    Bulk(bulk::BulkCommand),
    /// Show the MVCC data of a key: lock, write records and values
    Mvcc {
        /// User key
        key: String,
    },
    /// List the locks in a key range with their transaction, age and TTL
    ///
    /// This command is read-only and resolves no locks.
    #[command(after_help = LOCKS_EXAMPLES)]
    Locks(LocksArgs),
    /// Explain why a key is blocked: its region, lock, transaction status, waiters and the next
    /// step
    ///
    /// This command is read-only and resolves no locks.
    #[command(after_help = EXPLAIN_EXAMPLES)]
    ExplainKey {
        /// User key
        key: String,
    },
    /// Roll back a transaction whatever its TTL, and release all its locks
    ///
    /// Its client gets an error when it commits. A transaction that has reached its commit point is
    /// committed instead, and the command fails.
    AbortTxn {
        /// Its start timestamp, as `locks`, `explain-key` and `status` show it
        start_ts: u64,
    },
    /// List the stores of the cluster
    Store {
        /// Show only the store with this id
        id: Option<u64>,
    },
    /// Remove a store from the cluster by moving its replicas to other stores
    ///
    /// Shows progress and exits when the store is a tombstone; its server can then be stopped.
    /// Ctrl-C stops only the progress display.
    #[command(after_help = DECOMMISSION_EXAMPLES)]
    Decommission(DecommissionArgs),
    /// Found a new cluster on empty servers
    ///
    /// With TLS it needs the certificate named admin, or a node's, and the new cluster enforces
    /// roles.
    ///
    /// Exits when the cluster's PD has a leader. It changes nothing if the cluster exists. After a
    /// loss of disks, run `recover` on the remaining servers instead.
    #[command(after_help = INIT_EXAMPLES)]
    Init(InitArgs),
    /// Move a cluster from TiKV's PD to the empty pd-servers of --pd
    ///
    /// Start them with --wait-for-init, add them to --pd-endpoints of every store, and stop all
    /// clients. The command fences TiKV's PD for good, copies its data, and compares what both
    /// report. If it is interrupted, run it again, or undo it with `hand-back`.
    #[command(after_help = TAKE_OVER_EXAMPLES)]
    TakeOver(TakeOverArgs),
    /// Return a cluster from the pd-servers of --pd to the PD of TiKV that it was taken over from
    ///
    /// Start the members of TiKV's PD, and stop all clients. The command fences the pd-servers,
    /// copies their data, and compares what both report. If it is interrupted, run it again, or
    /// undo it with `take-over`.
    #[command(after_help = HAND_BACK_EXAMPLES)]
    HandBack(HandBackArgs),
    /// Recover from the permanent loss of a quorum: of PD, of regions, or of both
    ///
    /// Start all surviving servers first. The command shows what may be lost, and asks before each
    /// step. If the lost servers can be restarted, do that instead: it loses nothing.
    #[command(after_help = RECOVER_EXAMPLES)]
    Recover(RecoverArgs),
    /// Evict all leaders from a store for a limited time, for example before a restart
    ///
    /// The store keeps its replicas, and they stay up to date. A region without another replica
    /// keeps its leader there.
    #[command(after_help = DRAIN_EXAMPLES)]
    Drain(DrainArgs),
    /// List the PD members with their role and reachability, or change them
    Members {
        #[command(subcommand)]
        op: Option<MembersOp>,
    },
    /// Show the region that contains a key
    Region {
        /// User key
        key: String,
        /// Treat the key as a raw key of an API V1 cluster
        #[arg(long)]
        raw: bool,
    },
    /// List regions in key order with their leader, replicas and health
    ///
    /// A region that is not `ok` shows its most severe problem: `no-leader`, `peer-down` (a replica
    /// does not respond), `few-voters`, `joint-state` (a conf change is in joint consensus) or
    /// `peer-pending` (a replica lags behind).
    #[command(after_help = REGIONS_EXAMPLES)]
    Regions(RegionsArgs),
    /// Transfer the leader of a region to another store
    TransferLeader {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Split a region at a key, or in the middle of its data
    #[command(after_help = SPLIT_EXAMPLES)]
    SplitRegion {
        /// Region id
        region: u64,
        /// User key at which the right region starts [default: the middle of the data]
        key: Option<String>,
        /// Treat the key as a raw key of an API V1 cluster
        #[arg(long)]
        raw: bool,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Merge a region into its neighbour
    MergeRegion {
        /// Id of the region that ends
        region: u64,
        /// Id of the adjacent region that takes over its keys
        target: u64,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Explain where a region's replicas are: the rule that each serves, and any that cannot be met
    ExplainRegion {
        /// Region id
        region: u64,
    },
    /// List the regions with the most reads and writes, and the traffic of each store
    Hot {
        /// Maximum number of regions
        #[arg(long, default_value_t = 20)]
        limit: usize,
        /// Show the boundaries as raw keys
        #[arg(long)]
        raw: bool,
    },
    /// Add a replica of a region on a store
    ///
    /// If the region then has more than max-replicas, PD removes one again.
    #[command(visible_alias = "add-peer")]
    AddReplica {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Remove the replica of a region from a store
    ///
    /// If the region then has fewer than max-replicas, PD adds one again, possibly on the same
    /// store.
    #[command(visible_alias = "remove-peer")]
    RemoveReplica {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Get a timestamp from PD and show the offset of the local clock
    Timestamp,
    /// Show the GC coordinator, the GC safe point and the services that hold it back
    Gc,
    /// Compact a key range on all stores to reclaim the space of deleted data
    ///
    /// Stores also compact automatically after many deletions or when the disk is almost full. The
    /// duration depends on the amount of data.
    #[command(after_help = COMPACT_EXAMPLES)]
    Compact(CompactArgs),
    /// Compare the replicas of regions, and replace those that have diverged
    ///
    /// Every replica reads all data of its region, one region at a time. A replica that differs
    /// from a majority stops serving, and PD replaces it. Exits with an error unless all replicas
    /// agree.
    ConsistencyCheck {
        /// Region ids [default: all regions]
        #[arg(value_name = "REGION")]
        regions: Vec<u64>,
    },
    /// Destroy all data in a key range on every store, including all versions and locks
    ///
    /// The space is reclaimed immediately, except in blob files that have other values too. The
    /// data cannot be recovered. No client may read or write the range meanwhile.
    ///
    /// The bounds apply to transactional and raw keys alike; with --keyspace, to transactional
    /// ones. The command first reads the range and shows the number of keys on each store.
    UnsafeDestroyRange(DestroyRangeArgs),
    /// Show or change the configuration of a running server
    #[command(subcommand)]
    Config(ConfigOp),
    /// Show the metrics of a running server
    Metrics {
        /// Show only series whose name contains this text
        #[arg(default_value = "")]
        pattern: String,
    },
    /// Decode a key and show its escaped, hexadecimal and encoded forms
    Key {
        /// User key or encoded key
        key: String,
    },
    /// Create and check the TLS certificates of servers and clients
    ///
    /// This command works on local files and needs no cluster.
    #[command(after_help = cert::CERT_EXAMPLES)]
    Cert(cert::CertArgs),
    /// Grant roles to the names in client certificates, and audit or enforce them
    #[command(subcommand, after_help = access::ACCESS_EXAMPLES)]
    Access(access::AccessOp),
    /// Show how much of each store is encrypted at rest, rotate the keys, or rewrite old files
    #[command(subcommand, after_help = encryption::ENCRYPTION_EXAMPLES)]
    Encryption(encryption::EncryptionOp),
    /// Print a shell completion script
    Completions {
        /// Shell to generate the script for
        shell: Shell,
    },
    /// Write man pages and shell completions to a directory
    #[command(hide = true)]
    WriteManual {
        /// Output directory
        directory: PathBuf,
    },
}

const LOCKS_EXAMPLES: &str = "Examples:
  tikv-ctl locks                             the first 100 locks
  tikv-ctl locks a b --older-than 1m         locks from a to b that are at least 1 minute old
  tikv-ctl locks --txn 442531093651652609    locks of the transaction with this start timestamp";

const EXPLAIN_EXAMPLES: &str = "Examples:
  tikv-ctl explain-key a
  tikv-ctl --hex explain-key 7480000000000000ff2d --json";

const STATUS_CODES: &str = "Exit codes:
  0  healthy    no problems (\"whole\" in --json)
  3  degraded   there are problems, but all data stays available if any one more server fails
  4  at risk    all data is available, but one more server failure may change that
  5  down       some data is unavailable";

const REGIONS_EXAMPLES: &str = "Examples:
  tikv-ctl regions                      the first 100 regions
  tikv-ctl regions a b --limit 5000     regions with keys from a to b
  tikv-ctl regions --unhealthy          regions with a problem
  tikv-ctl regions --key a              the region of one key";

const INIT_EXAMPLES: &str = "Examples:
  tikv-ctl --pd 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379 init";

const TAKE_OVER_EXAMPLES: &str = "Examples:
  tikv-ctl --pd 10.0.1.1:2379,10.0.1.2:2379,10.0.1.3:2379 take-over --from 10.0.0.1:2379 --dry-run";

const HAND_BACK_EXAMPLES: &str = "Examples:
  tikv-ctl --pd 10.0.1.1:2379,10.0.1.2:2379,10.0.1.3:2379 hand-back --to 10.0.0.1:2379 --dry-run";

const DECOMMISSION_EXAMPLES: &str = "Examples:
  tikv-ctl decommission 4                    remove store 4 and wait until it is empty
  tikv-ctl decommission 10.0.0.4:20160       select the store by its address
  tikv-ctl decommission --destroyed 4        store 4 has lost its data: free its address
  tikv-ctl decommission --cancel 4           keep store 4";

const RECOVER_EXAMPLES: &str = "Examples:
  tikv-ctl recover --dry-run                       show the first step and what it may lose
  tikv-ctl --pd 10.0.0.1:2379 recover              continue with the servers that run
  tikv-ctl recover --stores 10.0.0.1:20180,...     restore a PD that has lost all its data";

const DRAIN_EXAMPLES: &str = "Examples:
  tikv-ctl drain 4               drain store 4 for 10 minutes
  tikv-ctl drain --for 1h 4      drain it for 1 hour
  tikv-ctl drain --end 4         end the drain";

const SPLIT_EXAMPLES: &str = "Examples:
  tikv-ctl split-region 12        split in the middle
  tikv-ctl split-region 12 k      split so that k is the first key of the right region";

const COMPACT_EXAMPLES: &str = "Examples:
  tikv-ctl compact                  all keys
  tikv-ctl compact a b --raw        raw keys from a to b";

/// The arguments of `playground`.
#[derive(Clone, Debug, Args)]
pub(crate) struct PlaygroundArgs {
    /// Number of servers
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub(crate) servers: u16,

    /// Directory that keeps the data and logs; existing data is reused [default: a temporary
    /// directory, removed on exit]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,

    /// First of the consecutive ports to use, to run beside another cluster [default: the standard
    /// ports, 2379 for PD]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1024..=65_000))]
    pub(crate) first_port: Option<u16>,

    /// Directory that contains tikv-server and pd-server [default: the directory of tikv-ctl]
    #[arg(long, value_name = "DIR")]
    pub(crate) programs: Option<PathBuf>,

    /// Also run this tidb-server on the cluster, and print the mysql command for it
    #[arg(long, value_name = "PATH")]
    pub(crate) tidb: Option<PathBuf>,

    /// Create certificates and a master key, and run with TLS, roles and encryption at rest
    #[arg(long)]
    pub(crate) secure: bool,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Flags::command().debug_assert();
        data::ShellLine::command().debug_assert();
    }

    #[test]
    fn advice_names_the_same_cluster() {
        let call = |arguments: &[&str]| {
            let words = [&["tikv-ctl", "store"], arguments].concat();
            Flags::parse_from(words).target.call()
        };
        assert_eq!(call(&["--timeout", "1s"]), "tikv-ctl");
        let all = [
            "--pd=a:1,b:2",
            "--keyspace=DEFAULT",
            "--ca-path=/my ca",
            "--cert-path=c",
            "--key-path=k",
        ];
        assert_eq!(
            call(&all),
            "tikv-ctl --pd 'a:1,b:2' --keyspace DEFAULT --ca-path '/my ca' --cert-path c --key-path k"
        );
    }

    #[test]
    fn tls_flags_require_each_other() {
        let parse = |arguments: &[&str]| Flags::try_parse_from(arguments).is_ok();
        assert!(!parse(&["tikv-ctl", "store", "--ca-path", "a"]));
        let all = ["--ca-path", "a", "--cert-path", "b", "--key-path", "c"];
        assert!(parse(&[&["tikv-ctl", "store"][..], &all[..]].concat()));
    }
}
