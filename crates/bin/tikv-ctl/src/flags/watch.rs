//! The command line of `watch`.

use std::path::PathBuf;

use clap::Args;
use online_config::{ReadableDuration, ReadableSize};

use super::bulk::RangeArgs;

pub(super) const WATCH_EXAMPLES: &str = "Examples:
  tikv-ctl watch config/mode --snapshot         the value of one key, then each change
  tikv-ctl watch --prefix user/ --json          one JSON document for each line
  tikv-ctl watch --prefix user/ --state pos --name indexer --hold 24h
                                                resume where the last run has ended

Exit codes:
  3  GC has removed changes after the position
  4  a range deletion, an ingest or a recovery has changed the range";

/// The arguments of `watch`.
#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    /// Watch only this key [default: all keys]
    #[arg(conflicts_with_all = ["prefix", "from", "to"])]
    pub(crate) key: Option<String>,
    #[command(flatten)]
    pub(crate) range: RangeArgs,
    /// Watch raw keys, which needs API V2 and --keyspace
    #[arg(long)]
    pub(crate) raw: bool,
    /// Start after this timestamp, time or age (10m) [default: now]
    #[arg(long, value_name = "TIME")]
    pub(crate) after: Option<String>,
    /// Start with all current pairs
    #[arg(long, conflicts_with = "after")]
    pub(crate) snapshot: bool,
    /// Exit when all changes up to this timestamp, time or age are printed
    #[arg(long, value_name = "TIME")]
    pub(crate) until: Option<String>,
    /// Also print the value before each change
    #[arg(long, conflicts_with = "raw")]
    pub(crate) previous: bool,
    /// Print each change as soon as it arrives: at least once, and in any order
    #[arg(long)]
    pub(crate) early: bool,
    /// Save the position in this file, which belongs to one range; if it exists, resume there
    /// instead of at the usual start
    #[arg(long, value_name = "FILE")]
    pub(crate) state: Option<PathBuf>,
    /// Keep GC from passing the position for this long after the command has ended
    #[arg(long, value_name = "TIME", requires = "name")]
    pub(crate) hold: Option<ReadableDuration>,
    /// Name of the hold; a later watch with this name takes it over
    #[arg(long, requires = "hold")]
    pub(crate) name: Option<String>,
    /// Memory for the changes that wait to be put in order [default: 256MiB]
    #[arg(long, value_name = "SIZE")]
    pub(crate) buffer: Option<ReadableSize>,
}
