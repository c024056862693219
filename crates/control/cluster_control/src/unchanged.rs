//! How a restore asks a store to stage a file of a backup as it is, without rewriting its entries.
//!
//! The versions in such a file keep their timestamps. A deletion above them would hide them, and
//! only on the replicas whose GC has not removed it yet. So each replica checks for itself that it
//! has no entry in the range.

use kvproto::import_sstpb::{DownloadRequest, DownloadResponse};
use serde::{Deserialize, Serialize};

use crate::extension::Extension;

/// Asks for the file as it is. The range of the request has an exclusive end, and its rewrite rule
/// is ignored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageUnchanged {}

impl Extension for StageUnchanged {
    type Of = DownloadRequest;
}

/// What has become of a [`StageUnchanged`] that has not failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UnchangedOutcome {
    /// The store has staged the file.
    Staged,
    /// It has staged nothing, because the replica may have entries in the range, or the file has
    /// keys outside of it.
    NeedsRewrite,
}

impl Extension for UnchangedOutcome {
    type Of = DownloadResponse;
}
