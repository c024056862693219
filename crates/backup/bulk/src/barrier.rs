//! The GC barrier of a job, in every GC scope that the job covers.

use std::time::Duration;

use api_version::ApiVersion;
use futures::executor::block_on;
use pd_client::{GcScope, PdClient as _};
use txn_types::TimeStamp;

use crate::session::Session;
use crate::{Error, Result};

/// An interrupted job can resume for this long. Its barrier lasts as long after its last renewal.
pub(crate) const RESUME_TIME: Duration = Duration::from_secs(3600);

pub(crate) struct Barrier {
    id: String,
    scope: GcScope,
}

impl Barrier {
    /// Names the barrier of a job on one keyspace, or on the whole cluster.
    pub(crate) fn new(session: &Session<'_>, id: String, keyspace_id: Option<u32>) -> Barrier {
        let scope = match (keyspace_id, session.cluster.api_version) {
            (Some(keyspace_id), _) => GcScope::Keyspace(keyspace_id),
            (None, ApiVersion::V2) => GcScope::Global,
            (None, _) => GcScope::Common,
        };

        Barrier { id, scope }
    }

    /// Sets or renews the barrier for [`RESUME_TIME`].
    pub(crate) fn hold(&self, session: &Session<'_>, ts: TimeStamp) -> Result<()> {
        self.hold_for(session, ts, RESUME_TIME)
    }

    /// Sets or renews the barrier. Fails if GC may have passed `ts`.
    pub(crate) fn hold_for(
        &self,
        session: &Session<'_>,
        ts: TimeStamp,
        ttl: Duration,
    ) -> Result<()> {
        let pd = session.pd();

        let set = || session.wait(pd.set_gc_barrier(self.scope, &self.id, ts, ttl));
        let mut is_held = session.retry(set)?;

        // TiKV's PD lets a client move the GC safe point past the barriers.
        if !matches!(self.scope, GcScope::Keyspace(_)) {
            is_held &= session.retry(|| session.wait(pd.get_gc_safe_point()))? <= ts;
        }

        match is_held {
            true => Ok(()),
            false => Err(Error::VersionsGone(ts)),
        }
    }

    /// Deletes the barrier, also after the job was stopped.
    pub(crate) fn release(&self, session: &Session<'_>) {
        // After a failure the barrier expires by itself.
        let _ = block_on(session.pd().delete_gc_barrier(self.scope, &self.id));
    }
}
