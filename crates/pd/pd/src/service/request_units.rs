//! Grants the tokens of resource groups, and sums what their clients have consumed.
//!
//! The accounts are in the PD leader's memory. A new leader starts with full buckets and sums of 0.

use std::collections::BTreeMap;

use kvproto::resource_manager::{
    Consumption, ResourceGroup, TokenBucketRequest, TokenBucketResponse, TokenBucketsRequest,
    TokenBucketsResponse,
};
use parking_lot::Mutex;
use pd_core::resource_groups;
use resource_control::TokenBucket;

use super::Shared;
use super::resource::keyspace_of;
use crate::metrics::{READ_UNITS, WRITE_UNITS};

/// A group without a limit gets this many tokens more than it asks for.
const SPARE_TOKENS: f64 = 1_000_000.0;
/// The metric labels of foreground and of background consumption.
const KINDS: [&str; 2] = ["tp", "background"];

#[derive(Default)]
struct Account {
    bucket: TokenBucket,
    consumed: Consumption,
}

impl Account {
    fn record(&mut self, request: &TokenBucketRequest) {
        let (sum, part) = (
            &mut self.consumed,
            request.get_consumption_since_last_request(),
        );
        let labels = [
            request.get_resource_group_name(),
            KINDS[usize::from(request.is_background)],
        ];
        for (sum, units, counter) in [
            (&mut sum.r_r_u, part.r_r_u, &READ_UNITS),
            (&mut sum.w_r_u, part.w_r_u, &WRITE_UNITS),
        ] {
            if (0.0..f64::from(f32::MAX)).contains(&units) {
                *sum += units;
                counter.with_label_values(&labels).inc_by(units);
            }
        }
    }
}

/// The accounts by keyspace and group.
#[derive(Default)]
pub(crate) struct RequestUnits(Mutex<BTreeMap<(u32, String), Account>>);

impl RequestUnits {
    pub(super) fn fill_stats(&self, keyspace_id: u32, group: &mut ResourceGroup) {
        let consumed = self
            .0
            .lock()
            .get(&(keyspace_id, group.name.clone()))
            .map(|it| it.consumed.clone());
        group.set_RUStats(consumed.unwrap_or_default());
    }

    pub(super) fn forget(&self, keyspace_id: u32, name: String) {
        for counter in [&READ_UNITS, &WRITE_UNITS] {
            for kind in KINDS {
                // A group that was never used has no series.
                let _ = counter.remove_label_values(&[&name, kind]);
            }
        }
        self.0.lock().remove(&(keyspace_id, name));
    }
}

impl Shared {
    pub(super) fn grant_tokens(&self, request: TokenBucketsRequest) -> TokenBucketsResponse {
        let (mut response, client) = (TokenBucketsResponse::default(), request.client_unique_id);
        response.responses = request
            .requests
            .into_iter()
            .filter_map(|it| self.grant_group(client, it))
            .collect();
        response
    }

    /// An unknown group and a report of background consumption get no response.
    fn grant_group(&self, client: u64, request: TokenBucketRequest) -> Option<TokenBucketResponse> {
        let (keyspace_id, name) = (
            keyspace_of(request.get_keyspace_id()).ok()?,
            request.get_resource_group_name(),
        );
        let group = self
            .cluster
            .read(|state| resource_groups::get(state.etcd(), keyspace_id, name))
            .ok()?;
        let mut accounts = self.request_units.0.lock();
        let account = accounts.entry((keyspace_id, name.to_owned())).or_default();
        account.record(&request);
        if request.is_background {
            return None;
        }
        let items = request.get_ru_items().get_request_r_u();
        let wanted: f64 = items.iter().map(|item| item.value.max(0.0)).sum();
        let (mut response, settings) = (
            TokenBucketResponse::default(),
            group.get_r_u_settings().get_r_u().get_settings(),
        );
        let granted = response.granted_r_u_tokens.push_default();
        // The fill rate of the response stays 0: the client would refill its own bucket with it.
        granted.mut_granted_tokens().mut_settings().burst_limit = settings.burst_limit;
        if settings.burst_limit < 0 {
            granted.mut_granted_tokens().tokens = wanted + SPARE_TOKENS;
        } else {
            let grant = account
                .bucket
                .acquire(settings, client, wanted, self.runtime.clock.now());
            granted.mut_granted_tokens().tokens = grant.tokens;
            granted.trickle_time_ms = grant.trickle_time.as_millis() as i64;
        }
        (response.resource_group_name, response.keyspace_id) =
            (request.resource_group_name, request.keyspace_id);
        Some(response)
    }
}
