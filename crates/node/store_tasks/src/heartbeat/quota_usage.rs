//! Selects the memory quotas that a store heartbeat reports.

use cluster_control::store_warnings::QuotaUsage;
use runtime::quota::Usage;

/// Returns the quotas of the tree that are at least half full, parents first. Half is what one
/// stalled connection may hold.
pub(super) fn half_full_quotas(quota: &Usage) -> Vec<QuotaUsage> {
    let mut reported = Vec::new();

    if quota.used > 0 && quota.used >= quota.capacity / 2 {
        let holders = quota.children.iter().chain(&quota.shares);
        let largest = holders
            .filter(|holder| holder.used > 0)
            .max_by_key(|holder| holder.used);

        reported.push(QuotaUsage {
            name: quota.name.clone(),
            used_bytes: quota.used as u64,
            capacity_bytes: quota.capacity as u64,
            largest_holder: largest.map(|holder| holder.name.clone()),
            largest_holder_bytes: largest.map_or(0, |holder| holder.used as u64),
        });
    }

    reported.extend(quota.children.iter().flat_map(half_full_quotas));
    reported
}

#[cfg(test)]
mod tests {
    use runtime::quota::Quota;

    use super::*;

    #[test]
    fn half_full_quota_is_reported_with_its_largest_connection() {
        let root = Quota::root("process", 1000);
        let pd = root.child("pd", 100);
        let _small = pd.share("10.0.0.1:1", 50).charge(10);
        assert_eq!(half_full_quotas(&root.usage()), []);

        let _large = pd.share("10.0.0.2:2", 50).charge(40);

        let expected = QuotaUsage {
            name: "pd".to_owned(),
            used_bytes: 50,
            capacity_bytes: 100,
            largest_holder: Some("10.0.0.2:2".to_owned()),
            largest_holder_bytes: 40,
        };
        assert_eq!(half_full_quotas(&root.usage()), [expected]);
    }
}
