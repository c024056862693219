//! The commands that read and write keys, on the command line and in the shell.

use clap::{Args, Parser, Subcommand};

/// The subcommands of `raw`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum RawOp {
    /// Read a raw key
    Get {
        /// User key
        key: String,
    },
    /// Write a raw key
    Put {
        /// User key
        key: String,
        /// Value to write
        value: String,
        /// Time to live in seconds; requires a cluster with TTL enabled
        #[arg(long, value_name = "SECONDS", default_value_t = 0)]
        ttl: u64,
    },
    /// Delete a raw key
    Delete {
        /// User key
        key: String,
        /// Column family to delete from: default, lock or write
        #[arg(long, value_name = "NAME", default_value = "default")]
        cf: String,
    },
    /// Delete all raw keys in a range
    DeleteRange {
        /// Start key (inclusive)
        start: String,
        /// End key (exclusive)
        end: String,
        /// Accept an empty START (from the first raw key) or an empty END (through the last one)
        #[arg(long)]
        unbounded: bool,
    },
    /// Scan a range of raw keys
    Scan(ScanArgs),
    /// Write a raw key if it has the expected value
    CompareAndSwap {
        /// User key
        key: String,
        /// Value to write
        value: String,
        /// Expected value; if omitted, the key must not exist
        #[arg(long)]
        previous: Option<String>,
    },
    /// Show the remaining time to live of a raw key in seconds
    Ttl {
        /// User key
        key: String,
    },
}

/// The subcommands of `txn`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum TxnOp {
    /// Read a key
    Get {
        /// User key
        key: String,
        #[command(flatten)]
        time: ReadTime,
    },
    /// Write a key
    Put {
        /// User key
        key: String,
        /// Value to write
        value: String,
    },
    /// Write a key that must not exist yet
    Insert {
        /// User key
        key: String,
        /// Value to write
        value: String,
    },
    /// Delete a key
    Delete {
        /// User key
        key: String,
    },
    /// Scan a range of keys
    Scan {
        #[command(flatten)]
        args: ScanArgs,
        #[command(flatten)]
        time: ReadTime,
    },
}

/// The time of a read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct ReadTime {
    /// Read as of this timestamp, time or age (10m) [default: now]
    #[arg(long, value_name = "TIME")]
    pub(crate) at: Option<String>,
}

/// The arguments of `scan`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct ScanArgs {
    /// Start key (inclusive)
    #[arg(default_value = "")]
    pub(crate) start: String,
    /// End key (exclusive) [default: unbounded]
    pub(crate) end: Option<String>,
    /// Maximum number of keys to read
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10240))]
    pub(crate) limit: u32,
    /// Scan in descending key order
    #[arg(long)]
    pub(crate) reverse: bool,
    /// Print keys without their values
    #[arg(long)]
    pub(crate) keys_only: bool,
}

/// One input line of the shell.
#[derive(Debug, Parser)]
#[command(multicall = true, disable_help_flag = true)]
pub(crate) struct ShellLine {
    #[command(subcommand)]
    pub(crate) command: ShellCommand,
}

/// The commands of the shell.
#[derive(Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum ShellCommand {
    /// Begin a transaction that includes all commands except `raw` until commit or rollback
    Begin {
        /// Lock keys when they are written instead of checking for conflicts at commit
        #[arg(long)]
        pessimistic: bool,
    },
    /// Commit the transaction
    Commit,
    /// Roll back the transaction
    Rollback,
    /// Lock keys in the transaction without writing them
    Lock {
        /// User keys
        #[arg(required = true)]
        keys: Vec<String>,
    },
    /// Read and write raw (non-transactional) keys
    #[command(subcommand)]
    Raw(RawOp),
    #[command(flatten)]
    Txn(TxnOp),
    /// Exit the shell and roll back an open transaction
    #[command(visible_alias = "quit")]
    Exit,
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    fn shell(line: &[&str]) -> Option<ShellCommand> {
        ShellLine::try_parse_from(line)
            .ok()
            .map(|line| line.command)
    }

    #[test]
    fn shell_parses_its_commands() {
        let get = TxnOp::Get {
            time: ReadTime::default(),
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
    #[test_case(&["dance"]; "unknown command")]
    fn shell_rejects_invalid_lines(line: &[&str]) {
        assert_eq!(shell(line), None);
    }
}
