//! Adds to the errors of `bulk` what the operator can do next, in terms of flags and commands.

use anyhow::anyhow;
use bulk::Error;

use crate::flags::Target;

/// Appends the remedy for the cause of `error`, if there is one.
pub(super) fn with_next_step(error: anyhow::Error, target: &Target) -> anyhow::Error {
    let next_step = match error.downcast_ref() {
        Some(Error::NeedsKeyspace) => "pass --keyspace, for example DEFAULT".to_owned(),
        Some(Error::NeedsKey(_)) => "pass --key-file".to_owned(),
        Some(Error::TargetNotEmpty) => "pass --overwrite to write into it anyway".to_owned(),
        Some(Error::UnnamedKeyspaces(_)) => {
            "pass --keep-keyspace-ids if each id means the same in this cluster".to_owned()
        }
        Some(Error::Unavailable(_)) => format!("see {} status", target.call()),
        _ => return error,
    };

    anyhow!("{error:#}; {next_step}")
}

/// A job that can be resumed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Job {
    Backup,
    Restore,
}

/// Says what has become of a job that has failed while it ran.
pub(super) fn after_failure_of(job: Job, error: Error) -> anyhow::Error {
    let name = match job {
        Job::Backup => "backup",
        Job::Restore => "restore",
    };

    let outcome = match error {
        Error::Invalid(_) | Error::TargetNotEmpty => format!("the {name} has failed"),
        Error::PermissionDenied(_) => match job {
            Job::Backup => "the backup has failed; with a grant on a prefix, pass --txn or --raw",
            Job::Restore => "the restore has failed; it needs the role admin",
        }
        .to_owned(),
        // The files of a directory pass through RPCs that are not part of kvproto.
        Error::Unsupported(_) => {
            format!("a store does not support this {name}; it may be TiKV, for which you need BR")
        }
        Error::Mismatch(_) if job == Job::Restore => "the target differs from the backup; \
            stop the clients of the range, and save what they have written with `tikv-ctl export`; \
            --overwrite then finishes the restore, and replaces their values"
            .to_owned(),
        _ => format!("the {name} is incomplete; run the same command within an hour to resume"),
    };

    anyhow!(error).context(outcome)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_without_the_transfer_rpcs_needs_br_and_no_retry() {
        let advice_after = |error| after_failure_of(Job::Backup, error).to_string();

        let advice = advice_after(Error::Unsupported(String::new()));
        assert!(
            advice.contains("BR") && !advice.contains("resume"),
            "{advice}"
        );
        assert!(advice_after(Error::Unavailable(String::new())).contains("resume"));
    }
}
