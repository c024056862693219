//! Region changes: leader transfer, split, merge, and adding or removing a replica. This module
//! validates a change, builds its PD operator and checks whether it is in effect. It is pure;
//! [`crate::commands::regions::operator`] talks to PD.

use anyhow::bail;
use codec::bytes::{encoded_len, encoded_prefix_len};
use serde_json::{Value, json};

use crate::commands::regions::list::known;
use crate::connect::pd_api::{RegionInfo, Role, Stores};
use crate::text::boundaries::Boundaries;

/// The longest split key that a store accepts with the default `storage.max-key-size`.
const SPLIT_KEY_BYTES_MAX_DEFAULT: usize = encoded_len(8 << 10);

/// A requested change of a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Transfer the leader to this store.
    Lead(u64),
    /// Split at this key, encoded like a region boundary, or in the middle.
    Split(Option<Vec<u8>>),
    /// Add a voter on this store.
    Add(u64),
    /// Remove the replica on this store.
    Remove(u64),
    /// Merge into the region with this id.
    Merge(u64),
}

/// Whether a change is in effect.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ChangeState {
    /// The change is in effect, with a description of the result.
    Reached(String),
    /// The change is not in effect, with a description of the current state.
    Missing(String),
}

impl Change {
    /// Fails if the change is impossible, with the reason.
    pub(crate) fn check(
        &self,
        region: &RegionInfo,
        stores: &Stores,
        names: &Boundaries,
    ) -> anyhow::Result<()> {
        let id = region.id;
        let serving = |store_id| {
            let state = &known(stores, store_id)?.state_name;
            if state != "Up" {
                bail!("store {store_id} is {state}");
            }
            Ok(())
        };
        match self {
            Change::Lead(store_id) => {
                serving(*store_id)?;
                if !region
                    .on_store(*store_id)
                    .is_some_and(|peer| peer.role() == Role::Voter)
                {
                    let peers = region.peers.iter();
                    let voters = peers.filter(|peer| peer.role() == Role::Voter);
                    let voters: Vec<_> = voters.map(|peer| peer.store_id.to_string()).collect();
                    let voters = voters.join(", ");
                    bail!(
                        "store {store_id} has no voter of region {id}; its voters are on stores {voters}"
                    );
                }
            }
            Change::Split(Some(key)) if !region.contains(key) => {
                let [key, start, end] =
                    [key, &region.start_key, &region.end_key].map(|key| names.show(key));
                bail!(
                    "region {id} does not contain \"{key}\": its range is \"{start}\" to \"{end}\""
                );
            }
            // The store would round the key down, and the wait for this boundary would time out.
            Change::Split(Some(key))
                if encoded_prefix_len(key).is_ok_and(|len| len < key.len()) =>
            {
                bail!(
                    "\"{}\" lies among the versions of a transactional key, which must stay in one \
                     region; split at that key without --raw, or at another raw key",
                    names.show(key)
                );
            }
            // PD knows the neighbours, and the boundaries that must stay.
            Change::Split(_) | Change::Merge(_) => {}
            Change::Add(store_id) => serving(*store_id)?,
            Change::Remove(store_id) => {
                if region.on_store(*store_id).is_none() {
                    known(stores, *store_id)?;
                } else if region.peers.len() == 1 {
                    bail!("store {store_id} has the only replica of region {id}");
                }
            }
        }
        Ok(())
    }

    /// Returns the request body that creates the PD operator.
    pub(crate) fn operator(&self, region_id: u64) -> Value {
        match self {
            Change::Lead(store) => {
                json!({ "name": "transfer-leader", "region_id": region_id, "to_store_id": store })
            }
            Change::Split(None) => {
                json!({ "name": "split-region", "region_id": region_id, "policy": "scan" })
            }
            Change::Split(Some(key)) => json!({
                "name": "split-region", "region_id": region_id, "policy": "usekey", "keys": [hex::encode(key)],
            }),
            Change::Merge(target) => json!({
                "name": "merge-region", "source_region_id": region_id, "target_region_id": target,
            }),
            Change::Add(store) => {
                json!({ "name": "add-peer", "region_id": region_id, "store_id": store })
            }
            Change::Remove(store) => {
                json!({ "name": "remove-peer", "region_id": region_id, "store_id": store })
            }
        }
    }

    /// Checks whether the change is in effect, given the region `before` it and the regions `now`
    /// in its range, in key order. A split results in several.
    pub(crate) fn state(
        &self,
        before: &RegionInfo,
        now: &[RegionInfo],
        names: &Boundaries,
    ) -> ChangeState {
        let id = before.id;
        let own = now.iter().find(|region| region.id == id);
        if own.is_none() && !matches!(self, Change::Split(_) | Change::Merge(_)) {
            return ChangeState::Missing(format!(
                "region {id} is gone: it was merged into another"
            ));
        }
        let peer = |store_id: &u64| own.and_then(|region| region.on_store(*store_id));
        match self {
            Change::Lead(store) => match own.and_then(RegionInfo::leader_store) {
                Some(leader) if leader == *store => {
                    ChangeState::Reached(format!("store {store} leads region {id}"))
                }
                Some(leader) => ChangeState::Missing(format!("store {leader} leads region {id}")),
                None => ChangeState::Missing(format!("region {id} has no leader")),
            },
            Change::Split(key) => {
                let is_split_point = |pair: &&[RegionInfo]| {
                    let is_at = |key: &Vec<u8>| pair[1].start_key == *key;
                    key.as_ref().is_none_or(is_at)
                };
                let first_key = key.as_ref().filter(|key| **key == before.start_key);
                if let Some(key) = first_key {
                    let key = names.show(key);
                    return ChangeState::Reached(format!("region {id} begins with \"{key}\""));
                }
                match now.windows(2).find(is_split_point) {
                    Some([left, right]) => ChangeState::Reached(format!(
                        "region {} ends and region {} begins at \"{}\"",
                        left.id,
                        right.id,
                        names.show(&right.start_key)
                    )),
                    // The approximate key count lags behind the writes.
                    _ if key.is_none() && now.iter().all(|region| region.approximate_keys == 0) => {
                        let why = "an empty region has no middle";
                        ChangeState::Missing(format!("region {id} is not split: {why}"))
                    }
                    // `pd-server` does not know the stores' limit, and they refuse in silence.
                    _ if key
                        .as_ref()
                        .is_some_and(|key| key.len() > SPLIT_KEY_BYTES_MAX_DEFAULT) =>
                    {
                        let why = "the key may be longer than the stores' storage.max-key-size";
                        ChangeState::Missing(format!("region {id} is not split: {why}"))
                    }
                    _ => ChangeState::Missing(format!("region {id} is not split")),
                }
            }
            Change::Merge(target) => match own {
                Some(_) => ChangeState::Missing(format!("region {id} is not merged yet")),
                None => ChangeState::Reached(format!("region {id} is merged into region {target}")),
            },
            Change::Add(store) => match peer(store).map(|peer| peer.role()) {
                Some(Role::Voter) => {
                    ChangeState::Reached(format!("store {store} has a replica of region {id}"))
                }
                Some(_) => ChangeState::Missing(format!(
                    "the replica of region {id} on store {store} is not a voter yet"
                )),
                None => {
                    ChangeState::Missing(format!("store {store} has no replica of region {id} yet"))
                }
            },
            Change::Remove(store) => match (peer(store), before.on_store(*store)) {
                // A new replica may have been added on the same store meanwhile.
                (Some(peer), Some(old)) if peer.id == old.id => ChangeState::Missing(format!(
                    "store {store} still has its replica of region {id}"
                )),
                _ => ChangeState::Reached(format!("region {id} is removed from store {store}")),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use test_case::test_case;

    use super::*;
    use crate::connect::pd_api::tests::{region, region_with, stores};

    fn rejection(change: &Change) -> String {
        let stores = stores(&[(1, "Up"), (2, "Up"), (3, "Down"), (4, "Up")]);
        let checked = change.check(&region(), &stores, &Boundaries::default());
        checked.map_or_else(|error| error.to_string(), |()| String::new())
    }

    #[test_case(&Change::Lead(9), "store 9 not found; the stores are 1, 2, 3, 4"; "transfer to an unknown store")]
    #[test_case(&Change::Lead(3), "store 3 is Down"; "transfer to a down store")]
    #[test_case(&Change::Lead(4), "store 4 has no voter of region 7; its voters are on stores 1, 2, 3"; "transfer to a store without a replica")]
    #[test_case(&Change::Lead(2), ""; "transfer to a follower")]
    #[test_case(&Change::Add(9), "store 9 not found; the stores are 1, 2, 3, 4"; "add on an unknown store")]
    #[test_case(&Change::Add(4), ""; "add on a store without a replica")]
    #[test_case(&Change::Remove(9), "store 9 not found; the stores are 1, 2, 3, 4"; "remove from an unknown store")]
    #[test_case(&Change::Remove(3), ""; "remove from a down store")]
    #[test_case(&Change::Split(Some(b"c".to_vec())), "region 7 does not contain \"c\": its range is \"a\" to \"c\""; "split at the end key")]
    #[test_case(&Change::Split(Some(b"b".to_vec())), ""; "split inside the range")]
    fn impossible_change_is_rejected_with_a_reason(change: &Change, why: &str) {
        assert_eq!(rejection(change), why);
    }

    pub(crate) fn state(change: &Change, now: &[RegionInfo]) -> (bool, String) {
        match change.state(&region(), now, &Boundaries::default()) {
            ChangeState::Reached(how) => (true, how),
            ChangeState::Missing(what) => (false, what),
        }
    }

    #[test]
    fn change_state_follows_peers_and_leader() {
        let peer = |id: u64, store: u64, role: &str| json!({ "id": id, "store_id": store, "role_name": role });
        let now = region_with(json!({
            "leader": peer(12, 2, "Voter"),
            "peers": [peer(12, 2, "Voter"), peer(13, 3, "Voter"), peer(20, 1, "Voter"), peer(21, 4, "Learner")],
        }));
        let is_reached = |change| state(&change, std::slice::from_ref(&now)).0;
        assert!(is_reached(Change::Lead(2)) && !is_reached(Change::Lead(1)));
        assert!(
            is_reached(Change::Add(3))
                && !is_reached(Change::Add(4))
                && !is_reached(Change::Add(5))
        );
        // The old replica on store 1 was removed, and a new one was added there.
        assert!(
            is_reached(Change::Remove(1))
                && is_reached(Change::Remove(5))
                && !is_reached(Change::Remove(2))
        );
        let (is_reached, why) = state(&Change::Remove(1), &[]);
        assert!(!is_reached && why.contains("is gone"), "{why}");
    }

    #[test]
    fn split_is_detected_in_the_old_range() {
        let part = |id, start: &[u8]| RegionInfo {
            id,
            start_key: start.to_vec(),
            ..region()
        };
        let parts = [part(8, b"a"), part(9, b"ab"), part(7, b"b")];
        let at = |key: &[u8]| Change::Split(Some(key.to_vec()));
        let (is_split, how) = state(&at(b"b"), &parts);
        assert_eq!(
            (is_split, &how[..]),
            (true, "region 9 ends and region 7 begins at \"b\"")
        );
        assert!(!state(&at(b"bb"), &parts).0);
        assert!(state(&Change::Split(None), &parts).0);
        let (is_split, why) = state(&Change::Split(None), &parts[..1]);
        assert!(!is_split && why.ends_with("no middle"), "{why}");
        let (is_split, how) = state(&at(b"a"), &parts[..1]);
        assert_eq!((is_split, &how[..]), (true, "region 7 begins with \"a\""));

        let long_key = vec![b'b'; SPLIT_KEY_BYTES_MAX_DEFAULT + 1];
        let (is_split, why) = state(&at(&long_key), &parts);
        assert!(!is_split && why.ends_with("storage.max-key-size"), "{why}");
    }

    #[test]
    fn operators_have_the_fields_that_pd_requires() {
        let operator = Change::Split(Some(b"b\xff".to_vec())).operator(7);
        assert_eq!(operator["policy"], "usekey");
        assert_eq!(operator["keys"], json!(["62ff"]));
        assert_eq!(Change::Split(None).operator(7)["policy"], "scan");
        assert_eq!(Change::Lead(2).operator(7)["to_store_id"], 2);
    }
}
