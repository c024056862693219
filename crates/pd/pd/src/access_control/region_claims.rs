//! Confines a scoped role to the regions and the gaps that have some of its keys.

use access::{Decision, Denial, KeyKind, Keys, Need, Role, Roles};
use cluster_control::gap_records::Gap;
use kvproto::pdpb::ScatterRegionRequest;
use security::{Caller, Rejection};
use txn_types::KeyRange;

use crate::service::Shared;

fn has_key_in(keys: &Keys, region: &KeyRange) -> bool {
    let raw = keys.ranges(KeyKind::Raw);
    let encoded = raw
        .iter()
        .chain(keys.ranges(KeyKind::Txn))
        .map(KeyRange::encoded);

    // Under API V1, the boundaries between raw keys are not encoded.
    let mut ranges = encoded.chain(raw.iter().cloned());
    keys.is_everything() || ranges.any(|range| range.intersection(region).is_some())
}

/// Returns whether `caller` may see a record of a range deletion or an ingest.
pub(crate) fn may_see_gap(caller: &Caller, gap: &Gap) -> bool {
    let check = |roles: &Roles| match has_key_in(roles.keys(Role::Read), &gap.range) {
        true => Ok(()),
        false => Err(Denial::Role(Need::READ)),
    };

    !caller.is_enforced() || !matches!(caller.rights().decide(check), Decision::Denied(_))
}

impl Shared {
    /// A region that PD does not know passes, because nothing happens to it.
    pub(crate) fn authorize_scatter(
        &self,
        mut caller: Caller,
        request: &ScatterRegionRequest,
    ) -> Result<(), Rejection> {
        let regions = self.cluster.read_bootstrapped(|state| {
            let range_of = |id: &u64| {
                let region = &state.regions().get(*id)?.region;
                Some(KeyRange::new(region.get_start_key(), region.get_end_key()))
            };

            let ids = request.regions_id.iter().chain([&request.region_id]);
            Ok(Vec::from_iter(ids.filter_map(range_of)))
        });

        caller.check_details("ScatterRegion", |roles| {
            let role = Role::Write;
            let mut regions = regions.into_iter().flatten();

            match regions.find(|region| !has_key_in(roles.keys(role), region)) {
                Some(region) => Err(Denial::Keys {
                    role,
                    key: region.start,
                }),
                None => Ok(()),
            }
        })
    }
}
