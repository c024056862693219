//! The command line of `access`.

use clap::{Args, Subcommand, ValueEnum};

pub(super) const ACCESS_EXAMPLES: &str = "Examples:
  tikv-ctl access grant alice admin                      every call but those between servers
  tikv-ctl access grant billing write --prefix bill/     transactions on these keys
  tikv-ctl access grant cache write --prefix c/ --raw    raw keys
  tikv-ctl access grant reports read --keyspace shop     both kinds of keys in a keyspace
  tikv-ctl access mode audit                             log what enforce would reject
  tikv-ctl access revoke billing                         all its roles

Exit code 3 means that PD has the policy, but a server has not confirmed it yet.";

/// The subcommands of `access`.
#[derive(Debug, Subcommand)]
pub(crate) enum AccessOp {
    /// Give a role to the certificates with a name, on all keys or on a --keyspace or --prefix
    Grant {
        /// Common name or subject alternative name
        name: String,
        /// The role
        role: RoleName,
        #[command(flatten)]
        keys: PrefixArgs,
    },
    /// Remove the grants of a name; a role, --keyspace or --prefix selects some of them
    Revoke {
        /// Name as in the grant
        name: String,
        /// The role [default: all]
        role: Option<RoleName>,
        #[command(flatten)]
        keys: PrefixArgs,
    },
    /// Show the mode and the grants
    List,
    /// Set what servers do with a call that the grants do not allow
    Mode {
        /// The mode
        mode: ModeName,
    },
}

/// The prefix of a grant.
#[derive(Debug, Args)]
pub(crate) struct PrefixArgs {
    /// Only the transactional keys that begin with these bytes
    #[arg(long, value_name = "KEY")]
    pub(crate) prefix: Option<String>,
    /// The prefix is one of raw keys
    #[arg(long, requires = "prefix")]
    pub(crate) raw: bool,
}

/// The roles that can be granted.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum RoleName {
    /// Read keys
    Read,
    /// Read and write keys
    Write,
    /// Read keys, and watch them or run TiCDC
    Feed,
    /// Read keys, and back them up
    Backup,
    /// See the state of the cluster, but no values
    Monitor,
    /// Everything, as TiDB and restores need it
    Admin,
}

/// The modes.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum ModeName {
    /// Serve it
    Off,
    /// Serve it and log it
    Audit,
    /// Reject it and log it
    Enforce,
}
