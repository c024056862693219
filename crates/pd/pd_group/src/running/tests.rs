//! What a PD server learns from its callers: an old copy of its directory, a live leader, and
//! whether it may found a cluster.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cluster_control::Floors;
use data_files::DataFiles;
use engine_mem::MemEngine;
use futures::FutureExt as _;
use kvproto::pdpb::GetMembersResponse;
use pd::PdConfig;
use runtime::Stepper;
use test_case::test_case;

use super::{INIT_VALIDITY, Local};
use crate::channels::Channels;
use crate::directory::Identity;
use crate::founding::STORE_RETRY_MAX;
use crate::hello::Hello;
use crate::roster::{Damage, Roster};
use crate::server::{Host, Options};

const CLUSTER_ID: u64 = 7;
const STORE_ID: u64 = 4;

const NO_MEMBER_ID: u64 = 0;
const OWN_MEMBER_ID: u64 = 1;
const OTHER_MEMBER_ID: u64 = 2;

const GENERATION_ON_DISK: u64 = 5;
const LATER_GENERATION: u64 = 6;

#[derive(Default)]
struct FakeHost {
    /// The highest generation of this store that another server has reported.
    reported_generation: AtomicU64,
}

impl Host for FakeHost {
    fn identity(&self) -> Option<(u64, u64)> {
        Some((CLUSTER_ID, STORE_ID))
    }

    fn floors(&self) -> Floors {
        Floors::default()
    }

    fn pd_urls(&self) -> Vec<String> {
        Vec::new()
    }

    fn generations(&self) -> BTreeMap<u64, u64> {
        BTreeMap::new()
    }

    fn record_generation(&self, store_id: u64, generation: u64) {
        assert_eq!(store_id, STORE_ID);
        self.reported_generation
            .fetch_max(generation, Ordering::Relaxed);
    }

    fn is_old_copy(&self) -> bool {
        self.reported_generation.load(Ordering::Relaxed) > GENERATION_ON_DISK
    }

    fn set_keeps_lost_pd_writes(&self, _is_kept: bool) {}
}

/// Returns the options of a server that is never started.
pub(super) fn options() -> Options<MemEngine> {
    let config = PdConfig::default();
    Options::new(config, MemEngine::new(), PathBuf::new(), DataFiles::plain())
}

/// Returns the `Hello` of a server that knows this generation of the host's store.
fn hello_from(member_id: u64, generation: u64) -> Hello {
    Hello {
        cluster_id: CLUSTER_ID,
        member_id,
        generations: BTreeMap::from([(STORE_ID, generation)]),
        ..Hello::default()
    }
}

/// Returns the roster of a member whose engine is empty.
fn roster_of(member_id: u64, stepper: &Stepper) -> Arc<Roster<MemEngine>> {
    let runtime = stepper.runtime();
    let options = Options {
        host: Some(Arc::new(FakeHost::default())),
        ..options()
    };
    let local = Local::new(&runtime, Channels::detached(), &options);

    let identity = Identity {
        cluster_id: CLUSTER_ID,
        member_id,
    };
    Roster::new(identity, MemEngine::new(), &local)
}

#[test]
fn member_detects_an_old_copy_when_another_member_knows_a_later_generation() {
    let roster = roster_of(OWN_MEMBER_ID, &Stepper::new(1));

    roster.respond(&hello_from(OTHER_MEMBER_ID, GENERATION_ON_DISK));
    assert!(roster.damage.get().is_none());

    // A server that is not a member has no metadata to replace the old copy with.
    roster.respond(&hello_from(NO_MEMBER_ID, LATER_GENERATION));
    assert!(roster.damage.get().is_none());

    roster.respond(&hello_from(OTHER_MEMBER_ID, LATER_GENERATION));
    assert!(matches!(roster.damage.get(), Some(Damage::OldCopy)));
}

#[test]
fn old_copy_is_not_discarded_for_a_member_that_is_still_joining() {
    let stepper = Stepper::new(1);
    let roster = roster_of(OWN_MEMBER_ID, &stepper);

    let mut hello = roster_of(OTHER_MEMBER_ID, &stepper).hello();
    hello.generations.insert(STORE_ID, LATER_GENERATION);
    roster.respond(&hello);

    assert!(roster.local.has_old_metadata());
    assert!(roster.damage.get().is_none());
}

#[test]
fn metadata_of_a_forced_cluster_is_no_old_copy() {
    let roster = roster_of(OWN_MEMBER_ID, &Stepper::new(1));
    roster.local.has_forced.store(true, Ordering::Relaxed);

    roster.respond(&hello_from(OTHER_MEMBER_ID, LATER_GENERATION));

    assert!(roster.damage.get().is_none());
}

#[test]
fn joining_member_reports_no_leader_that_has_gone_silent() {
    let stepper = Stepper::new(1);
    let roster = roster_of(OWN_MEMBER_ID, &stepper);

    let mut group = GetMembersResponse::default();
    group.mut_leader().set_member_id(OTHER_MEMBER_ID);
    group.set_members(vec![group.get_leader().clone()].into());
    roster.set_told(Some(&group));

    roster.respond(&hello_from(OTHER_MEMBER_ID, GENERATION_ON_DISK));
    assert_eq!(roster.has_live_leader().now_or_never(), Some(true));

    stepper.advance(Duration::from_secs(10));
    assert_eq!(roster.has_live_leader().now_or_never(), Some(false));
}

/// Returns the roster of an empty server that waits for `tikv-ctl init`.
fn roster_without_cluster(stepper: &Stepper) -> Arc<Roster<MemEngine>> {
    let options = Options {
        waits_for_init: true,
        ..options()
    };
    let local = Local::new(&stepper.runtime(), Channels::detached(), &options);

    let identity = Identity {
        cluster_id: 0,
        member_id: NO_MEMBER_ID,
    };
    Roster::new(identity, MemEngine::new(), &local)
}

#[test_case(CLUSTER_ID => Some(CLUSTER_ID); "store of a cluster")]
#[test_case(0 => None; "new store")]
fn cluster_that_blocks_the_founding(cluster_id: u64) -> Option<u64> {
    let stepper = Stepper::new(0);
    let roster = roster_without_cluster(&stepper);

    roster.record_store_call(cluster_id);
    roster.displaced_cluster()
}

#[test]
fn empty_server_listens_until_every_store_has_retried() {
    let stepper = Stepper::new(0);
    let roster = roster_without_cluster(&stepper);
    assert!(roster.may_have_missed_stores());

    stepper.advance(STORE_RETRY_MAX);
    assert!(!roster.may_have_missed_stores());
}

#[test]
fn permission_of_init_expires() {
    let stepper = Stepper::new(0);
    let options = Options {
        waits_for_init: true,
        ..options()
    };
    let local = Local::new(&stepper.runtime(), Channels::detached(), &options);
    assert!(local.awaits_init());

    local.record_init();
    assert!(!local.awaits_init());

    stepper.advance(2 * INIT_VALIDITY);
    assert!(local.awaits_init());
}
