//! Writes and in-memory locks across splits, merges and leader changes.

use engine_mem::MemEngine;
use engine_traits::Cf;
use kv::Snapshot as _;
use kv::in_memory_locks::PessimisticLock;
use kvproto_core::metapb;
use region_engine::{RegionEngine, Writes};
use txn_types::{Key, LastChange};

use crate::fixture::{FIRST, begin, engine, get, key, put, received, snapshot, write};

fn lock(engine: &RegionEngine, name: &str) {
    let lock = PessimisticLock {
        primary: name.as_bytes().into(),
        start_ts: 10.into(),
        ttl: 1,
        for_update_ts: 10.into(),
        min_commit_ts: 11.into(),
        last_change: LastChange::Unknown,
        is_locked_with_conflict: false,
    };
    let locks: [(Key, _); 1] = [(key(name), lock)];
    let snapshot = snapshot(engine, engine.context_at(&key(name)).unwrap()).unwrap();
    assert!(snapshot.memory_locks().unwrap().insert(&locks));
}

/// Returns whether the key has an in-memory lock, and whether it has a persisted lock.
fn locked(engine: &RegionEngine, name: &str) -> (bool, bool) {
    let snapshot = snapshot(engine, engine.context_at(&key(name)).unwrap()).unwrap();
    let in_memory = snapshot.memory_locks().unwrap().get(&key(name)).unwrap();
    let written = snapshot.get(Cf::Lock, &key(name)).unwrap();
    (in_memory.is_some(), written.is_some())
}

fn bounds(regions: &[metapb::Region]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let bounds =
        |region: &metapb::Region| (region.get_start_key().into(), region.get_end_key().into());
    regions.iter().map(bounds).collect()
}

#[test]
fn split_regions_can_be_merged_again() {
    let engine = engine(MemEngine::new());
    for name in ["a", "h", "z"] {
        lock(&engine, name);
        write(&engine, name, "v").unwrap();
    }
    let [g, m] = ["g", "m"].map(|name| key(name).into_encoded());
    let parts = engine.split(FIRST, vec![key("m"), key("g"), key("m")]);
    assert_eq!(parts, engine.regions());
    let expected = [(vec![], g.clone()), (g, m.clone()), (m.clone(), vec![])];
    assert_eq!(bounds(&parts), expected);
    assert!(
        parts
            .iter()
            .all(|part| part.get_region_epoch().get_version() == 3)
    );
    for name in ["a", "h", "z"] {
        assert_eq!(locked(&engine, name), (true, false), "{name}");
    }

    // The lock of the source region is persisted; that of the target region stays in memory.
    engine.merge(parts[1].get_id(), FIRST);
    assert_eq!(
        bounds(&engine.regions()),
        [(vec![], m.clone()), (m, vec![])]
    );
    assert_eq!(locked(&engine, "h"), (false, true));
    assert_eq!(locked(&engine, "a"), (true, false));
    let last = engine.merge(FIRST, parts[2].get_id());
    assert_eq!(engine.regions(), std::slice::from_ref(&last));
    assert_eq!(last.get_region_epoch().get_version(), 5);
    for name in ["a", "h", "z"] {
        assert!(get(&engine, Cf::Default, name).is_some(), "{name}");
    }
}

#[test]
fn committed_writes_are_applied_before_a_split_or_merge() {
    let engine = engine(MemEngine::new());
    for turn in 0..2 {
        let region_id = engine.regions()[0].get_id();
        engine.change(region_id, |now| now.writes = Writes::Committed);
        let mut events = begin(
            &engine,
            engine.context(region_id),
            put("k", &turn.to_string()),
        );
        assert_eq!(received(&mut events), ["Proposed", "Committed"]);
        match turn {
            0 => drop(engine.split(region_id, vec![key("m")])),
            _ => drop(engine.merge(region_id, engine.regions()[1].get_id())),
        }
        assert_eq!(received(&mut events), ["Finished(Ok(()))"]);
        let value = get(&engine, Cf::Default, "k").unwrap();
        assert_eq!(value, turn.to_string().as_bytes());
    }
}

#[test]
fn stuck_write_to_a_merged_region_gets_region_not_found() {
    let engine = engine(MemEngine::new());
    let parts = engine.split(FIRST, vec![key("m")]);
    engine.change(FIRST, |now| now.writes = Writes::Stuck);
    let mut stuck = begin(&engine, engine.context(FIRST), put("k", "v"));
    engine.merge(FIRST, parts[1].get_id());
    assert!(received(&mut stuck)[0].contains("region 2 is not found"));
}

#[test]
fn in_memory_locks_survive_only_a_planned_leader_transfer() {
    let mut elsewhere = metapb::Peer::default();
    elsewhere.set_id(9);
    elsewhere.set_store_id(8);
    for is_planned in [true, false] {
        let engine = engine(MemEngine::new());
        lock(&engine, "k");
        if is_planned {
            engine.transfer(FIRST, elsewhere.clone());
        } else {
            engine.depose(FIRST, Some(elsewhere.clone()));
        }
        let rejected = snapshot(&engine, engine.context(FIRST))
            .map(drop)
            .unwrap_err();
        let detail = rejected.region_error().unwrap().get_not_leader();
        assert_eq!(detail.get_leader(), &elsewhere);
        engine.elect(FIRST);
        assert_eq!(locked(&engine, "k"), (false, is_planned));
    }
}
