//! Judges a survey: the problems, the verdict that follows from them, and the next steps. No IO.
//!
//! A replica counts towards a quorum only if it has caught up, and its store responds, is not
//! stopping and has disk space. The cluster is healthy only if every quorum survives the loss of
//! any one server.

mod corruption;
mod feeds;
mod memory;
mod operations;
mod stalls;

use std::collections::{BTreeMap, BTreeSet};

use cluster_control::RegionGroup;
use cluster_control::settings::settings_of;
use kvproto::metapb::StoreState;
use logger::{printable, shell_operand};
use pd_scheduler::schedulers::SLOW_SCORE;
use serde::Serialize;

use crate::survey::{Reach, StoreHealth, Survey};
use crate::{Condition, MemberHealth, Verdict};

/// Free disk space below this percentage is a problem.
const SPACE_LEFT_MIN: u128 = 20;
/// A clock that is off by more than this is a problem.
const CLOCK_SKEW_MAX_MS: u64 = 10_000;
/// The TSO is ahead by some seconds after each change of the PD leader.
const TSO_AHEAD_MAX_MS: u64 = 60_000;
/// The label keys that conventionally name a location.
const LOCATION_KEYS: [&str; 6] = ["region", "dc", "zone", "az", "rack", "host"];
/// With fewer zones, some zone always holds a quorum.
const ZONES_MIN: usize = 3;

/// The result of a health check. Its texts have no control characters, whatever names they quote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Report {
    /// The verdict.
    pub verdict: Verdict,
    /// The id of the cluster.
    pub cluster_id: u64,
    /// The number of stores that are not tombstones.
    pub servers: usize,
    /// The number of regions.
    pub regions: u64,
    /// The problems, most severe first.
    pub problems: Vec<String>,
    /// Limits and activities that do not affect the verdict.
    pub notes: Vec<String>,
    /// The recommended next steps. Each has at most one command, with its arguments quoted.
    pub next: Vec<String>,
    /// The number of affected stores, members or regions, by [`Condition::name`].
    pub conditions: BTreeMap<&'static str, u64>,
    /// The stores that do not respond.
    pub unreachable_stores: Vec<u64>,
    /// The condition of each of `problems`.
    #[serde(skip)]
    pub(crate) problem_conditions: Vec<Condition>,
}

/// The findings so far.
#[derive(Default)]
struct Findings {
    problems: Vec<(Condition, u64, String)>,
    notes: Vec<String>,
    next: Vec<String>,
}

impl Findings {
    /// Adds a problem, unless `count` is 0. Returns whether it did.
    fn problem(&mut self, condition: Condition, count: u64, text: String) -> bool {
        self.problems
            .extend((count > 0).then_some((condition, count, text)));
        count > 0
    }

    fn note(&mut self, text: String) {
        self.notes.push(text);
    }

    fn advise(&mut self, step: impl Into<String>) {
        let step = step.into();
        if !self.next.contains(&step) {
            self.next.push(step);
        }
    }
}

/// Judges a survey.
pub fn evaluate(survey: &Survey) -> Report {
    let mut found = Findings::default();
    check_identity(survey, &mut found);
    check_quorums(survey, &mut found);
    check_members(survey, &mut found);
    survey
        .stores
        .values()
        .for_each(|it| check_store(survey, it, &mut found));
    check_replicas(survey, &mut found);
    corruption::check(survey, &mut found);
    stalls::check(survey, &mut found);
    feeds::check(survey, &mut found);
    memory::check(survey, &mut found);
    check_rules(survey, &mut found);
    check_clocks(survey, &mut found);
    check_settings(survey, &mut found);
    check_zones(survey, &mut found);
    operations::check(survey, &mut found);
    let rank = |condition: &Condition| Condition::ALL.iter().position(|it| it == condition);
    found
        .problems
        .sort_by_key(|(condition, ..)| rank(condition));
    let mut conditions = BTreeMap::new();
    for (condition, count, _) in &found.problems {
        *conditions.entry(condition.name).or_default() += count;
    }
    let stores = survey.stores.iter();
    let unreachable = stores.filter(|(_, it)| matches!(it.reach, Reach::Unreachable));
    let escape = |text: &String| printable(text).into_owned();
    Report {
        verdict: found
            .problems
            .first()
            .map_or(Verdict::Healthy, |(it, ..)| it.verdict),
        cluster_id: survey.cluster_id,
        servers: survey.stores.len(),
        regions: survey
            .led
            .iter()
            .chain(&survey.leaderless)
            .map(|it| it.count)
            .sum(),
        problem_conditions: Vec::from_iter(found.problems.iter().map(|(condition, ..)| *condition)),
        problems: found
            .problems
            .iter()
            .map(|(.., text)| escape(text))
            .collect(),
        notes: found.notes.iter().map(escape).collect(),
        next: found.next.iter().map(escape).collect(),
        conditions,
        unreachable_stores: unreachable.map(|(id, _)| *id).collect(),
    }
}

impl Survey {
    /// Returns whether a store responds and is not shutting down.
    pub fn is_live(&self, store_id: u64) -> bool {
        self.stores.get(&store_id).is_some_and(StoreHealth::is_live)
    }

    fn responds(&self, store_id: u64) -> bool {
        let store = self.stores.get(&store_id);
        store.is_some_and(|it| !matches!(it.reach, Reach::Unreachable))
    }

    /// Returns whether the replica on a store counts towards the quorum of `group`.
    fn counts(&self, group: &RegionGroup, store_id: u64) -> bool {
        self.is_live(store_id)
            && !self.stores.get(&store_id).is_some_and(StoreHealth::is_full)
            && !group.down.contains(&store_id)
            && !group.lagging.contains(&store_id)
    }

    /// Returns the number of regions with a leader for which `holds` is true.
    pub fn count_led(&self, holds: impl Fn(&RegionGroup) -> bool) -> u64 {
        self.led
            .iter()
            .filter(|it| holds(it))
            .map(|it| it.count)
            .sum()
    }

    /// Returns the number of regions with too few voters, and of those with too many.
    pub fn with_few_and_extra_voters(&self) -> (u64, u64) {
        if let Some(rules) = &self.rules {
            return (
                rules.few_voters.len() as u64,
                rules.extra_voters.len() as u64,
            );
        }
        let voters = |group: &RegionGroup| group.voters.first().map_or(0, Vec::len);
        let wanted = self.settings.max_replicas;
        (
            self.count_led(|it| voters(it) < wanted),
            self.count_led(|it| voters(it) > wanted),
        )
    }

    /// Returns whether a voter of these regions is on a store that is not live, or is down.
    pub fn has_down_voter(&self, group: &RegionGroup) -> bool {
        group
            .voter_stores()
            .any(|id| !self.is_live(id) || group.down.contains(&id))
    }

    /// Returns whether PD keeps its quorum without the members for which `is_lost` holds.
    fn pd_survives(&self, is_lost: impl Fn(&MemberHealth) -> bool) -> bool {
        let voters = self.members.iter().filter(|it| it.is_voter);
        let left = voters
            .clone()
            .filter(|it| self.member_counts(it) && !is_lost(it));
        self.members.is_empty() || left.count() * 2 > voters.count()
    }

    fn member_counts(&self, member: &MemberHealth) -> bool {
        let host = member.store_id().and_then(|id| self.stores.get(&id));
        let is_stopping = host
            .and_then(StoreHealth::probe)
            .is_some_and(|it| it.is_stopping);
        let is_full = host.is_some_and(StoreHealth::is_full);
        member.is_reachable && member.is_caught_up && !is_stopping && !is_full
    }

    /// Returns the number of stores that run and stay in the cluster.
    fn staying(&self) -> usize {
        let stores = self.stores.values().filter(|it| it.is_live());
        stores
            .filter(|it| it.store.get_state() == StoreState::Up)
            .count()
    }
}

fn regions(count: u64) -> String {
    match count {
        1 => "1 region".to_owned(),
        _ => format!("{count} regions"),
    }
}

pub(crate) fn member_name(health: &MemberHealth) -> String {
    let (name, urls) = (health.member.get_name(), health.member.get_client_urls());
    format!("PD member {name} at {}", urls.join(","))
}

fn check_identity(survey: &Survey, found: &mut Findings) {
    let ours = survey.cluster_id;

    // Either cluster may have the only copy of its data, so no step may discard a directory.
    let remedy = |cluster_id: u64| {
        format!(
            "stop the server of cluster {cluster_id} at that address, and keep its data directory; \
             give it another address, or if it has founded a cluster by mistake, start it on a \
             new directory with --join and the address of another server"
        )
    };

    for member in &survey.members {
        if let Some(theirs) = member.other_cluster {
            let text = format!(
                "cluster {theirs} responds at the address of {}, which belongs to cluster {ours}",
                member_name(member)
            );
            found.problem(Condition::TWO_CLUSTERS, 1, text);
            found.advise(remedy(theirs));
        }
    }
    if let Some(theirs) = survey.displaced_cluster {
        let text = format!(
            "this is cluster {ours}, but the older cluster {theirs} has a PD member at this address"
        );
        found.problem(Condition::TWO_CLUSTERS, 1, text);
        found.advise(remedy(ours));
        found.advise(format!("keep the data directories of cluster {theirs}; if most of its servers were wiped, stop those, and follow docs/operate/recovery.md on the rest"));
    }
    if survey.stores.is_empty() {
        found.problem(
            Condition::NO_STORE,
            1,
            "no server has joined yet".to_owned(),
        );
        found.advise("start one: tikv-server --pd-endpoints with the address of this PD");
    }
    if survey.is_recovering {
        found.problem(
            Condition::RECOVERY,
            1,
            "an unsafe recovery is running".to_owned(),
        );
    }
}

fn check_quorums(survey: &Survey, found: &mut Findings) {
    let can_elect = |group: &RegionGroup| group.has_quorum(|id| survey.responds(id));
    let is_stuck = |group: &RegionGroup| {
        !group.has_quorum(|id| survey.responds(id) && !group.down.contains(&id))
    };
    let (electing, lost): (Vec<_>, Vec<_>) = survey.leaderless.iter().partition(|it| can_elect(it));
    let sum = |groups: &[&RegionGroup]| groups.iter().map(|it| it.count).sum::<u64>();
    let (electing, lost) = (sum(&electing), sum(&lost) + survey.count_led(is_stuck));
    let consequence = "the keys there cannot be read or written";
    let text = format!("no quorum in {}: {consequence}", regions(lost));
    if found.problem(Condition::REGION_UNAVAILABLE, lost, text) {
        found.advise("restart the unreachable servers; if their data is lost: tikv-ctl recover");
    }
    let text = format!("no leader in {}: {consequence}", regions(electing));
    if found.problem(Condition::REGION_UNAVAILABLE, electing, text) {
        let mut probes = survey.stores.values().filter_map(StoreHealth::probe);
        if probes.any(|probe| probe.quarantined > 0) {
            found.advise("corrupt replicas do not vote: start all servers; if that is not enough: tikv-ctl recover");
        }
        found.advise(
            "wait for the elections; if they do not end, check the network between the servers, and then: tikv-ctl recover --dry-run",
        );
    }
    let at_risk = survey.count_led(|group| {
        let survives = |lost| group.has_quorum(|id| id != lost && survey.counts(group, id));
        !is_stuck(group) && !group.voter_stores().all(survives)
    });
    let text = format!(
        "{} would lose quorum if another server fails",
        regions(at_risk)
    );
    let is_at_risk = found.problem(Condition::REGION_AT_RISK, at_risk, text);
    if is_at_risk && survey.settings.max_replicas < 3 {
        found.advise("raise replication.max-replicas to 3");
    }
}

fn check_members(survey: &Survey, found: &mut Findings) {
    let members = &survey.members;
    let is_needed = |one: &MemberHealth| !survey.pd_survives(|it| it.member == one.member);
    let is_separate = members
        .iter()
        .all(|it| it.store_id().is_none() && it.is_reachable);
    let voters = members.iter().filter(|it| it.is_voter).count();
    if is_separate && voters == 1 {
        let text = "PD has one voter: there are no timestamps while its process is stopped";
        found.notes.push(text.to_owned());
    } else if members.iter().any(is_needed) {
        let text = "PD would lose quorum if another member fails".to_owned();
        found.problem(Condition::PD_AT_RISK, 1, text);
        if members.len() < 3 {
            found.advise("PD needs three members: add servers with --join");
        }
    }
    for member in members
        .iter()
        .filter(|it| !it.is_reachable || !it.is_caught_up)
    {
        let state = if member.is_reachable {
            "lags"
        } else {
            "is unreachable"
        };
        let text = format!("{} {state}", member_name(member));
        found.problem(Condition::MEMBER_UNHEALTHY, 1, text);
        let has_dead_host = member.store_id().is_some_and(|id| !survey.responds(id));
        if !member.is_reachable && !has_dead_host {
            let name = shell_operand(member.member.get_name());
            found.advise(format!(
                "restart the PD member; if it is permanently lost: tikv-ctl members remove {name}"
            ));
        }
    }
}

fn check_store(survey: &Survey, store: &StoreHealth, found: &mut Findings) {
    let (id, name) = (store.store.get_id(), store.name());
    let has_spare = survey.staying() >= survey.settings.max_replicas;
    if store.store.get_physically_destroyed() {
        let text = format!("{name} is destroyed, and its replicas are not all replaced");
        found.problem(Condition::STORE_UNREACHABLE, 1, text);
    } else if matches!(store.reach, Reach::Unreachable) {
        found.problem(
            Condition::STORE_UNREACHABLE,
            1,
            format!("{name} is unreachable"),
        );
        let wait = match has_spare && survey.leaderless.is_empty() {
            true => ", or wait: PD replaces its replicas after max-store-down-time",
            false => "",
        };
        if survey.leaderless.is_empty() {
            found.advise(format!(
                "restart server {id}{wait}; if its data is lost: tikv-ctl decommission --destroyed {id}"
            ));
        }
    } else if !store.is_live() {
        found.problem(
            Condition::STORE_UNREACHABLE,
            1,
            format!("{name} is stopping"),
        );
    } else if store.store.get_state() == StoreState::Offline {
        found.notes.push(format!("{name} is being decommissioned"));
    }
    if matches!(store.reach, Reach::Unreachable) {
        return;
    }
    let (available, capacity) = store.space();
    let left = (u128::from(available) * 100).checked_div(capacity.into());
    if let Some(left) = left.filter(|left| *left < SPACE_LEFT_MIN) {
        found.problem(
            Condition::LOW_SPACE,
            1,
            format!("{name} has {left} % of its disk left"),
        );
        found.advise("free disk space on that server, or add a server");
    }
    if store.stats.get_slow_score() >= SLOW_SCORE {
        found.problem(Condition::SLOW_STORE, 1, format!("{name} has a slow disk"));
        found.advise(format!(
            "move its leaders away while you check the disk: tikv-ctl drain {id}"
        ));
    }
}

fn check_replicas(survey: &Survey, found: &mut Findings) {
    let wanted = survey.settings.max_replicas;
    let down = survey.count_led(|group| survey.has_down_voter(group));
    let lagging = survey.count_led(|group| {
        let mut voters = group.voter_stores();
        voters.any(|id| survey.is_live(id) && group.lagging.contains(&id))
    });
    let few = survey.with_few_and_extra_voters().0;
    let kinds = [
        (
            Condition::REPLICA_DOWN,
            down,
            "a replica is down".to_owned(),
        ),
        (
            Condition::REPLICA_LAGGING,
            lagging,
            "a replica lags".to_owned(),
        ),
        (
            Condition::REPLICA_MISSING,
            few,
            match survey.rules {
                Some(_) => "fewer replicas vote than the placement rules require".to_owned(),
                None => format!("fewer than {wanted} replicas vote"),
            },
        ),
    ];
    for (condition, count, what) in kinds {
        found.problem(condition, count, format!("{what} in {}", regions(count)));
    }
    let usable = survey
        .stores
        .values()
        .filter(|it| it.store.get_state() == StoreState::Up);
    let missing = wanted.saturating_sub(usable.count());
    if missing > 0 && few + down > 0 && survey.rules.is_none() {
        let servers = if missing == 1 { "server" } else { "servers" };
        found.advise(format!(
            "add {missing} {servers} with --join: max-replicas is {wanted}"
        ));
    } else if few + lagging > 0 && survey.rules.as_ref().is_none_or(|it| it.unmet.is_empty()) {
        found.advise("wait: replicas are being added, or are catching up");
    }
    if down > 0 {
        found.advise("list the regions: tikv-ctl regions --unhealthy");
    }
}

fn check_rules(survey: &Survey, found: &mut Findings) {
    const NAMED_MAX: usize = 10;

    let mut all_unmet = survey.rules.iter().flat_map(|status| &status.unmet);
    for ((rule, obstacle), unmet) in all_unmet.by_ref().take(NAMED_MAX) {
        let count = unmet.region_count;
        let text = format!(
            "rule {rule} cannot be met in {}: {obstacle}",
            regions(count)
        );
        found.problem(Condition::RULE_UNMET, count, text);

        let example = unmet.example_region_id;
        found.advise(format!(
            "add a matching server, or change the rule; for the details: tikv-ctl explain-region {example}"
        ));
    }

    let count = all_unmet.map(|(_, unmet)| unmet.region_count).sum();
    let text = format!("other rules cannot be met in {}", regions(count));
    found.problem(Condition::RULE_UNMET, count, text);
}

fn check_clocks(survey: &Survey, found: &mut Findings) {
    let stores = survey.stores.values().filter_map(|it| match it.reach {
        Reach::Probed(_, ahead_ms) => Some((it.name(), ahead_ms)),
        Reach::Running | Reach::Unreachable => None,
    });
    let separate = survey.members.iter().filter(|it| it.store_id().is_none());
    let members = separate.map(|it| (member_name(it), it.clock_ahead_ms));
    for (name, ahead_ms) in stores.chain(members) {
        if ahead_ms.unsigned_abs() > CLOCK_SKEW_MAX_MS {
            let side = if ahead_ms > 0 { "ahead of" } else { "behind" };
            let seconds = ahead_ms.unsigned_abs() / 1000;
            let text = format!("the clock of {name} is {seconds} s {side} the cluster's");
            found.problem(Condition::CLOCK_SKEW, 1, text);
            found.advise("synchronize the clocks");
        }
    }
    if survey.tso_ahead_ms > TSO_AHEAD_MAX_MS {
        let seconds = survey.tso_ahead_ms / 1000;
        let text = format!(
            "timestamps are {seconds} s ahead of the clock, so locks take twice as long to expire"
        );
        found.problem(Condition::CLOCK_SKEW, 1, text);
    }
}

fn check_settings(survey: &Survey, found: &mut Findings) {
    let mut values = BTreeMap::<String, BTreeMap<String, Vec<String>>>::new();
    for (id, store) in survey.stores.iter().filter(|(id, _)| survey.responds(**id)) {
        for (key, value) in settings_of(&store.store) {
            let stores = values.entry(key).or_default().entry(value).or_default();
            stores.push(id.to_string());
        }
    }
    for (key, stores) in values.iter().filter(|(_, stores)| stores.len() > 1) {
        let each = stores
            .iter()
            .map(|(value, ids)| format!("{value} on {}", ids.join(", ")));
        let text = format!(
            "{key} differs between servers: {}",
            each.collect::<Vec<_>>().join("; ")
        );
        found.problem(Condition::SETTINGS_DIFFER, 1, text);
        found.advise("restart the servers with the same configuration");
    }
}

fn check_zones(survey: &Survey, found: &mut Findings) {
    let values = |key: &str| -> BTreeSet<String> {
        let labels = survey.stores.values().filter_map(|it| it.label(key));
        labels.map(str::to_ascii_lowercase).collect()
    };
    let Some(key) = survey.settings.location_labels.first() else {
        let unused: Vec<_> = LOCATION_KEYS
            .into_iter()
            .filter(|it| values(it).len() > 1)
            .collect();
        let keys = unused.join(",");
        let text = format!(
            "stores have the labels {keys}, but location-labels is empty, so replicas are not spread by them"
        );
        // Placement rules may use the labels.
        let count = if survey.rules.is_none() {
            unused.len() as u64
        } else {
            0
        };
        if found.problem(Condition::LABELS_UNUSED, count, text) {
            found.advise(format!(
                "spread the replicas: pd-ctl config set location-labels {keys}"
            ));
        }
        return;
    };
    let zones = values(key);
    for zone in zones.iter().filter(|_| zones.len() > 1) {
        let is_in = |id: u64| {
            let label = survey.stores.get(&id).and_then(|it| it.label(key));
            label.is_some_and(|it| it.eq_ignore_ascii_case(zone))
        };
        let count = survey.count_led(|group| !group.has_quorum(|id| !is_in(id)));
        let voters = survey.members.iter().filter(|it| it.is_voter);
        let inside = voters
            .clone()
            .filter(|it| it.store_id().is_some_and(is_in))
            .count();
        let has_pd = inside > 0 && inside * 2 >= voters.count();
        let lost = (count > 0).then(|| regions(count)).into_iter();
        let lost: Vec<_> = lost.chain(has_pd.then(|| "PD".to_owned())).collect();
        if lost.is_empty() {
            continue;
        }
        let text = format!(
            "{key} {zone} cannot be lost: {} would have no quorum",
            lost.join(" and ")
        );
        // Placement rules may keep a quorum in one zone on purpose.
        if zones.len() < ZONES_MIN || survey.rules.is_some() {
            found.notes.push(text);
        } else {
            found.problem(Condition::ZONE_AT_RISK, 1, text);
            found.advise(format!("wait: PD spreads replicas and members by {key}"));
        }
    }
}

#[cfg(test)]
mod tests;
