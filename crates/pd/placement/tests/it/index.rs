//! The indexed view against the functions that scan all regions.

use placement::{ClusterView, IndexedView, Operators, Peer, Region, Role, Store, StoreState, plan};

pub(crate) fn region(id: u64, stores: [u64; 3]) -> Region {
    let peers = stores.map(|store_id| Peer {
        id: id * 10 + store_id,
        store_id,
        role: Role::Voter,
    });
    Region {
        id,
        version: 1,
        conf_ver: 1,
        leader: Some(peers[(id % 3) as usize].id),
        peers: peers.into(),
        size_mib: 10,
        ..Region::default()
    }
}

pub(crate) fn stores() -> ClusterView {
    let mut view = ClusterView::default();
    view.stores.extend((1..=4).map(|id| (id, Store::new(id))));
    view
}

fn texts(operators: Vec<placement::Operator>) -> Vec<String> {
    operators.iter().map(ToString::to_string).collect()
}

#[test]
fn view_that_followed_changes_plans_like_a_fresh_one() {
    let (mut indexed, operators) = (IndexedView::new(stores()), Operators::default());
    let mut planned = 0;
    for step in 0..600_u64 {
        let (id, first) = (1 + step * 7 % 40, step / 50);
        let changed = region(id, [0, 1, 2].map(|offset| 1 + (first + offset) % 4));
        indexed.set_region(id, (step % 11 != 0).then_some(changed));
        let expected = texts(plan(indexed.view(), &operators));
        planned += expected.len();
        assert_eq!(texts(indexed.plan(&operators)), expected, "step {step}");
    }
    assert!(planned > 600, "{planned}");
}

#[test]
fn sweep_takes_several_plans_and_reaches_the_last_region() {
    const LAST: u64 = 10_000;
    let mut view = stores();
    view.settings.region_limit = 0;
    view.settings.leader_limit = 0;
    let (mut indexed, operators) = (IndexedView::new(view.clone()), Operators::default());
    for id in 1..=LAST {
        indexed.set_region(id, Some(region(id, [1, 2, 3 + id / LAST])));
    }
    assert!(indexed.plan(&operators).is_empty() && !indexed.is_sweeping());

    view.stores.get_mut(&4).unwrap().state = StoreState::Offline;
    indexed.update(view);
    let repaired = [(); 3].map(|()| {
        assert!(indexed.is_sweeping());
        let planned = indexed.plan(&operators).into_iter();
        planned.map(|it| it.region_id).collect::<Vec<_>>()
    });
    assert_eq!(repaired, [vec![], vec![], vec![LAST]]);
    assert!(!indexed.is_sweeping());
}
