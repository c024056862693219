//! The command line, and the same words in the shell.

use std::borrow::Cow;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;
use online_config::ReadableDuration;

use crate::key::KeyForm;
use crate::playground::PlaygroundArgs;

/// Looks into a cluster and changes its data.
///
/// Keys and values are text with escapes (\n, \377, \xff) unless --hex is given. What is printed can be
/// typed again.
#[derive(Debug, Parser)]
#[command(name = "tikv-ctl", version)]
pub(crate) struct Flags {
    #[command(flatten)]
    pub(crate) target: Target,

    #[command(flatten)]
    pub(crate) style: Style,

    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Which cluster, and how to reach it.
#[derive(Clone, Debug, Args)]
pub(crate) struct Target {
    /// Placement drivers, separated by commas
    #[arg(
        long,
        visible_alias = "pd-endpoints",
        value_name = "HOST:PORT",
        value_delimiter = ',',
        default_value = PD_DEFAULT,
        global = true
    )]
    pub(crate) pd: Vec<String>,

    /// The status address of a store, for config and metrics [default: that of the only store]
    #[arg(long, value_name = "HOST:PORT", global = true)]
    pub(crate) status_addr: Option<String>,

    /// The keyspace to work in, where the cluster runs API V2 (as in DEFAULT)
    #[arg(long, value_name = "NAME", global = true)]
    pub(crate) keyspace: Option<String>,

    /// The longest wait for one request
    #[arg(long, value_name = "TIME", default_value = "10s", global = true)]
    pub(crate) timeout: ReadableDuration,

    /// The PEM file of the authorities to trust; with --cert-path and --key-path it turns TLS on
    #[arg(long, value_name = "FILE", requires_all = ["cert_path", "key_path"], global = true)]
    pub(crate) ca_path: Option<PathBuf>,

    /// The PEM file of this tool's certificate
    #[arg(long, value_name = "FILE", requires_all = ["ca_path", "key_path"], global = true)]
    pub(crate) cert_path: Option<PathBuf>,

    /// The PEM file of the certificate's private key
    #[arg(long, value_name = "FILE", requires_all = ["ca_path", "cert_path"], global = true)]
    pub(crate) key_path: Option<PathBuf>,
}

/// Where a placement driver is if nobody says otherwise.
const PD_DEFAULT: &str = "127.0.0.1:2379";

impl Target {
    /// This program with the options that lead to the same cluster, as a person types it.
    pub(crate) fn call(&self) -> String {
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let pd = self.pd.join(",");
        let options = [
            ("--pd", Some(pd).filter(|pd| pd != PD_DEFAULT)),
            ("--keyspace", self.keyspace.clone()),
            ("--ca-path", path(&self.ca_path)),
            ("--cert-path", path(&self.cert_path)),
            ("--key-path", path(&self.key_path)),
        ];
        let mut call = "tikv-ctl".to_owned();
        for (name, value) in options {
            if let Some(value) = value {
                let value = shlex::try_quote(&value).unwrap_or(Cow::Borrowed(&value));
                call = format!("{call} {name} {value}");
            }
        }
        call
    }
}

/// How to read arguments and write answers.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Style {
    /// Answer in JSON, one document a command
    #[arg(long, global = true)]
    pub(crate) json: bool,

    /// Keys and values on the command line are hexadecimal digits
    #[arg(long, global = true)]
    hex: bool,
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

/// What to do.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Whether the cluster is well: a verdict, what is wrong, what to do next
    #[command(after_help = STATUS_CODES)]
    Status,
    /// Start a cluster on this machine to try things with; it ends with this program
    ///
    /// Three servers keep three replicas of everything. One that is killed comes back after some seconds.
    Playground(PlaygroundArgs),
    /// Work on keys without transactions
    #[command(subcommand)]
    Raw(RawOp),
    /// Work on keys, each command in a transaction of its own
    #[command(subcommand)]
    Txn(TxnOp),
    /// Type commands one after the other, also inside a transaction
    ///
    /// Reads lines from standard input; without a terminal it stops at the first that fails. A word
    /// with a backslash or a blank is quoted: get 'a\x00b'.
    Shell,
    /// Everything that is stored about a key: lock, records, values
    Mvcc {
        /// The key, as clients see it
        key: String,
    },
    /// The locks of a range: whose they are, how old, how long they count
    ///
    /// Nothing is resolved or changed.
    #[command(after_help = LOCKS_EXAMPLES)]
    Locks(LocksArgs),
    /// Why a key is blocked, and where it lives: the lock, what became of its transaction, who waits, what to do
    ///
    /// Nothing is resolved or changed.
    #[command(after_help = EXPLAIN_EXAMPLES)]
    ExplainKey {
        /// The key, as clients see it
        key: String,
    },
    /// The stores of the cluster
    Store {
        /// Only this one
        id: Option<u64>,
    },
    /// Takes a store out of the cluster: others get its replicas, and then its server can be stopped
    ///
    /// It shows how far that is, and ends when the store is empty. Ctrl-C ends only the showing.
    #[command(after_help = DECOMMISSION_EXAMPLES)]
    Decommission(DecommissionArgs),
    /// Has a store lead nothing for a while, so that a restart of its server disturbs nobody
    ///
    /// Its replicas stay and are kept up to date. Regions that have no other replica stay led by it.
    #[command(after_help = DRAIN_EXAMPLES)]
    Drain(DrainArgs),
    /// The placement drivers: who leads, who answers
    Members {
        #[command(subcommand)]
        op: Option<MembersOp>,
    },
    /// The region of a key
    Region {
        /// The key, as clients see it
        key: String,
        /// The region's boundaries hold raw keys: the cluster serves raw keys in API V1
        #[arg(long)]
        raw: bool,
    },
    /// The regions in the order of their keys: who leads them, where their replicas are, whether they are well
    ///
    /// A region that is not `ok` has the worst that is wrong with it: `no-leader`, `peer-down` (a replica does not
    /// answer), `few-voters`, `joint-state` (a change of its replicas is half done) or `peer-pending` (a replica lags
    /// behind).
    #[command(after_help = REGIONS_EXAMPLES)]
    Regions(RegionsArgs),
    /// Has another store lead a region
    TransferLeader {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        patience: WaitArgs,
    },
    /// Splits a region, at a key or in the middle of its data
    #[command(after_help = SPLIT_EXAMPLES)]
    SplitRegion {
        /// The id of the region
        region: u64,
        /// The first key of the right part, as clients see it [default: in the middle]
        key: Option<String>,
        /// The region holds raw keys: the cluster serves raw keys in API V1
        #[arg(long)]
        raw: bool,
        #[command(flatten)]
        patience: WaitArgs,
    },
    /// Gives a region one more replica, on a store that has none
    ///
    /// Where the region has more than it should afterwards, the placement driver takes one away again.
    #[command(visible_alias = "add-peer")]
    AddReplica {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        patience: WaitArgs,
    },
    /// Takes the replica of a region away from a store
    ///
    /// Where the region has fewer than it should afterwards, the placement driver adds one again, perhaps on the same
    /// store.
    #[command(visible_alias = "remove-peer")]
    RemoveReplica {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        patience: WaitArgs,
    },
    /// A new timestamp of the cluster, and how far this machine's clock is from it
    Timestamp,
    /// Who collects old versions, and what holds the safe point
    Gc,
    /// Has the stores rewrite their files without what was deleted, so that its space comes back
    ///
    /// They do that by themselves when much was deleted or the disk is almost full. It takes as long as there is data.
    #[command(after_help = COMPACT_EXAMPLES)]
    Compact(CompactArgs),
    /// Destroys everything in a range, on every store, with all versions and locks
    ///
    /// The space comes back at once. Nobody may read or write the range meanwhile, and nothing brings it back. Raw keys
    /// of API V1 that lie between the bounds go as well.
    UnsafeDestroyRange {
        /// The first key
        start: String,
        /// The key behind the last
        end: String,
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
    /// Settings of a running server
    #[command(subcommand)]
    Config(ConfigOp),
    /// Figures of a running server
    Metrics {
        /// Only series whose name contains this
        #[arg(default_value = "")]
        pattern: String,
    },
    /// A key in all its forms, and what it means
    Key {
        /// The key: as clients see it, or as it is stored
        key: String,
    },
    /// Prints a script that completes commands in a shell
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Writes manual pages and completions for shells into a directory
    #[command(hide = true)]
    WriteManual {
        /// The directory
        directory: PathBuf,
    },
}

const LOCKS_EXAMPLES: &str = "Examples:
  tikv-ctl locks                             the first hundred locks there are
  tikv-ctl locks a b --older-than 1m         of keys from a to b, of transactions that began a minute ago
  tikv-ctl locks --txn 442531093651652609    of one transaction, by its start timestamp";

const EXPLAIN_EXAMPLES: &str = "Examples:
  tikv-ctl explain-key a
  tikv-ctl --hex explain-key 7480000000000000ff2d --json";

const STATUS_CODES: &str = "The exit code tells the verdict:
  0  whole      nothing is wrong
  3  degraded   something is wrong; everything is served, and would be with any one server less
  4  at risk    everything is served; with one server less something may not be
  5  down       something is not served";

const REGIONS_EXAMPLES: &str = "Examples:
  tikv-ctl regions                      the first hundred regions
  tikv-ctl regions a b --limit 5000     those with keys from a to b
  tikv-ctl regions --unhealthy          what needs a look
  tikv-ctl regions --key a              the region of one key";

const DECOMMISSION_EXAMPLES: &str = "Examples:
  tikv-ctl decommission 4                    until it is empty
  tikv-ctl decommission 10.0.0.4:20160       the same, by its address
  tikv-ctl decommission --cancel 4           it stays after all";

const DRAIN_EXAMPLES: &str = "Examples:
  tikv-ctl drain 4               for ten minutes at most
  tikv-ctl drain --for 1h 4      for longer work
  tikv-ctl drain --end 4         it is back";

const SPLIT_EXAMPLES: &str = "Examples:
  tikv-ctl split-region 12        in the middle
  tikv-ctl split-region 12 k      k and what follows become a region of their own";

const COMPACT_EXAMPLES: &str = "Examples:
  tikv-ctl compact                  everything
  tikv-ctl compact a b --raw        raw keys from a to b";

/// Which store is to go.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct DecommissionArgs {
    /// Its id or its address
    pub(crate) store: String,
    /// Take it back: the store stays
    #[arg(long, conflicts_with = "no_wait")]
    pub(crate) cancel: bool,
    /// Only begin
    #[arg(long)]
    pub(crate) no_wait: bool,
}

/// Which store is to lead nothing.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct DrainArgs {
    /// Its id or its address
    pub(crate) store: String,
    /// When it may lead again by itself; with 0s only --end ends it
    #[arg(long = "for", value_name = "TIME", default_value = "10m")]
    pub(crate) limit: ReadableDuration,
    /// Let it lead again
    #[arg(long, conflicts_with_all = ["limit", "no_wait"])]
    pub(crate) end: bool,
    /// Only begin
    #[arg(long)]
    pub(crate) no_wait: bool,
}

/// Changes of the placement drivers.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum MembersOp {
    /// Takes one out for good, whether it runs or not
    Remove {
        /// As `members` shows it
        name: String,
    },
    /// Has this one lead
    Lead {
        /// As `members` shows it
        name: String,
    },
}

/// What to compact.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct CompactArgs {
    /// The first key
    #[arg(default_value = "")]
    pub(crate) start: String,
    /// The key behind the last [default: no bound]
    pub(crate) end: Option<String>,
    /// The bounds are raw keys
    #[arg(long)]
    pub(crate) raw: bool,
    /// Only this column family: default, lock or write
    #[arg(long, value_name = "NAME", default_value = "")]
    pub(crate) cf: String,
}

/// Which locks.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct LocksArgs {
    /// The first key
    #[arg(default_value = "")]
    pub(crate) start: String,
    /// The key behind the last [default: no bound]
    pub(crate) end: Option<String>,
    /// Only of transactions that began so long ago, as in 30s
    #[arg(long, value_name = "TIME")]
    pub(crate) older_than: Option<ReadableDuration>,
    /// Only of the transaction with this start timestamp
    #[arg(long, value_name = "START_TS")]
    pub(crate) txn: Option<u64>,
    /// The most locks to show
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) limit: u32,
}

/// Which regions.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct RegionsArgs {
    /// The first key
    #[arg(default_value = "")]
    pub(crate) start: String,
    /// The key behind the last [default: no bound]
    pub(crate) end: Option<String>,
    /// Only those with a replica on this store
    #[arg(long, value_name = "ID")]
    pub(crate) store: Option<u64>,
    /// Only those that are not ok
    #[arg(long)]
    pub(crate) unhealthy: bool,
    /// Only the one that holds this key
    #[arg(long, conflicts_with_all = ["start", "end"])]
    pub(crate) key: Option<String>,
    /// The most regions to show
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) limit: u32,
    /// Keys are raw ones: the cluster serves raw keys in API V1
    #[arg(long)]
    pub(crate) raw: bool,
}

/// A region on a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Args)]
pub(crate) struct Place {
    /// The id of the region
    pub(crate) region: u64,
    /// The id of the store
    pub(crate) store: u64,
}

/// How long to wait for a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Args)]
pub(crate) struct WaitArgs {
    /// The longest wait until it is done; with 0s it is only asked for
    #[arg(long, value_name = "TIME", default_value = "10m")]
    pub(crate) wait: ReadableDuration,
}

/// Commands on raw keys.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum RawOp {
    /// Reads one key
    Get { key: String },
    /// Writes one key
    Put {
        key: String,
        value: String,
        /// Seconds until the key is gone; needs a cluster with TTL
        #[arg(long, value_name = "SECONDS", default_value_t = 0)]
        ttl: u64,
    },
    /// Removes one key
    Delete {
        key: String,
        /// From this column family: default, lock or write
        #[arg(long, value_name = "NAME", default_value = "default")]
        cf: String,
    },
    /// Removes the keys of a range
    DeleteRange {
        /// The first key
        start: String,
        /// The key behind the last
        end: String,
    },
    /// Reads the keys of a range
    Scan(ScanArgs),
    /// Writes a key if it has the value that is expected
    CompareAndSwap {
        key: String,
        value: String,
        /// The expected value; without it the key must be absent
        #[arg(long)]
        previous: Option<String>,
    },
    /// Seconds until a key is gone
    Ttl { key: String },
}

/// Commands on transactional keys.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum TxnOp {
    /// Reads one key
    Get { key: String },
    /// Writes one key
    Put { key: String, value: String },
    /// Writes one key that must not exist
    Insert { key: String, value: String },
    /// Removes one key
    Delete { key: String },
    /// Reads the keys of a range
    Scan(ScanArgs),
}

/// A range to read.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct ScanArgs {
    /// The first key
    #[arg(default_value = "")]
    pub(crate) start: String,
    /// The key behind the last [default: no bound]
    pub(crate) end: Option<String>,
    /// The most keys to read
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10240))]
    pub(crate) limit: u32,
    /// From the end of the range to its start
    #[arg(long)]
    pub(crate) reverse: bool,
    /// Leave values out
    #[arg(long)]
    pub(crate) keys_only: bool,
}

/// Commands on settings.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigOp {
    /// Prints them
    Show {
        /// Only keys that contain this
        #[arg(default_value = "")]
        pattern: String,
    },
    /// Changes some that may change while the server runs
    Set {
        /// As in log.level=debug
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = assignment)]
        changes: Vec<(String, String)>,
    },
}

fn assignment(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("a setting is key=value".to_owned()),
    }
}

/// A line in the shell.
#[derive(Debug, Parser)]
#[command(multicall = true, disable_help_flag = true)]
pub(crate) struct ShellLine {
    #[command(subcommand)]
    pub(crate) command: ShellCommand,
}

/// The words of the shell.
#[derive(Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum ShellCommand {
    /// Begin a transaction; the commands without `raw` are in it until commit or rollback
    Begin {
        /// Lock keys when they are written, instead of looking for conflicts at the end
        #[arg(long)]
        pessimistic: bool,
    },
    /// Make the transaction's changes visible
    Commit,
    /// Forget the transaction's changes
    Rollback,
    /// Lock keys in the transaction without writing them
    Lock {
        #[arg(required = true)]
        keys: Vec<String>,
    },
    /// Work on keys without transactions
    #[command(subcommand)]
    Raw(RawOp),
    #[command(flatten)]
    Txn(TxnOp),
    /// Leave; an open transaction is rolled back
    #[command(visible_alias = "quit")]
    Exit,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;
    use test_case::test_case;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Flags::command().debug_assert();
        ShellLine::command().debug_assert();
    }

    fn shell(line: &[&str]) -> Option<ShellCommand> {
        ShellLine::try_parse_from(line)
            .ok()
            .map(|line| line.command)
    }

    #[test]
    fn the_shell_knows_its_words() {
        let get = TxnOp::Get {
            key: "a".to_owned(),
        };
        assert_eq!(shell(&["get", "a"]), Some(ShellCommand::Txn(get)));
        let get = RawOp::Get {
            key: "a".to_owned(),
        };
        assert_eq!(shell(&["raw", "get", "a"]), Some(ShellCommand::Raw(get)));
        assert_eq!(
            shell(&["begin", "--pessimistic"]),
            Some(ShellCommand::Begin { pessimistic: true })
        );
        assert_eq!(shell(&["quit"]), Some(ShellCommand::Exit));
    }

    #[test_case(&["get"]; "no key")]
    #[test_case(&["put", "a"]; "no value")]
    #[test_case(&["scan", "a", "b", "--limit", "0"]; "nothing to read")]
    #[test_case(&["scan", "a", "b", "--limit", "10241"]; "more than the client reads")]
    #[test_case(&["dance"]; "no such word")]
    fn the_shell_refuses(line: &[&str]) {
        assert_eq!(shell(line), None);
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
    fn certificates_come_together() {
        let parse = |arguments: &[&str]| Flags::try_parse_from(arguments).is_ok();
        assert!(!parse(&["tikv-ctl", "store", "--ca-path", "a"]));
        let all = ["--ca-path", "a", "--cert-path", "b", "--key-path", "c"];
        assert!(parse(&[&["tikv-ctl", "store"][..], &all[..]].concat()));
    }
}
