//! The cluster in one look: whether it serves, whether it could lose another server, what is wrong, and what to do.
//!
//! What the placement driver tells is judged by a pure function. Majorities are what counts, those of regions and that
//! of the placement drivers: a server that is away harms nobody whose data is elsewhere.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use crate::driver::{Driver, RegionInfo, StoreInfo};
use crate::flags::Target;
use crate::members::Members;
use crate::region_table::{Health, Surroundings};
use crate::regions;

/// A disk with less of its space left is told of, in percent.
const SPACE_LEFT_MIN: u64 = 20;

/// From good to bad.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Verdict {
    /// Nothing is wrong.
    Whole,
    /// Everything is served, and would be without any one server more.
    Degraded,
    /// Everything is served. One server less, and something is not.
    AtRisk,
    /// Something is not served.
    Down,
}

impl Verdict {
    fn words(self) -> &'static str {
        match self {
            Verdict::Whole => "whole",
            Verdict::Degraded => "degraded",
            Verdict::AtRisk => "at risk",
            Verdict::Down => "down",
        }
    }

    /// For scripts. 1 and 2 are mistakes, as for every command.
    pub(crate) fn exit_code(self) -> u8 {
        match self {
            Verdict::Whole => 0,
            Verdict::Degraded => 3,
            Verdict::AtRisk => 4,
            Verdict::Down => 5,
        }
    }
}

/// What a person needs to know.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Report {
    pub(crate) verdict: Verdict,
    servers: usize,
    regions: usize,
    /// What is wrong, the worst first.
    problems: Vec<String>,
    /// What to do about it.
    next: Vec<String>,
    /// Regions that are not well.
    #[serde(skip)]
    unwell: usize,
}

impl Report {
    /// Whether there are regions, and each has its replicas.
    pub(crate) fn is_replicated(&self) -> bool {
        self.regions > 0 && self.unwell == 0
    }
}

/// How regions are, counted one after the other.
#[derive(Default)]
struct Count {
    regions: usize,
    unwell: BTreeMap<&'static str, usize>,
    without_leader: usize,
    /// Those that need every voter that is left.
    at_risk: usize,
}

impl Count {
    fn add(&mut self, region: &RegionInfo, around: &Surroundings) {
        self.regions += 1;
        let health = around.health(region);
        if health == Health::Ok {
            return;
        }
        *self.unwell.entry(health.word()).or_default() += 1;
        let (voters, alive) = around.voters(region);
        if health == Health::NoLeader {
            self.without_leader += 1;
        } else if alive <= voters / 2 + 1 {
            self.at_risk += 1;
        }
    }
}

/// Looks at the whole cluster.
pub(crate) fn look(target: &Target) -> Report {
    match Driver::connect(target).and_then(|driver| ask(&driver, target)) {
        Ok(report) => report,
        Err(error) => Report {
            verdict: Verdict::Down,
            servers: 0,
            regions: 0,
            problems: vec![
                format!("{error:#}"),
                "clients get no timestamps without it".to_owned(),
            ],
            next: vec![
                "start the placement driver that does not answer, or name another one with --pd"
                    .to_owned(),
            ],
            unwell: 0,
        },
    }
}

fn ask(driver: &Driver, target: &Target) -> anyhow::Result<Report> {
    let around = Surroundings::of(driver)?;
    let mut count = Count::default();
    if !around.stores.is_empty() {
        regions::each(driver, |region| count.add(region, &around))?;
    }
    let drivers = driver.members(target)?;
    Ok(judge(&around, &count, &drivers, &target.call()))
}

fn judge(around: &Surroundings, count: &Count, drivers: &Members, call: &str) -> Report {
    let (mut problems, mut next) = (Vec::new(), Vec::new());
    let name = |id: u64, store: &StoreInfo| format!("server {id} at {}", store.address);
    let stores = || around.stores.iter();
    let silent: Vec<_> = stores().filter(|(_, store)| store.is_silent()).collect();
    if stores().next().is_none() {
        problems.push("no server has joined yet".to_owned());
        next.push(
            "start one: tikv-server --pd-endpoints with the address of this driver".to_owned(),
        );
    }
    if count.without_leader > 0 {
        problems.push(format!(
            "nobody leads {}: their keys cannot be read or written",
            regions_of(count.without_leader)
        ));
    }
    if count.at_risk > 0 {
        problems.push(format!(
            "{} would stop with one server less",
            regions_of(count.at_risk)
        ));
    }
    if drivers.are_at_risk() {
        problems.push("timestamps would stop with one placement driver less".to_owned());
    }
    let silent_drivers = drivers.silent();
    let away = silent.iter().map(|(id, store)| name(**id, store));
    let away = away.chain(silent_drivers.iter().cloned());
    problems.extend(away.map(|name| format!("{name} does not answer")));
    let unwell = count.unwell.iter().map(|(health, count)| {
        format!(
            "{} {} {health}",
            regions_of(*count),
            if *count == 1 { "is" } else { "are" }
        )
    });
    problems.extend(unwell);
    let tight = stores().filter_map(|(id, store)| Some((*id, store, store.space_left()?)));
    let tight: Vec<_> = tight
        .filter(|(_, _, left)| *left < SPACE_LEFT_MIN)
        .collect();
    for (id, store, left) in &tight {
        problems.push(format!(
            "{} has {left} % of its disk left",
            name(*id, store)
        ));
    }

    if !silent.is_empty() {
        next.push("start it again, or leave it: others get its replicas when it has been away for max-store-down-time".to_owned());
    } else if !count.unwell.is_empty() {
        next.push(
            "wait a moment: replicas are on their way, if there is a server for them".to_owned(),
        );
    }
    if !silent_drivers.is_empty() {
        next.push(format!(
            "start that placement driver again; if it is gone for good: {call} members remove NAME"
        ));
    }
    if !count.unwell.is_empty() {
        next.push(format!("see which: {call} regions --unhealthy"));
    }
    if !tight.is_empty() {
        next.push("make room there, or add a server".to_owned());
    }
    let verdict = match () {
        () if count.without_leader > 0 || around.stores.is_empty() => Verdict::Down,
        () if count.at_risk > 0 || drivers.are_at_risk() => Verdict::AtRisk,
        () if !problems.is_empty() => Verdict::Degraded,
        () => Verdict::Whole,
    };
    Report {
        verdict,
        servers: around.stores.len(),
        regions: count.regions,
        problems,
        next,
        unwell: count.unwell.values().sum(),
    }
}

fn regions_of(count: usize) -> String {
    match count {
        1 => "1 region".to_owned(),
        _ => format!("{count} regions"),
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.verdict.words())?;
        if self.servers > 0 {
            let plural = if self.servers == 1 { "" } else { "s" };
            let regions = regions_of(self.regions);
            write!(f, ": {} server{plural}, {regions}", self.servers)?;
        }
        for problem in &self.problems {
            write!(f, "\n  {problem}")?;
        }
        for step in &self.next {
            write!(f, "\nnext: {step}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use test_case::test_case;

    use super::*;
    use crate::driver::tests::{region, region_with, stores};
    use crate::members::tests::members;

    fn judged(states: &[(u64, &str)], regions: &[RegionInfo]) -> Report {
        judged_with("ABC", states, regions)
    }

    /// The placement drivers in capital letters answer.
    fn judged_with(drivers: &str, states: &[(u64, &str)], regions: &[RegionInfo]) -> Report {
        let around = Surroundings {
            stores: stores(states),
            replicas_wanted: 3,
        };
        let mut count = Count::default();
        regions.iter().for_each(|region| count.add(region, &around));
        judge(&around, &count, &members(drivers), "tikv-ctl")
    }

    const UP: [(u64, &str); 3] = [(1, "Up"), (2, "Up"), (3, "Up")];

    #[test_case(&UP, &[region()], Verdict::Whole; "nothing is wrong")]
    #[test_case(&[(1, "Up"), (2, "Up"), (3, "Up"), (4, "Down")], &[region()], Verdict::Degraded; "who is away has no data")]
    #[test_case(&[(1, "Up"), (2, "Disconnected"), (3, "Up")], &[region()], Verdict::AtRisk; "two of three are left")]
    #[test_case(&[(1, "Down"), (2, "Up"), (3, "Up")], &[region()], Verdict::Down; "the leader is away")]
    #[test_case(&[], &[], Verdict::Down; "nobody is there")]
    fn verdicts(states: &[(u64, &str)], regions: &[RegionInfo], verdict: Verdict) {
        assert_eq!(judged(states, regions).verdict, verdict);
    }

    #[test]
    fn one_server_alone_is_whole() {
        let peers = json!([{ "id": 11, "store_id": 1, "role_name": "Voter" }]);
        let alone =
            region_with(json!({ "id": 7, "start_key": "61", "end_key": "63", "peers": peers }));
        let report = judged_with("A", &[(1, "Up")], &[alone]);
        assert_eq!(report.verdict, Verdict::Whole);
        assert_eq!(report.to_string(), "whole: 1 server, 1 region");
    }

    #[test_case("AB", Verdict::Whole; "two of two")]
    #[test_case("ABc", Verdict::AtRisk; "two of three")]
    #[test_case("ABCDe", Verdict::Degraded; "four of five")]
    #[test_case("ABCde", Verdict::AtRisk; "three of five")]
    fn placement_drivers_count_too(drivers: &str, verdict: Verdict) {
        assert_eq!(judged_with(drivers, &UP, &[region()]).verdict, verdict);
    }

    #[test]
    fn a_placement_driver_that_is_missing_is_named() {
        let expected = "at risk: 3 servers, 1 region
  timestamps would stop with one placement driver less
  placement driver c at http://c:1 does not answer
next: start that placement driver again; if it is gone for good: tikv-ctl members remove NAME";
        assert_eq!(judged_with("ABc", &UP, &[region()]).to_string(), expected);
    }

    #[test]
    fn it_says_what_is_wrong_and_what_to_do() {
        let report = judged(&[(1, "Up"), (2, "Down"), (3, "Up")], &[region(), region()]);
        let expected = "at risk: 3 servers, 2 regions
  2 regions would stop with one server less
  server 2 at s2:1 does not answer
  2 regions are peer-down
next: start it again, or leave it: others get its replicas when it has been away for max-store-down-time
next: see which: tikv-ctl regions --unhealthy";
        assert_eq!(report.to_string(), expected);
        assert_eq!(report.verdict.exit_code(), 4);
    }
}
