//! Keeps a restore or an import from hiding what a client writes meanwhile.
//!
//! An ingest checks no conflicts, so the job orders itself among the clients by its timestamps:
//!
//! 1. It takes the timestamps of its first load before it checks that the range is empty. No
//!    transaction commits at one of them ([`TimeStamp::for_ingest`]).
//! 2. That check finds every earlier write. Any later one gets a higher timestamp, and so stays
//!    visible above the ingested versions.
//! 3. The final comparison then reports a difference.
//! 4. The job may load a range that differs again, with new timestamps, in the same run or in a
//!    resumed one. That would hide the client's write, so it first looks for commits between its
//!    own timestamps, and fails if there are any.

use api_version::ApiVersion;
use client::Gateway;
use txn_types::{KeyRange, TimeStamp};

use crate::barrier::RESUME_TIME;
use crate::check::mismatch;
use crate::keys::{Keys, keyspace_id_in};
use crate::session::Session;
use crate::workers::Renew;
use crate::{KeyKind, Result, Totals};

impl Session<'_> {
    /// Step 4: fails if a client has committed in one of `ranges` since the first of
    /// `own_timestamps`. Those ascend, and include the timestamps of the next load.
    pub(crate) fn require_no_client_commits(
        &self,
        ranges: &[KeyRange],
        own_timestamps: &[TimeStamp],
        renew: &Renew<'_>,
    ) -> Result<()> {
        let keys = self.cluster.keys(KeyKind::Txn)?;
        let before_job = own_timestamps[0].prev();
        let mut until = self.timestamp()?;

        // The newest interval comes first. Its scan raises `max_ts` above the next load, so that no
        // later async commit gets a timestamp below that load.
        for since in own_timestamps.iter().rev().copied() {
            if since < until {
                let changes = self.read_changes(keys, ranges, since, until, renew)?;

                for (range, found) in ranges.iter().zip(changes) {
                    let is_explained = found.pairs == 0
                        || found == self.expiries_in(keys, range, before_job, until)?;

                    if !is_explained {
                        return Err(mismatch(keys, range, "a client has written to it"));
                    }
                }
            }

            until = since.prev();
        }
        Ok(())
    }

    /// Returns the deletions by which the servers have ended the TTL that a key of `range` had at
    /// `since`. Such a deletion is meant for the version that the job replaces, so the job may hide
    /// it.
    fn expiries_in(
        &self,
        keys: Keys,
        range: &KeyRange,
        since: TimeStamp,
        until: TimeStamp,
    ) -> Result<Totals> {
        let mut deletions = Totals::default();

        let keyspace_id = match keys.api_version {
            ApiVersion::V2 => keyspace_id_in(&range.start),
            _ => None,
        };

        // Under API V2, only the keys of a keyspace can have a TTL.
        if keys.api_version == ApiVersion::V2 && keyspace_id.is_none() {
            return Ok(deletions);
        }

        let gateway = Gateway(self.client().in_keyspace(keyspace_id));
        let whole_keyspace = KeyRange::default();
        let search = || gateway.keys_expired_between(&whole_keyspace, since, until);
        let expired_keys = self.retry(|| self.wait_for(RESUME_TIME, search()))?;

        let prefix = keys.prefix(keyspace_id);
        for key in expired_keys {
            let request_key = [prefix.as_slice(), key.as_slice()].concat();

            if range.contains(&request_key) {
                deletions.add_pair(&[], &request_key, &[]);
            }
        }
        Ok(deletions)
    }
}
