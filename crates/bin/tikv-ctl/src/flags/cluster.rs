//! The arguments of the commands that inspect or change stores, regions and settings.

use clap::{Args, Subcommand};
use online_config::ReadableDuration;

/// The arguments of `init`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct InitArgs {
    /// How long to wait for the servers
    #[arg(long, value_name = "TIME", default_value = "10m")]
    pub(crate) wait: ReadableDuration,
    /// Found no cluster after this time, such as 2030-01-02T15:04:05Z; for a job that may run again
    #[arg(long, value_name = "DATE")]
    pub(crate) not_after: Option<jiff::Timestamp>,
}

/// The arguments of `take-over`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct TakeOverArgs {
    /// Client addresses of TiKV's PD
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    pub(crate) from: Vec<String>,
    #[command(flatten)]
    pub(crate) options: MoveOptions,
}

/// The arguments of `hand-back`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct HandBackArgs {
    /// Client addresses of TiKV's PD
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    pub(crate) to: Vec<String>,
    #[command(flatten)]
    pub(crate) options: MoveOptions,
}

/// The options of a move between two PDs, in either direction.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct MoveOptions {
    /// Convert everything, show what forbids the move and what it leaves behind, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// How long to wait until the other PD serves and reports the same
    #[arg(long, value_name = "TIME", default_value = "5m")]
    pub(crate) wait: ReadableDuration,
}

/// The arguments of `decommission`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct DecommissionArgs {
    /// Id or address of the store
    pub(crate) store: String,
    /// Cancel the decommission and keep the store
    #[arg(long, conflicts_with = "no_wait")]
    pub(crate) cancel: bool,
    /// Start the decommission and exit without waiting
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// The store's data is lost for good: free its address at once, remove its PD member, and
    /// replace its replicas as soon as a server has room; this cannot be cancelled
    #[arg(long, visible_alias = "force", conflicts_with = "cancel")]
    pub(crate) destroyed: bool,
}

/// The arguments of `recover`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct RecoverArgs {
    /// Status addresses of all surviving stores; needed only if PD has lost all its data
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub(crate) stores: Vec<String>,
    /// Ids of the stores that are lost [default: all that do not respond]
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    pub(crate) failed: Vec<u64>,
    /// Continue even if a key range has no replica left, and so loses all its data
    #[arg(long)]
    pub(crate) allow_empty_ranges: bool,
    /// Continue even if that destroys the replicas which a store keeps after reporting data loss
    #[arg(long)]
    pub(crate) discard_lost_writes: bool,
    /// Only let PD schedule again, after you have restored its settings and placement rules
    #[arg(long, conflicts_with_all = ["stores", "dry_run"])]
    pub(crate) resume_scheduling: bool,
    /// Show the next step and what it may lose, and change nothing
    #[arg(long, conflicts_with = "yes")]
    pub(crate) dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
}

/// The arguments of `drain`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct DrainArgs {
    /// Id or address of the store
    pub(crate) store: String,
    /// How long the store stays drained; 0s means until --end
    #[arg(long = "for", value_name = "TIME", default_value = "10m")]
    pub(crate) limit: ReadableDuration,
    /// End the drain and allow leaders on the store again
    #[arg(long, conflicts_with_all = ["limit", "no_wait"])]
    pub(crate) end: bool,
    /// Start the drain and exit without waiting
    #[arg(long)]
    pub(crate) no_wait: bool,
}

/// The subcommands of `members`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum MembersOp {
    /// Remove a PD member permanently, whether it is running or not
    Remove {
        /// Name of the member, as listed by `members`
        name: String,
    },
    /// Transfer the PD leadership to a member
    Lead {
        /// Name of the member, as listed by `members`
        name: String,
    },
}

/// The arguments of `unsafe-destroy-range`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct DestroyRangeArgs {
    /// Start key (inclusive)
    pub(crate) start: String,
    /// End key (exclusive)
    pub(crate) end: String,
    /// Skip the count, for a range that is unreadable or a store that cannot count. Under API
    /// V1, raw keys that share their first 8 bytes with END may then be destroyed too
    #[arg(long)]
    pub(crate) no_count: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub(crate) yes: bool,
}

/// The arguments of `compact`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct CompactArgs {
    /// Start key (inclusive)
    #[arg(default_value = "")]
    pub(crate) start: String,
    /// End key (exclusive) [default: unbounded]
    pub(crate) end: Option<String>,
    /// Treat the bounds as raw keys
    #[arg(long)]
    pub(crate) raw: bool,
    /// Compact only this column family: default, lock or write
    #[arg(long, value_name = "NAME", default_value = "")]
    pub(crate) cf: String,
}

/// The arguments of `locks`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct LocksArgs {
    /// Start key (inclusive)
    #[arg(default_value = "")]
    pub(crate) start: String,
    /// End key (exclusive) [default: unbounded]
    pub(crate) end: Option<String>,
    /// Show only locks of transactions at least this old, for example 30s
    #[arg(long, value_name = "TIME")]
    pub(crate) older_than: Option<ReadableDuration>,
    /// Show only locks of the transaction with this start timestamp
    #[arg(long, value_name = "START_TS")]
    pub(crate) txn: Option<u64>,
    /// Maximum number of locks to show
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) limit: u32,
}

/// The arguments of `regions`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct RegionsArgs {
    /// Start key (inclusive)
    #[arg(default_value = "")]
    pub(crate) start: String,
    /// End key (exclusive) [default: unbounded]
    pub(crate) end: Option<String>,
    /// Show only regions with a replica on this store
    #[arg(long, value_name = "ID")]
    pub(crate) store: Option<u64>,
    /// Show only regions whose health is not ok
    #[arg(long)]
    pub(crate) unhealthy: bool,
    /// Show only the region that contains this key
    #[arg(long, conflicts_with_all = ["start", "end"])]
    pub(crate) key: Option<String>,
    /// Maximum number of regions to show
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) limit: u32,
    /// Treat keys as raw keys of an API V1 cluster
    #[arg(long)]
    pub(crate) raw: bool,
}

/// A region and a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Args)]
pub(crate) struct Place {
    /// Region id
    pub(crate) region: u64,
    /// Store id
    pub(crate) store: u64,
}

/// The timeout of a region change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Args)]
pub(crate) struct WaitArgs {
    /// How long to wait for the change; 0s only creates the PD operator
    #[arg(long, value_name = "TIME", default_value = "10m")]
    pub(crate) wait: ReadableDuration,
}

/// The subcommands of `config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigOp {
    /// Show the configuration of a running server
    Show {
        /// Show only config keys that contain this text
        #[arg(default_value = "")]
        pattern: String,
    },
    /// Change config keys that support online changes
    Set {
        /// Assignments, for example log.level=debug
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = assignment)]
        changes: Vec<(String, String)>,
        /// Leave the configuration file as it is, so that the change ends with a restart
        #[arg(long)]
        no_persist: bool,
    },
}

fn assignment(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("expected key=value".to_owned()),
    }
}
