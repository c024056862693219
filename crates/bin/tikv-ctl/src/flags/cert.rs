//! The command line of `cert`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use online_config::ReadableDuration;

pub(super) const CERT_EXAMPLES: &str = "Examples:
  tikv-ctl cert create-cluster db1 db2 db3             all that a new cluster needs
  tikv-ctl cert create-ca                              certs/ca.pem and certs/ca-key.pem
  tikv-ctl cert create-node db1.example.com 10.0.0.1   certs/node.pem and certs/node-key.pem
  tikv-ctl cert create-client billing                  certs/billing.pem and its key
  tikv-ctl cert create-client billing --renew          a new certificate for the same key
  tikv-ctl cert list                                   names, expiry and problems";

/// The arguments of `cert`.
#[derive(Debug, Args)]
pub(crate) struct CertArgs {
    /// Directory of the certificates and their keys
    #[arg(long, value_name = "DIR", default_value = "certs", global = true)]
    pub(crate) dir: PathBuf,

    /// Private key of the CA, which no server or client needs [default: DIR/ca-key.pem]
    #[arg(long, value_name = "FILE", global = true)]
    pub(crate) ca_key: Option<PathBuf>,

    #[command(subcommand)]
    pub(crate) op: CertOp,
}

/// The subcommands of `cert`.
#[derive(Debug, Subcommand)]
pub(crate) enum CertOp {
    /// Create all secrets of a new cluster: a CA, the certificates node and admin, and a master key
    ///
    /// The certificates are valid for five years, and the CA for ten.
    CreateCluster {
        /// Every host name and IP address at which clients or other servers reach any server
        #[arg(required = true, value_name = "HOST")]
        hosts: Vec<String>,
    },
    /// Create a certificate authority (CA), which signs all other certificates
    CreateCa {
        /// How long the CA is valid
        #[arg(long, value_name = "TIME", default_value = "3650d")]
        lifetime: ReadableDuration,
    },
    /// Create the certificate of a server, with which it accepts and opens connections
    CreateNode {
        /// Every host name and IP address at which clients or other servers reach it
        #[arg(required = true, value_name = "HOST")]
        hosts: Vec<String>,
        /// Common name of the certificate, and the name of its files
        #[arg(long, default_value = "node")]
        name: String,
        #[command(flatten)]
        issue: IssueArgs,
    },
    /// Create the certificate of a client, which no server can use
    CreateClient {
        /// Common name of the certificate, and the name of its files
        name: String,
        #[command(flatten)]
        issue: IssueArgs,
    },
    /// List the certificates, and check each against the CA and its private key
    ///
    /// Exits with an error if one of them is invalid.
    List,
}

/// The options that node and client certificates share.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct IssueArgs {
    /// How long the certificate is valid; it never outlives the CA. By default 365d, or as long as
    /// the certificate that it renews, if that is longer
    #[arg(long, value_name = "TIME")]
    pub(crate) lifetime: Option<ReadableDuration>,
    /// Replace an existing certificate, and keep its private key
    #[arg(long)]
    pub(crate) renew: bool,
}
