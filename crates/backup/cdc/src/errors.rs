//! The errors that end a subscription, in the terms of `cdcpb`.

use change_feed::End;
use client::FeedFailure;
use cluster_control::gap_records::Gap;
use kvproto::cdcpb;
use raftkv::Unobservable;

/// Makes a client look its regions up again. It also confirms a deregistration.
pub(crate) fn region_not_found(region_id: u64) -> cdcpb::Error {
    let mut error = cdcpb::Error::default();
    error.mut_region_not_found().set_region_id(region_id);
    error
}

pub(crate) fn duplicate_request(region_id: u64) -> cdcpb::Error {
    let mut error = cdcpb::Error::default();
    error.mut_duplicate_request().set_region_id(region_id);
    error
}

pub(crate) fn cluster_id_mismatch(current: u64, request: u64) -> cdcpb::Error {
    let mut error = cdcpb::Error::default();
    error.mut_cluster_id_mismatch().set_current(current);
    error.mut_cluster_id_mismatch().set_request(request);
    error
}

/// The only error that every client takes as fatal and shows to its user, so it carries `reason`.
pub(crate) fn compatibility(reason: String) -> cdcpb::Error {
    let mut error = cdcpb::Error::default();
    error.mut_compatibility().set_required_version(reason);
    error
}

pub(crate) fn of_gap(gap: Gap) -> cdcpb::Error {
    let reason = format!("a range was deleted or ingested at {}", gap.ts);
    let failure = FeedFailure::Gap {
        range: gap.range,
        ts: gap.end.unwrap_or(gap.ts),
    };

    failure.attached_to(compatibility(reason))
}

/// Stops a changefeed of TiCDC whose checkpoint is below the end of a gap of all keys.
pub(crate) fn of_lost_writes(gap: &Gap) -> cdcpb::Error {
    let ts = gap.end.unwrap_or(gap.ts);

    compatibility(format!(
        "the cluster was recovered or has returned to a copy of its disks at {ts}, so the target \
         may have rows that the source has lost: copy the tables again and create a new \
         changefeed, or skip all changes up to then with `cdc cli changefeed resume \
         --overwrite-checkpoint-ts={ts}`"
    ))
}

pub(crate) fn of_end(region_id: u64, end: End) -> cdcpb::Error {
    let mut error = cdcpb::Error::default();

    match end {
        End::Region(Unobservable::NotLeader(leader)) => {
            let not_leader = error.mut_not_leader();
            not_leader.set_region_id(region_id);
            not_leader.leader = leader.into();
        }
        End::Region(Unobservable::EpochNotMatch(region)) => {
            let regions = error.mut_epoch_not_match().mut_current_regions();
            regions.extend(region.map(|region| *region));
        }
        End::Region(_) => return region_not_found(region_id),
        End::Unreadable(reason) => {
            // The error of an MVCC reader quotes the key.
            tracing::warn!(
                region_id,
                reason = %logger::Redacted(reason),
                "failed to read a region for a change feed"
            );
            return region_not_found(region_id);
        }
        End::Congested => error.mut_congested().set_region_id(region_id),
        End::Busy | End::CheckpointInFuture => {
            error.mut_server_is_busy().set_reason(end.to_string());
        }
        End::Compacted(below) => {
            let failure = FeedFailure::Compacted {
                safe_point: below.safe_point,
            };
            return failure.attached_to(compatibility(below.to_string()));
        }
    }
    error
}
