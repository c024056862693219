//! Golden scripts: each file in `testdata/*.txt` is a history of a cluster.
//!
//! A block consists of command lines, a line `----`, and their output; an empty line ends it. Lines
//! that start with `#` are comments. `BLESS=1 cargo test -p placement` rewrites the outputs.
//!
//! Peers are written as their stores: `1,2,3l` is two voters and a learner; `i` and `d` are the
//! incoming and demoting voters of a joint state. In outputs `*` marks the leader, `?` a pending
//! peer and `!` a down peer.
//!
//! - `store 3 silent=31m state=offline leads=false unreachable=true warming-up=true
//!   labels=zone:a,host:b`, `forget 3`, `set replicas=5 labels=zone`: change a store or the
//!   settings
//! - `region 1 peers=1,2,3 leader=1 size=96 down=3 pending=2`: sets what the region's leader
//!   reports from now on
//! - `rule 1 role=voter count=2 in=zone:a,b labels=zone level=zone`: adds a placement rule to a
//!   region; `policy 1 rules=none deny=true spans=true` changes the rest of its policy
//! - `hot 1 read=500 write=100`: sets the load of a region
//! - `explain 1`: prints the peers of each rule of a region
//! - `settle`: plans and executes until there is nothing to do, and prints only the operators
//! - `plan`: prints the operators that start and the steps sent to leaders
//! - `scatter 1 2 3`: like `plan`, for scattering the regions as one group
//! - `execute`: leaders execute the last step sent to them and send a heartbeat
//! - `catch-up`: pending peers catch up, and leaders send a heartbeat
//! - `heartbeat`: leaders send a heartbeat without executing anything
//! - `wait 5m`: advances the time and resends the steps that are due

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use placement::{
    LabelConstraint, LabelOp, Peer, Reason, Region, Role, Rule, RuleRole, Spread, StepCommand,
    Store, StoreState,
};

use crate::cluster::Cluster;

struct Script {
    cluster: Cluster,
    /// The last step sent, by region id.
    sent: BTreeMap<u64, StepCommand>,
    spread: Spread,
    out: String,
}

/// The arguments of a command: the id of its subject, and its settings.
struct Args<'a> {
    subject: u64,
    settings: Vec<(&'a str, &'a str)>,
}

fn duration(text: &str) -> Duration {
    let (number, unit) = text.split_at(text.len() - 1);
    let seconds = match unit {
        "s" => 1,
        "m" => 60,
        unit => panic!("{unit:?} is not a unit of time"),
    };
    Duration::from_secs(number.parse::<u64>().unwrap() * seconds)
}

fn numbers(text: &str) -> impl Iterator<Item = u64> {
    let parts = text.split(',').filter(|part| !part.is_empty());
    parts.map(|part| part.parse().unwrap())
}

fn words(text: &str) -> Vec<String> {
    let parts = text.split(',').filter(|part| !part.is_empty());
    parts.map(str::to_owned).collect()
}

fn shown(region: &Region) -> String {
    let peers = region.peers.iter().map(|peer| {
        let role = match peer.role {
            Role::Voter => "",
            Role::Learner => "l",
            Role::IncomingVoter => "i",
            Role::DemotingVoter => "d",
        };
        let mark = |text: &'static str, is_so: bool| if is_so { text } else { "" };
        format!(
            "{}{role}{}{}{}",
            peer.store_id,
            mark("*", region.leader == Some(peer.id)),
            mark("?", region.pending.contains(&peer.id)),
            mark("!", region.down.contains(&peer.id)),
        )
    });
    format!(
        "region {}: {}",
        region.id,
        peers.collect::<Vec<_>>().join(" ")
    )
}

impl Script {
    fn run(&mut self, line: &str) {
        let mut parts = line.split_whitespace();
        let command = parts.next().unwrap();
        let parts: Vec<&str> = parts.collect();
        let subject = parts.first().and_then(|part| part.parse().ok());
        let settings = parts.iter().filter_map(|part| part.split_once('='));
        let args = Args {
            subject: subject.unwrap_or_default(),
            settings: settings.collect(),
        };
        match command {
            "store" => self.store(&args),
            "forget" => drop(self.cluster.view.stores.remove(&args.subject)),
            "set" => self.set(&args),
            "region" => self.region(&args),
            "rule" => self.rule(&args),
            "policy" | "hot" => self.policy_or_load(&args),
            "explain" => self.explain(args.subject),
            "settle" => self.settle(),
            "plan" => {
                let planned = self.cluster.plan();
                self.show_started(planned);
            }
            "scatter" => {
                let regions: Vec<u64> = parts.iter().map(|part| part.parse().unwrap()).collect();
                let (indexed, operators) = (self.cluster.indexed(), &self.cluster.operators);
                let scattered = indexed.scatter(operators, &regions, &mut self.spread);
                for region_id in scattered.refused {
                    writeln!(self.out, "region {region_id} cannot be scattered").unwrap();
                }
                let started = self.cluster.start(scattered.operators);
                self.show_started(started);
            }
            "execute" => self.execute(),
            "catch-up" => {
                for region in self.cluster.view.regions.values_mut() {
                    region.pending.clear();
                }
                self.heartbeat();
            }
            "heartbeat" => self.heartbeat(),
            "wait" => {
                self.cluster.view.now += duration(parts[0]);
                let repeated = self.cluster.operators.tick(&self.cluster.view);
                repeated
                    .into_iter()
                    .for_each(|step_command| self.send(step_command));
                self.show_ended();
            }
            command => panic!("{command:?} is not a command"),
        }
    }

    fn store(&mut self, args: &Args<'_>) {
        let stores = &mut self.cluster.view.stores;
        let store = stores
            .entry(args.subject)
            .or_insert_with(|| Store::new(args.subject));
        for (name, value) in &args.settings {
            match *name {
                "silent" => store.silent = duration(value),
                "leads" => store.may_lead = value.parse().unwrap(),
                "unreachable" => store.unreachable = value.parse().unwrap(),
                "warming-up" => store.warming_up = value.parse().unwrap(),
                "lacks-encryption" => store.lacks_encryption = value.parse().unwrap(),
                "damaged" => store.damaged = numbers(value).collect(),
                "regions" => store.reported_regions = value.parse().unwrap(),
                "capacity" => store.capacity = value.parse::<u64>().unwrap() << 30,
                "available" => store.available = value.parse::<u64>().unwrap() << 30,
                "state" => {
                    store.state = match *value {
                        "up" => StoreState::Up,
                        "offline" => StoreState::Offline,
                        "tombstone" => StoreState::Tombstone,
                        state => panic!("{state:?} is not a state"),
                    }
                }
                "labels" => {
                    let labels = value.split(',').map(|label| label.split_once(':').unwrap());
                    store.labels = labels
                        .map(|(key, value)| (key.into(), value.into()))
                        .collect();
                }
                name => panic!("a store has no {name:?}"),
            }
        }
    }

    fn set(&mut self, args: &Args<'_>) {
        let settings = &mut self.cluster.view.settings;
        for (name, value) in &args.settings {
            match *name {
                "replicas" => settings.max_replicas = value.parse().unwrap(),
                "labels" => settings.location_labels = words(value),
                "joint" => settings.joint = value.parse().unwrap(),
                "level" => settings.isolation_level = (*value).to_owned(),
                "off" => {
                    let named =
                        |reason: &Reason| words(value).iter().any(|name| name == reason.name());
                    settings.off = Reason::ALL.into_iter().filter(named).collect();
                }
                name => panic!("there is no setting {name:?}"),
            }
        }
    }

    fn region(&mut self, args: &Args<'_>) {
        let id = args.subject;
        let mut region = Region {
            id,
            version: 1,
            conf_ver: 1,
            size_mib: 10,
            ..Region::default()
        };
        if let Some(known) = self.cluster.view.regions.get(&id) {
            region.clone_from(known);
        }
        let on_stores = |region: &Region, stores: &str| -> Vec<u64> {
            numbers(stores)
                .map(|store| region.on_store(store).unwrap().id)
                .collect()
        };
        for (name, value) in &args.settings {
            match *name {
                "peers" => {
                    let before = std::mem::take(&mut region.peers);
                    region.conf_ver += u64::from(!before.is_empty());
                    region.peers = words(value)
                        .iter()
                        .map(|peer| {
                            let store = peer.trim_end_matches(['l', 'i', 'd']);
                            let store_id = store.parse().unwrap();
                            let known = before.iter().find(|known| known.store_id == store_id);
                            Peer {
                                id: known.map_or(id * 100 + store_id, |known| known.id),
                                store_id,
                                role: match &peer[store.len()..] {
                                    "l" => Role::Learner,
                                    "i" => Role::IncomingVoter,
                                    "d" => Role::DemotingVoter,
                                    _ => Role::Voter,
                                },
                            }
                        })
                        .collect();
                }
                "leader" => region.leader = on_stores(&region, value).first().copied(),
                "size" => region.size_mib = value.parse().unwrap(),
                "down" => region.down = on_stores(&region, value),
                "pending" => region.pending = on_stores(&region, value),
                name => panic!("a region has no {name:?}"),
            }
        }
        self.cluster.view.regions.insert(id, region);
    }

    fn rule(&mut self, args: &Args<'_>) {
        let rules = &mut self.cluster.policies.entry(args.subject).or_default().rules;
        let mut rule = Rule::default();
        (rule.name, rule.count) = (format!("r{}", rules.len() + 1), 1);
        for (name, value) in &args.settings {
            match (*name, *value) {
                ("role", "voter") => rule.role = RuleRole::Voter,
                ("role", "leader") => rule.role = RuleRole::Leader,
                ("role", "follower") => rule.role = RuleRole::Follower,
                ("role", "learner") => rule.role = RuleRole::Learner,
                ("count", _) => rule.count = value.parse().unwrap(),
                ("labels", _) => rule.location_labels = words(value),
                ("level", _) => rule.isolation_level = (*value).to_owned(),
                ("in", _) => {
                    let (key, values) = value.split_once(':').unwrap();
                    rule.constraints.push(LabelConstraint {
                        key: key.to_owned(),
                        op: LabelOp::In,
                        values: words(values),
                    });
                }
                other => panic!("a rule has no {other:?}"),
            }
        }
        rules.push(rule);
    }

    fn policy_or_load(&mut self, args: &Args<'_>) {
        let Cluster { policies, hot, .. } = &mut self.cluster;
        (hot.limit, hot.size_mib_max) = (4, 512);
        for (name, value) in &args.settings {
            let (policy, load) = (policies.entry(args.subject), hot.loads.entry(args.subject));
            match *name {
                "rules" => policy.or_default().rules.clear(),
                "deny" => policy.or_default().denies_scheduling = value.parse().unwrap(),
                "spans" => policy.or_default().spans_rules = value.parse().unwrap(),
                "read" => load.or_default().read = value.parse().unwrap(),
                "write" => load.or_default().write = value.parse().unwrap(),
                name => panic!("a region has no {name:?}"),
            }
        }
    }

    fn explain(&mut self, region_id: u64) {
        let found = self
            .cluster
            .indexed()
            .explain(&self.cluster.view.regions[&region_id]);
        let stores = |peers: &[Peer]| Vec::from_iter(peers.iter().map(|it| it.store_id));
        for fit in found.fits {
            let obstacle = fit
                .obstacle
                .map(|it| format!(", but {it}"))
                .unwrap_or_default();
            writeln!(self.out, "{}: {:?}{obstacle}", fit.rule, stores(&fit.peers)).unwrap();
        }
        writeln!(self.out, "orphans: {:?}", stores(&found.orphans)).unwrap();
    }

    fn settle(&mut self) {
        for _ in 0..100 {
            let started = self.cluster.plan();
            if started.is_empty() {
                let regions = self.cluster.view.regions.values();
                return regions.for_each(|it| writeln!(self.out, "{}", shown(it)).unwrap());
            }
            for (text, mut next) in started {
                writeln!(self.out, "{text}").unwrap();
                while let Some(command) = next {
                    self.cluster.execute(&command).unwrap();
                    let regions = &mut self.cluster.view.regions;
                    regions.get_mut(&command.region.id).unwrap().pending.clear();
                    next = self.cluster.heartbeat(command.region.id);
                }
            }
            self.cluster.view.now += duration("1m");
        }
        panic!("the schedulers do not converge");
    }

    fn show_started(&mut self, started: Vec<(String, Option<StepCommand>)>) {
        if started.is_empty() {
            self.out.push_str("nothing to do\n");
        }
        for (text, step_command) in started {
            writeln!(self.out, "{text}").unwrap();
            step_command
                .into_iter()
                .for_each(|step_command| self.send(step_command));
        }
    }

    fn send(&mut self, step_command: StepCommand) {
        let leader = step_command.leader.store_id;
        writeln!(self.out, "  send to store {leader}: {}", step_command.step).unwrap();
        self.sent.insert(step_command.region.id, step_command);
    }

    fn execute(&mut self) {
        for (region_id, step_command) in std::mem::take(&mut self.sent) {
            if let Err(why) = self.cluster.execute(&step_command) {
                writeln!(self.out, "region {region_id} rejects: {why}").unwrap();
            }
        }
        self.heartbeat();
    }

    fn heartbeat(&mut self) {
        let regions: Vec<u64> = self.cluster.view.regions.keys().copied().collect();
        for region_id in regions {
            if self.cluster.operators.running(region_id).is_none() {
                continue;
            }
            let text = shown(&self.cluster.view.regions[&region_id]);
            writeln!(self.out, "{text}").unwrap();
            let next = self.cluster.heartbeat(region_id);
            next.into_iter()
                .for_each(|step_command| self.send(step_command));
        }
        self.show_ended();
    }

    /// Prints the operators that have ended since the last call.
    fn show_ended(&mut self) {
        let now = self.cluster.view.now;
        for region_id in self.cluster.view.regions.keys() {
            let ended = self.cluster.operators.ended(*region_id);
            if let Some(ended) = ended.filter(|ended| ended.at == now) {
                let name = ended.operator.reason.name();
                writeln!(
                    self.out,
                    "  {name} region {region_id} ended: {:?}",
                    ended.end
                )
                .unwrap();
            }
        }
        // Advance the time, so that the next call does not print them again.
        self.cluster.view.now += Duration::from_millis(1);
    }
}

fn run(text: &str) -> String {
    let mut script = Script {
        cluster: Cluster::default(),
        sent: BTreeMap::new(),
        spread: Spread::default(),
        out: String::new(),
    };
    script.cluster.last_id = 1000;
    let mut blocks = Vec::new();
    for block in text
        .split("\n\n")
        .map(str::trim)
        .filter(|block| !block.is_empty())
    {
        let (commands, _) = block.split_once("\n----").unwrap_or((block, ""));
        script.out.clear();
        let lines = commands.lines().filter(|line| !line.starts_with('#'));
        lines.for_each(|line| script.run(line));
        blocks.push(format!("{commands}\n----\n{}", script.out));
    }
    blocks.join("\n")
}

#[test]
fn golden_scripts_match() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata");
    let mut count = 0;
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let expected = std::fs::read_to_string(&path).unwrap();
        let found = run(&expected);
        if std::env::var_os("BLESS").is_some() {
            std::fs::write(&path, found).unwrap();
        } else {
            assert_eq!(found, expected, "{}", path.display());
        }
        count += 1;
    }
    assert!(count > 0);
}
