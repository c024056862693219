//! `tikv-ctl explain-region`: which placement rule each replica of a region serves, and what PD
//! does about the rest.

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

use crate::connect::pd_api::{PdApi, PeerInfo, RegionInfo, Role, Stores};
use crate::text::output::Lines;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Detail {
    rule_fits: Vec<RuleFit>,
    orphan_peers: Option<Vec<PeerInfo>>,
    notes: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct RuleFit {
    rule: Option<Rule>,
    summary: Option<String>,
    peers: Option<Vec<PeerInfo>>,
    peers_different_role: Option<Vec<PeerInfo>>,
    obstacle: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Rule {
    group_id: String,
    id: String,
    count: usize,
}

#[derive(Serialize)]
struct Replica {
    store: u64,
    role: &'static str,
    labels: String,
}

#[derive(Serialize)]
struct RuleReport {
    rule: String,
    replicas: Vec<Replica>,
    /// `None` if the rule is met.
    problem: Option<String>,
}

#[derive(Serialize)]
pub(crate) struct RegionExplanation {
    region: u64,
    rules: Vec<RuleReport>,
    orphans: Vec<Replica>,
    notes: Vec<String>,
}

fn replicas(peers: Option<Vec<PeerInfo>>, region: &RegionInfo, stores: &Stores) -> Vec<Replica> {
    let replicas = peers
        .into_iter()
        .flatten()
        .map(|PeerInfo { store_id, .. }| Replica {
            store: store_id,
            role: match region.on_store(store_id).map(PeerInfo::role) {
                _ if region.leader_store() == Some(store_id) => "leader",
                Some(Role::Learner) => "learner",
                _ => "follower",
            },
            labels: stores
                .get(&store_id)
                .map(|it| it.labels())
                .unwrap_or_default(),
        });
    replicas.collect()
}

impl RegionExplanation {
    pub(crate) fn fetch(pd_api: &PdApi, id: u64) -> anyhow::Result<Self> {
        let region = pd_api
            .region(id)?
            .with_context(|| format!("region {id} not found"))?;
        let detail: Detail = pd_api.read(&format!("/pd/api/v1/config/rules/region/{id}/detail"))?;
        let stores = pd_api.stores()?;
        let rules = detail.rule_fits.into_iter().map(|fit| {
            let (rule, replicas) = (
                fit.rule.unwrap_or_default(),
                replicas(fit.peers, &region, &stores),
            );
            let wrong = fit.peers_different_role.into_iter().flatten().next();
            let missing = rule.count.saturating_sub(replicas.len());
            let problem = match (fit.obstacle, wrong) {
                (Some(obstacle), _) => Some(format!("cannot be met: {obstacle}")),
                _ if missing > 0 => Some(format!("{missing} missing, for PD to add")),
                (_, Some(it)) => Some(format!(
                    "store {} has another role, for PD to change",
                    it.store_id
                )),
                (None, None) => None,
            };
            RuleReport {
                rule: fit
                    .summary
                    .unwrap_or_else(|| format!("{}/{}", rule.group_id, rule.id)),
                replicas,
                problem,
            }
        });
        let mut notes = detail.notes;
        // PD responds with an error if the region has had no operator.
        let operator = pd_api.read::<String>(&format!("/pd/api/v1/operators/{id}"));
        notes.extend(
            operator
                .ok()
                .map(|it| format!("its last operator has {it}")),
        );
        Ok(RegionExplanation {
            region: id,
            rules: rules.collect(),
            orphans: replicas(detail.orphan_peers, &region, &stores),
            notes,
        })
    }
}

impl Replica {
    fn line(&self) -> String {
        let line = format!("  {} on store {}  {}", self.role, self.store, self.labels);

        line.trim_end().to_owned()
    }
}

impl Lines for RegionExplanation {
    fn lines(&self) -> Vec<String> {
        let mut lines = vec![format!("region {}", self.region)];

        for report in &self.rules {
            let state = report.problem.as_deref().unwrap_or("met");

            lines.push(format!("rule {}: {state}", report.rule));
            lines.extend(report.replicas.iter().map(Replica::line));
        }

        if !self.orphans.is_empty() {
            lines.push("without a rule, removed once the rules are met:".to_owned());
            lines.extend(self.orphans.iter().map(Replica::line));
        }

        lines.extend(self.notes.iter().map(|note| format!("note: {note}")));
        lines
    }
}
