//! The command line of `backup`, `log`, `restore`, `undo`, `import` and `export`.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use online_config::{ReadableDuration, ReadableSize};

/// The default of `storage.max-write-size`. The stores can read every value up to that setting.
const IMPORT_VALUE_SIZE_MAX: ReadableSize = ReadableSize(8 << 20);

/// The commands that move data in bulk.
#[derive(Debug, Subcommand)]
pub(crate) enum BulkCommand {
    /// Back up a running cluster, a keyspace or a key range
    ///
    /// It takes transactional keys, raw keys and the definitions of keyspaces. Transactional data
    /// is backed up at one timestamp. Raw data has no snapshot: each region is read at its own
    /// moment. After an interruption, the same command resumes.
    #[command(after_help = BACKUP_EXAMPLES, subcommand_negates_reqs = true)]
    Backup(BackupArgs),
    /// Back up all changes continuously, for a restore to any point in time
    #[command(subcommand, after_help = LOG_EXAMPLES)]
    Log(LogOp),
    /// Restore a backup, and the incremental backups on top of it
    ///
    /// It creates the keyspaces that the cluster lacks, and matches the others by name. It fails if
    /// a client writes a restored transactional key meanwhile. Of two writes to a raw key, the
    /// later one stays. After an interruption, the same command resumes.
    #[command(after_help = RESTORE_EXAMPLES)]
    Restore(RestoreArgs),
    /// Return a prefix, a range or a keyspace of the running cluster to a past time
    ///
    /// It shows how many keys it will add, change and delete, and asks before it writes. The past
    /// comes from the versions that GC has kept, or else from the running log. It touches no other
    /// key, and writes in several transactions. It fails if a client writes a transactional key of
    /// the range meanwhile. Of two writes to a raw key, the later one stays. After an interruption,
    /// repeat it with the timestamp that it has shown.
    #[command(after_help = UNDO_EXAMPLES)]
    Undo(UndoArgs),
    /// Load key-value pairs from a JSON Lines, CSV or TSV file by SST ingest
    ///
    /// The file is checked before anything is written, and must not change during the import.
    /// Unless its keys ascend, it is sorted, which needs twice its size in TMPDIR. Of several
    /// values for one key, the last is kept.
    Import(ImportArgs),
    /// Write the key-value pairs of a range to a JSON Lines, CSV or TSV file
    Export(ExportArgs),
}

const BACKUP_EXAMPLES: &str = "Examples:
  tikv-ctl backup monday --keep-barrier 25h     into a directory of this machine
  tikv-ctl backup tuesday --since monday        only the changes since then
  tikv-ctl backup 's3://bucket/monday?region=eu-west-1'
  tikv-ctl backup verify monday                 check the files, without a cluster";

const LOG_EXAMPLES: &str = "Examples:
  tikv-ctl log start s3://bucket/log            take a base backup, and start the log
  tikv-ctl log status                           the times that can be restored
  tikv-ctl restore s3://bucket/log --to-time 2026-03-01T14:30:00Z";

/// The subcommands of `log`.
#[derive(Debug, Subcommand)]
pub(crate) enum LogOp {
    /// Start the log and take a base backup; if that log is running, take another base
    ///
    /// The stores write to the destination themselves, so a directory must be shared by all
    /// machines. Under API V1 the log has only transactional keys. A running log also takes over
    /// the credentials and the schedule of the command.
    Start {
        /// Shared directory, or a URL with s3://, gcs:// or azure://
        destination: String,
        #[command(flatten)]
        range: RangeArgs,
        /// Have the cluster delete what only older times need, for example 7d; 0s keeps all
        #[arg(long, value_name = "TIME")]
        retention: Option<ReadableDuration>,
        /// Have the cluster take a base this often; 0s takes none [default with --retention: 1d]
        #[arg(long, value_name = "TIME")]
        base_interval: Option<ReadableDuration>,
        #[command(flatten)]
        key: KeyArgs,
    },
    /// Show the state and the lag of the log, and the times that it can restore
    Status,
    /// Pause the log; it can be resumed for a day, and holds GC back meanwhile
    Pause,
    /// Resume the log, and wait until it has caught up
    Resume,
    /// End the log for good; what it has stored stays restorable
    Stop,
    /// Delete the bases and the changes that only earlier times need; needs no cluster
    Truncate {
        /// Directory, or a URL with s3://, gcs:// or azure://
        source: String,
        /// The earliest timestamp, time or age (7d) that must stay restorable
        #[arg(long, value_name = "TIME")]
        until: String,
        #[command(flatten)]
        key: KeyArgs,
    },
    /// Check that a log is complete and equals its source, and describe it; needs no cluster
    Verify {
        /// Directory, or a URL with s3://, gcs:// or azure://
        source: String,
        #[command(flatten)]
        key: KeyArgs,
    },
}

const RESTORE_EXAMPLES: &str = "Examples:
  tikv-ctl restore monday tuesday               a full backup and an incremental one
  tikv-ctl --keyspace shop restore monday       one keyspace of a backup
  tikv-ctl restore log --to-time 2026-03-01T14:30:00Z
  tikv-ctl restore --abandon                    give up an interrupted restore";

/// The range that a command reads.
#[derive(Clone, Debug, Args)]
pub(crate) struct RangeArgs {
    /// Only keys with this prefix
    #[arg(long, conflicts_with_all = ["from", "to"])]
    pub(crate) prefix: Option<String>,
    /// Start key (inclusive)
    #[arg(long, value_name = "KEY")]
    pub(crate) from: Option<String>,
    /// End key (exclusive)
    #[arg(long, value_name = "KEY")]
    pub(crate) to: Option<String>,
}

/// The key of an encrypted backup.
#[derive(Clone, Debug, Args)]
pub(crate) struct KeyArgs {
    /// File with the backup's AES key, as 32, 48 or 64 hexadecimal digits
    #[arg(long, value_name = "FILE")]
    pub(crate) key_file: Option<PathBuf>,
}

/// The arguments of `backup`.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    pub(crate) op: Option<BackupOp>,
    /// Directory on this machine, or a URL with s3://, gcs:// or azure://
    #[arg(required = true)]
    pub(crate) destination: Option<String>,
    /// Only raw keys
    #[arg(long)]
    pub(crate) raw: bool,
    /// Only transactional keys
    #[arg(long, conflicts_with = "raw")]
    pub(crate) txn: bool,
    #[command(flatten)]
    pub(crate) range: RangeArgs,
    /// Succeed although no key matches
    #[arg(long)]
    pub(crate) allow_empty: bool,
    /// Back up only the changes since this earlier backup of the same keys
    #[arg(long, value_name = "BACKUP")]
    pub(crate) since: Option<String>,
    /// Keep old versions for this long, so that a later backup can use --since
    #[arg(long, value_name = "TIME", conflicts_with = "raw")]
    pub(crate) keep_barrier: Option<ReadableDuration>,
    /// Limit on the bytes of files per second, for example 50MiB
    #[arg(long, value_name = "SIZE")]
    pub(crate) rate_limit: Option<ReadableSize>,
    /// Compression of the files
    #[arg(long, value_enum, default_value_t = Compression::Zstd)]
    pub(crate) compression: Compression,
    #[command(flatten)]
    pub(crate) key: KeyArgs,
}

/// The subcommands of `backup`.
#[derive(Debug, Subcommand)]
pub(crate) enum BackupOp {
    /// Check that a backup is complete and unaltered, and describe it; needs no cluster
    Verify {
        /// Directory on this machine, or a URL with s3://, gcs:// or azure://
        source: String,
        #[command(flatten)]
        key: KeyArgs,
    },
}

/// The compression of backup files.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Compression {
    /// Smallest files
    Zstd,
    /// Least CPU time
    Lz4,
    /// Like lz4
    Snappy,
}

/// The arguments of `restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// A full backup, followed by its incremental backups in order
    #[arg(required_unless_present = "abandon", value_name = "BACKUP")]
    pub(crate) sources: Vec<String>,
    /// Restore a log of `log start` as of this timestamp, time or age (10m), or `latest`
    #[arg(long, value_name = "TIME", conflicts_with = "abandon")]
    pub(crate) to_time: Option<String>,
    /// Restore a time at which the log is incomplete for a deleted or ingested range, and name it
    #[arg(long, requires = "to_time")]
    pub(crate) allow_gaps: bool,
    /// Restore although the range has data; keys that no backup has stay. No effect with --to-time
    #[arg(long)]
    pub(crate) overwrite: bool,
    /// Check only that the files exist; a damaged one then stops the restore halfway
    #[arg(long)]
    pub(crate) skip_verify: bool,
    /// Restore only this keyspace of the backup; with --keyspace, under that name
    #[arg(long, value_name = "NAME")]
    pub(crate) from_keyspace: Option<String>,
    /// Keep the keyspace id of each key, whichever name it has in this cluster
    #[arg(long, conflicts_with = "from_keyspace")]
    pub(crate) keep_keyspace_ids: bool,
    /// Has no effect, because every restore gives its pairs new timestamps
    #[arg(long)]
    pub(crate) new_timestamps: bool,
    /// Give up all unfinished restores; the data that they have loaded stays
    #[arg(long, conflicts_with_all = ["sources", "overwrite", "skip_verify", "from_keyspace", "keep_keyspace_ids", "new_timestamps"])]
    pub(crate) abandon: bool,
    #[command(flatten)]
    pub(crate) key: KeyArgs,
}

const UNDO_EXAMPLES: &str = "Examples:
  tikv-ctl undo --prefix cust/ --to-time 5m --dry-run
  tikv-ctl --keyspace shop undo --to-time 2026-03-01T14:30:00Z";

/// The arguments of `undo`.
#[derive(Debug, Args)]
pub(crate) struct UndoArgs {
    /// The timestamp, time or age (10m) to return to
    #[arg(long, value_name = "TIME")]
    pub(crate) to_time: String,
    #[command(flatten)]
    pub(crate) range: RangeArgs,
    /// Undo raw keys instead of transactional ones, which needs API V2 and a log
    #[arg(long)]
    pub(crate) raw: bool,
    /// Undo the transactional keys under API V1 although the range has raw keys, or no others
    #[arg(long, conflicts_with = "raw")]
    pub(crate) txn: bool,
    /// Read the past from this log, which may be stopped or of another cluster
    #[arg(long, value_name = "DEST")]
    pub(crate) log: Option<String>,
    #[command(flatten)]
    pub(crate) key: KeyArgs,
    /// Use a log without comparing it with the digests of its source
    #[arg(long)]
    pub(crate) skip_verify: bool,
    /// Only show the numbers of keys
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Skip the confirmation
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) yes: bool,
}

/// A file of key-value pairs.
#[derive(Clone, Debug, Args)]
pub(crate) struct PairsArgs {
    /// Path of the file, or - for standard input or output
    pub(crate) file: PathBuf,
    /// Format of the file [default: by its extension]
    #[arg(long, value_enum)]
    pub(crate) format: Option<PairFormat>,
    /// Character between the columns, or tab [default: tab in TSV; in CSV, detected or a comma]
    #[arg(long, value_name = "CHAR", value_parser = parse_separator)]
    pub(crate) separator: Option<u8>,
}

fn parse_separator(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | b"\\t" | b"\t" => Ok(b'\t'),
        // Quotes and apostrophes have a meaning in a field.
        [b'"' | b'\''] => Err("a quote cannot be the separator"),
        [byte] if byte.is_ascii_punctuation() || *byte == b' ' => Ok(*byte),
        _ => Err("expected one punctuation character, a space, or the word tab"),
    }
}

/// How `import` reads a CSV or TSV file.
#[derive(Debug, Default, PartialEq, Args)]
pub(crate) struct TableArgs {
    /// The first row is a header [default: if it has the columns key and value]
    #[arg(long, conflicts_with = "no_header")]
    pub(crate) header: bool,
    /// The first row is a pair, even if it looks like a header
    #[arg(long)]
    pub(crate) no_header: bool,
    /// Column of the keys, by its name in the header or its number from 1
    #[arg(long, value_name = "COLUMN", value_parser = parse_column)]
    pub(crate) key_column: Option<ColumnArg>,
    /// Column of the values; with this flag or --key-column, other columns are ignored
    #[arg(long, value_name = "COLUMN", value_parser = parse_column)]
    pub(crate) value_column: Option<ColumnArg>,
    /// Quotes are part of the text, and do not enclose fields
    #[arg(long)]
    pub(crate) no_quotes: bool,
}

impl TableArgs {
    pub(crate) fn selects_columns(&self) -> bool {
        self.key_column.is_some() || self.value_column.is_some()
    }
}

/// A column of a CSV or TSV file.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ColumnArg {
    Number(NonZeroUsize),
    Name(String),
}

fn parse_column(text: &str) -> Result<ColumnArg, &'static str> {
    let Ok(number) = text.parse() else {
        return Ok(ColumnArg::Name(text.to_owned()));
    };

    NonZeroUsize::new(number)
        .map(ColumnArg::Number)
        .ok_or("columns are numbered from 1")
}

/// The format of a file of key-value pairs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PairFormat {
    /// One object per line, with key or key_hex, and value or value_hex
    Jsonl,
    /// The columns key and value, with or without a header
    Csv,
    /// Like csv, with tabs between the columns
    Tsv,
}

/// The arguments of `import`.
#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    #[command(flatten)]
    pub(crate) pairs: PairsArgs,
    #[command(flatten)]
    pub(crate) table: TableArgs,
    /// Write raw keys instead of transactional ones
    #[arg(long)]
    pub(crate) raw: bool,
    /// Import although there is data between the first and the last key
    #[arg(long)]
    pub(crate) overwrite: bool,
    /// The size of the largest value. Raise it only up to `storage.max-write-size` of the stores
    #[arg(long, value_name = "SIZE", default_value_t = IMPORT_VALUE_SIZE_MAX)]
    pub(crate) max_value_size: ReadableSize,
}

/// The arguments of `export`.
#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    pub(crate) pairs: PairsArgs,
    /// Read raw keys instead of transactional ones
    #[arg(long)]
    pub(crate) raw: bool,
    #[command(flatten)]
    pub(crate) range: RangeArgs,
    /// Read as of this timestamp, time or age (10m) [default: now]
    #[arg(long, value_name = "TIME", conflicts_with = "raw")]
    pub(crate) at: Option<String>,
    /// Replace the file if it exists
    #[arg(long)]
    pub(crate) overwrite: bool,
}
