//! The merge checker and the operators of a merge.

use placement::{
    ClusterView, End, IndexedView, MergeCandidate, MergePart, MergeSettings, Operator, Operators,
    Region, Step,
};

use crate::index;

fn region(id: u64, stores: [u64; 3], size_mib: u64) -> Region {
    let region = index::region(id, stores);

    Region {
        leader: Some(region.peers[0].id),
        size_mib,
        ..region
    }
}

/// Returns adjacent regions 1, 2 and so on with these sizes, on the first three of four stores.
fn view(sizes: &[u64]) -> ClusterView {
    let mut view = index::stores();
    let regions = (1..).zip(sizes);
    let regions = regions.map(|(id, size)| (id, region(id, [1, 2, 3], *size)));
    view.regions.extend(regions);
    view
}

fn plan(view: &ClusterView, settings: &MergeSettings) -> Vec<Operator> {
    let part = |region_id: u64| {
        view.regions.get(&region_id).map(|it| MergePart {
            region_id,
            version: 1,
            keys: it.size_mib * 1000,
        })
    };
    let candidates = view.regions.keys().map(|id| MergeCandidate {
        source: part(*id).unwrap(),
        left: part(id - 1),
        right: part(id + 1),
    });
    let candidates: Vec<_> = candidates.collect();
    IndexedView::new(view.clone()).plan_merges(&Operators::default(), settings, &candidates)
}

/// Returns the source and the target of each planned merge.
fn merges(view: &ClusterView, settings: &MergeSettings) -> Vec<(u64, u64)> {
    let operators = plan(view, settings);
    let pairs = operators.chunks(2).map(|pair| {
        let (source, target) = (pair[0].region_id, pair[1].region_id);
        assert_eq!(pair[0].steps.last(), Some(&Step::MergeInto(target)));
        assert_eq!(pair[1].steps, [Step::AwaitMerge(source)]);
        (source, target)
    });
    pairs.collect()
}

#[test]
fn small_region_merges_into_its_smaller_neighbour() {
    let settings = MergeSettings::default();
    assert_eq!(merges(&view(&[100, 1, 200]), &settings), [(2, 1)]);
    assert_eq!(merges(&view(&[200, 1, 100]), &settings), [(2, 3)]);
    assert_eq!(merges(&view(&[100, 55, 100]), &settings), []);
}

#[test]
fn merge_never_creates_a_region_that_splits_again() {
    let settings = MergeSettings::default();
    assert_eq!(merges(&view(&[340, 50, 340]), &settings), []);
    assert_eq!(merges(&view(&[340, 50, 330]), &settings), [(2, 3)]);
}

#[test]
fn settings_limit_keys_direction_and_concurrency() {
    let mut settings = MergeSettings::default();
    assert_eq!(merges(&view(&[1; 20]), &settings).len(), 4);
    settings.limit = 100;
    let pairs: Vec<_> = (1..=10).map(|it| (2 * it - 1, 2 * it)).collect();
    assert_eq!(merges(&view(&[1; 20]), &settings), pairs);

    settings.is_one_way = true;
    assert_eq!(merges(&view(&[100, 1, 200]), &settings), [(2, 3)]);
    assert_eq!(merges(&view(&[100, 1]), &settings), []);
    settings.keys_max = 999;
    assert_eq!(merges(&view(&[100, 1, 200]), &settings), []);
}

#[test]
fn unhealthy_or_changed_region_takes_no_part() {
    let changes: [fn(&mut Region); 5] = [
        |it| it.leader = None,
        |it| it.down.push(it.peers[1].id),
        |it| it.pending.push(it.peers[1].id),
        |it| it.version += 1,
        |it| it.size_mib = 0,
    ];
    for (number, change) in changes.into_iter().enumerate() {
        for region_id in [1, 2] {
            let mut view = view(&[1, 1]);
            change(view.regions.get_mut(&region_id).unwrap());
            let planned = merges(&view, &MergeSettings::default());
            assert_eq!(planned, [], "change {number} of region {region_id}");
        }
    }
}

#[test]
fn source_moves_to_the_stores_of_its_target_first() {
    let mut view = view(&[100, 1, 200]);
    view.regions.insert(1, region(1, [1, 2, 4], 100));
    assert_eq!(merges(&view, &MergeSettings::default()), [(2, 3)]);

    view.regions.remove(&3);
    assert_eq!(merges(&view, &MergeSettings::default()), [(2, 1)]);
    let steps = &plan(&view, &MergeSettings::default())[0].steps;
    assert!(
        matches!(steps[0], Step::AddLearner(peer) if peer.store_id == 4),
        "{steps:?}"
    );
}

#[test]
fn operators_succeed_when_the_target_has_taken_the_source() {
    let (mut view, mut running) = (view(&[1, 100]), Operators::default());
    let started = plan(&view, &MergeSettings::default()).into_iter();
    let sent = started.map(|it| running.start(&view, it).unwrap().map(|it| it.step));
    assert_eq!(sent.collect::<Vec<_>>(), [Some(Step::MergeInto(2)), None]);

    view.regions.remove(&1);
    view.regions.get_mut(&2).unwrap().version = 3;
    assert!(
        running
            .on_region_heartbeat(&view.regions[&2], view.now)
            .is_none()
    );
    assert!(running.tick(&view).is_empty());
    for region_id in [1, 2] {
        assert_eq!(running.ended(region_id).unwrap().end, End::Success);
    }
}
