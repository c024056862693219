//! `take-over` and `hand-back`: they move a cluster between TiKV's PD and this project's.
//!
//! At most one PD serves, whenever a command is killed, and whichever of its requests arrive late:
//!
//! 1. Each PD has a fence that survives restarts. A command fences one PD, copies its data into the
//!    other, which is fenced too, and lifts that fence last.
//! 2. A record in the etcd of TiKV's PD says how far a move has come. A command rewrites it before
//!    it acts, and each of its writes to that etcd compares the record's revision.
//! 3. The fence of this project's PD gets a new token each time. A command reads the token before
//!    it rewrites the record, and can lift only that fence.
//!
//! `docs/adr/0034-pd-takeover.md` has the reasons.

pub(crate) mod hand_back;
mod own_pd;
mod plan;
pub(crate) mod take_over;
mod tikv_pd;
mod verify;

use anyhow::{Context as _, bail};
use runtime::Runtime;

use self::tikv_pd::{Phase, TikvPd};
use crate::flags::cluster::MoveOptions;
use crate::flags::{Style, Target};

/// Fails if TiKV's PD runs at `address`, and has not given this cluster away.
pub(super) fn ensure_no_tikv_pd_has(
    cluster_id: u64,
    address: &str,
    target: &Target,
) -> anyhow::Result<()> {
    let target = Target {
        pd: vec![address.to_owned()],
        ..target.clone()
    };

    // It is another program, or has lost its quorum.
    let Ok(tikv_pd) = TikvPd::connect(&target) else {
        return Ok(());
    };

    match tikv_pd.record.phase {
        _ if tikv_pd.cluster_id != cluster_id => Ok(()),
        Phase::TakenOver | Phase::Returning => Ok(()),
        Phase::Serving | Phase::Fenced => bail!(
            "nothing was changed: TiKV's PD at {address} has cluster {cluster_id}; to move the \
             cluster, or to complete its move, run: tikv-ctl take-over"
        ),
    }
}

/// What both commands work with.
struct Context<'a> {
    /// The settings for reaching this project's PD.
    own: &'a Target,
    /// The same for TiKV's PD.
    tikv: Target,
    options: &'a MoveOptions,
    style: Style,
    runtime: Runtime,
}

impl<'a> Context<'a> {
    fn new(
        own: &'a Target,
        tikv_addresses: &[String],
        options: &'a MoveOptions,
        style: Style,
    ) -> anyhow::Result<Context<'a>> {
        let tikv = Target {
            pd: tikv_addresses.to_vec(),
            ..own.clone()
        };

        Ok(Context {
            own,
            tikv,
            options,
            style,
            runtime: Runtime::system("ctl", 1).context("failed to start a thread")?,
        })
    }

    /// Returns the token for a new fence. Tools that read JSON numbers as floats keep 53 bits.
    fn new_token(&self) -> u64 {
        self.runtime.rng.below(1 << f64::MANTISSA_DIGITS)
    }

    fn unix_seconds(&self) -> i64 {
        (self.runtime.clock.unix_millis() / 1000).cast_signed()
    }
}
