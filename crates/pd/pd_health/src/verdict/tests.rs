//! Each condition arises from its cause, and only a cluster that can lose any server is healthy.

use cluster_control::extension::{Extension as _, MemberHost, StoreProfile};
use cluster_control::store_warnings::{QuotaUsage, StoreWarnings};
use cluster_control::{CorruptRegion, Probe};
use kvproto::metapb::{Store, StoreLabel};
use kvproto::pdpb::Member;
use test_case::test_case;

use super::*;
use crate::survey::BlockingBarrier;

/// Returns a cluster in which each of the stores has a voter of 5 regions and a PD member.
fn cluster(stores: u64) -> Survey {
    let mut survey = Survey::default();
    for id in 1..=stores {
        let mut store = Store::default();
        store.set_id(id);
        store.set_address(format!("s{id}:1"));
        let (stats, reach) = (Default::default(), Reach::Probed(Box::default(), 0));
        survey.stores.insert(
            id,
            StoreHealth {
                store,
                stats,
                reach,
            },
        );
        let mut member = Member::default();
        member.set_member_id(id);
        MemberHost { store_id: id }.attach(&mut member);
        survey.members.push(MemberHealth::new(member));
    }
    survey.led.push(RegionGroup {
        voters: vec![(1..=stores).collect()],
        count: 5,
        ..RegionGroup::default()
    });
    survey
}

fn store(survey: &mut Survey, id: u64) -> &mut StoreHealth {
    survey.stores.get_mut(&id).unwrap()
}

fn probe(survey: &mut Survey, id: u64) -> &mut Probe {
    let Reach::Probed(probe, _) = &mut store(survey, id).reach else {
        panic!("store {id} was not probed");
    };
    probe
}

fn kill(survey: &mut Survey, id: u64) {
    store(survey, id).reach = Reach::Unreachable;
    survey.members[id as usize - 1].is_reachable = false;
}

fn zones(survey: &mut Survey, zones: &str) {
    for (id, zone) in (1..).zip(zones.chars()) {
        let mut label = StoreLabel::default();
        label.set_key("zone".to_owned());
        label.set_value(zone.to_string());
        store(survey, id).store.mut_labels().push(label);
    }
}

fn spread_by(survey: &mut Survey, labels: &str) {
    zones(survey, labels);
    survey.settings.location_labels = vec!["zone".to_owned()];
}

fn lose_writes(survey: &mut Survey) {
    let warnings = StoreWarnings {
        regions_with_lost_writes: vec![7],
        ..StoreWarnings::default()
    };
    warnings.attach(&mut store(survey, 1).stats);
}

fn lose_pd_writes(survey: &mut Survey) {
    let warnings = StoreWarnings {
        keeps_lost_pd_writes: true,
        ..StoreWarnings::default()
    };
    warnings.attach(&mut store(survey, 1).stats);
}

fn hold_gc(survey: &mut Survey, hours: u64) {
    survey.leftovers.barriers.push(BlockingBarrier {
        service_id: "backup".to_owned(),
        delay: std::time::Duration::from_secs(hours * 3600),
        never_expires: false,
    });
}

/// Gives each store in turn a corrupt SST in the region with the next id.
fn corrupt_ssts(survey: &mut Survey, region_ids: &[u64]) {
    let stores = Vec::from_iter(survey.stores.keys().copied());

    for (&store_id, &id) in stores.iter().zip(region_ids) {
        let probe = probe(survey, store_id);
        probe.quarantined = 1;
        probe.corrupt_regions = vec![CorruptRegion {
            id,
            stores: stores.clone(),
        }];
    }
}

fn stall_replica(survey: &mut Survey) {
    let mut warnings = StoreWarnings::default();
    warnings.stuck_replicas.insert(7);
    warnings.attach(&mut store(survey, 1).stats);
}

fn stall_merge(survey: &mut Survey) {
    let mut warnings = StoreWarnings::default();
    warnings.prepared_merges.insert(7, 8);
    warnings.attach(&mut store(survey, 1).stats);
}

fn set_ttl(survey: &mut Survey) {
    for id in [1, 2] {
        let settings = [("ttl".to_owned(), id.to_string())].into();
        let profile = StoreProfile {
            settings,
            ..StoreProfile::default()
        };
        profile.attach(&mut store(survey, id).store);
    }
}

#[test_case(3, |_| () => "healthy"; "three servers")]
#[test_case(1, |_| () => "at_risk pd_at_risk region_at_risk replica_missing"; "one server")]
#[test_case(0, |it| it.led.clear() => "down no_store"; "no server")]
#[test_case(3, |it| kill(it, 3) => "at_risk member_unhealthy pd_at_risk region_at_risk replica_down store_unreachable"; "one of three is down")]
#[test_case(5, |it| kill(it, 3) => "degraded member_unhealthy replica_down store_unreachable"; "one of five is down")]
#[test_case(3, |it| probe(it, 3).is_stopping = true => "at_risk pd_at_risk region_at_risk replica_down store_unreachable"; "one is stopping")]
#[test_case(3, |it| it.led[0].lagging = vec![2] => "at_risk region_at_risk replica_lagging"; "a voter lags")]
#[test_case(3, |it| it.led[0].down = vec![2, 3] => "down region_unavailable replica_down"; "a leader has no quorum")]
#[test_case(3, |it| it.leaderless = it.led.clone() => "down region_unavailable"; "elections")]
#[test_case(3, |it| it.led[0].voters.push(vec![1]) => "at_risk region_at_risk"; "the outgoing voter is alone")]
#[test_case(3, |it| it.members[1].is_caught_up = false => "at_risk member_unhealthy pd_at_risk"; "a member lags")]
#[test_case(3, |it| it.members.truncate(1) => "at_risk pd_at_risk"; "one embedded member")]
#[test_case(3, |it| it.members = vec![MemberHealth::new(Member::default())] => "healthy"; "one separate member")]
#[test_case(3, |it| it.settings.max_replicas = 5 => "degraded replica_missing"; "too few stores")]
#[test_case(3, |it| it.members[0].other_cluster = Some(9) => "down two_clusters"; "a newer cluster")]
#[test_case(3, |it| it.displaced_cluster = Some(9) => "down two_clusters"; "an older cluster")]
#[test_case(3, |it| probe(it, 1).capacity = 9 => "at_risk low_space pd_at_risk region_at_risk"; "a full disk")]
#[test_case(5, |survey| probe(survey, 1).capacity = 9 => "degraded low_space"; "one of five disks is full")]
#[test_case(3, lose_writes => "at_risk writes_lost"; "lost writes")]
#[test_case(3, lose_pd_writes => "at_risk writes_lost"; "lost writes of PD")]
#[test_case(3, |survey| hold_gc(survey, 25) => "healthy"; "the barrier of a daily backup")]
#[test_case(3, |survey| hold_gc(survey, 49) => "degraded gc_blocked"; "an old barrier")]
#[test_case(3, |it| probe(it, 1).quarantined = 1 => "degraded replica_corrupt"; "corruption")]
#[test_case(3, |survey| corrupt_ssts(survey, &[7, 7, 8]) => "degraded replica_corrupt"; "each region has an intact replica")]
#[test_case(3, |survey| corrupt_ssts(survey, &[7, 7, 7]) => "down data_corrupt replica_corrupt"; "all replicas are corrupt")]
#[test_case(1, |survey| corrupt_ssts(survey, &[7]) => "down data_corrupt pd_at_risk region_at_risk replica_corrupt replica_missing"; "the only replica is corrupt")]
#[test_case(3, |it| store(it, 1).stats.set_slow_score(100) => "degraded slow_store"; "a slow disk")]
#[test_case(3, |it| store(it, 1).reach = Reach::Probed(Box::default(), -20_000) => "degraded clock_skew"; "a slow clock")]
#[test_case(3, |it| it.tso_ahead_ms = 90_000 => "degraded clock_skew"; "timestamps are ahead")]
#[test_case(3, |it| it.is_recovering = true => "at_risk unsafe_recovery"; "a recovery")]
#[test_case(3, |survey| survey.settings.halted = true => "degraded scheduling_halted"; "halted scheduling")]
#[test_case(3, set_ttl => "degraded settings_differ"; "different settings")]
#[test_case(3, stall_replica => "degraded replica_stuck"; "a stuck replica")]
#[test_case(3, stall_merge => "down merge_stuck"; "a stuck merge")]
#[test_case(3, |it| zones(it, "abc") => "degraded labels_unused"; "labels without location-labels")]
#[test_case(3, |it| spread_by(it, "abc") => "healthy"; "three zones")]
#[test_case(3, |it| spread_by(it, "aab") => "healthy"; "two zones cannot do better")]
#[test_case(5, |it| spread_by(it, "aaabc") => "degraded zone_at_risk"; "a quorum in one zone")]
fn verdict_and_conditions(stores: u64, change: fn(&mut Survey)) -> String {
    let mut survey = cluster(stores);
    change(&mut survey);
    let report = evaluate(&survey);
    let conditions = report.conditions.into_keys();
    let words: Vec<_> = [report.verdict.name()]
        .into_iter()
        .chain(conditions)
        .collect();
    words.join(" ")
}

#[test]
fn a_lost_quorum_is_not_reported_as_a_risk_and_waiting_is_not_advised() {
    let mut survey = cluster(3);
    [2, 3]
        .into_iter()
        .for_each(|id| store(&mut survey, id).reach = Reach::Unreachable);
    survey.leaderless = std::mem::take(&mut survey.led);
    let report = evaluate(&survey);
    let problems = [
        "no quorum in 5 regions: the keys there cannot be read or written",
        "server 2 at s2:1 is unreachable",
        "server 3 at s3:1 is unreachable",
    ];
    assert_eq!(report.problems, problems);
    let next = ["restart the unreachable servers; if their data is lost: tikv-ctl recover"];
    assert_eq!(report.next, next);
}

#[test_case(1, "restore a backup"; "without an intact replica")]
#[test_case(3, "disk of server 1"; "with one")]
fn corrupt_sst_has_a_next_step(stores: u64, step: &str) {
    let mut survey = cluster(stores);
    corrupt_ssts(&mut survey, &[7]);

    let next = evaluate(&survey).next.join("\n");
    assert!(next.contains(step), "{next}");
}

#[test_case("x$(echo A)`echo B`", "'x$(echo A)`echo B`'"; "substitutions")]
#[test_case("--help", "-- --help"; "option")]
#[test_case("a\nnext: b", "$'a\\012next: b'"; "line break")]
fn suggested_command_gets_a_name_as_one_argument(name: &str, argument: &str) {
    let mut survey = cluster(3);
    hold_gc(&mut survey, 49);
    survey.leftovers.barriers[0].service_id = name.to_owned();
    survey.members[0].member.set_name(name.to_owned());
    survey.members[0].is_reachable = false;

    let report = evaluate(&survey);

    for command in ["service-gc-safepoint delete", "members remove"] {
        let end = format!("{command} {argument}");
        assert!(
            report.next.iter().any(|step| step.ends_with(&end)),
            "{report:?}"
        );
    }
    assert!(!report.problems.concat().contains('\n'), "{report:?}");
}

#[test]
fn filling_memory_quota_is_noted_with_its_largest_holder() {
    let mut survey = cluster(3);
    let quota = QuotaUsage {
        name: "unread-responses".to_owned(),
        used_bytes: 30 << 20,
        capacity_bytes: 42 << 20,
        largest_holder: Some("ipv4:10.0.0.7:4711".to_owned()),
        largest_holder_bytes: 21 << 20,
    };
    let warnings = StoreWarnings {
        memory_quotas: vec![quota],
        ..StoreWarnings::default()
    };
    warnings.attach(&mut store(&mut survey, 1).stats);

    let report = evaluate(&survey);

    let expected = "uses 30 of 42 MiB of its memory quota `unread-responses`; \
                    `ipv4:10.0.0.7:4711` holds 21 MiB";
    assert!(report.notes.concat().contains(expected), "{report:?}");
    assert_eq!(report.verdict, Verdict::Healthy);
}

#[test]
fn insecure_servers_are_noted_and_stay_healthy() {
    let mut survey = cluster(3);
    let warnings = StoreWarnings {
        is_insecure: true,
        ..StoreWarnings::default()
    };
    warnings.attach(&mut store(&mut survey, 1).stats);

    let notes = evaluate(&survey).notes.join("\n");
    assert!(notes.contains("reaches server 1 at s1:1"), "{notes}");

    let mut separate = MemberHealth::new(Member::default());
    separate.is_insecure = true;
    survey.members.push(separate);

    let report = evaluate(&survey);
    assert!(
        report.notes.concat().contains("reaches 2 servers"),
        "{report:?}"
    );
    assert_eq!(report.verdict, Verdict::Healthy);
}

#[test]
fn waiting_is_advised_only_with_a_spare_server() {
    for (stores, is_advised) in [(3, false), (4, true)] {
        let mut survey = cluster(stores);
        kill(&mut survey, 1);
        let next = evaluate(&survey).next.join("\n");
        assert_eq!(next.contains("max-store-down-time"), is_advised, "{next}");
    }
}
