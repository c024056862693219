//! `tikv-ctl members`: lists the PD members, removes one, or transfers the PD leadership.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use kvproto::pdpb;
use pd_health::MemberHealth;
use runtime::Runtime;
use serde::{Deserialize, Serialize};

use crate::connect::pd_api::NOT_FOUND;
use crate::connect::pd_http::{PdEndpoints, addr_of};
use crate::connect::status::Request;
use crate::connect::survey;
use crate::flags::Target;
use crate::flags::cluster::MembersOp;
use crate::text::output::{Lines, Output};

/// Timeout of a ping. A running member responds immediately.
const PING_MAX: Duration = Duration::from_secs(2);
/// Interval at which the member list is polled for the change.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Deserialize)]
struct MemberRole {
    member_id: u64,
    is_voter: Option<bool>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Header {
    cluster_id: u64,
}

#[derive(Deserialize)]
struct MemberList {
    #[serde(default)]
    header: Header,
    members: Vec<MemberInfo>,
    leader: MemberInfo,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct MemberInfo {
    name: String,
    member_id: u64,
    client_urls: Vec<String>,
}

/// A PD member.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
struct Member {
    name: String,
    id: u64,
    leads: bool,
    #[serde(rename = "answers")]
    reachable: bool,
    is_learner: bool,
    /// The cluster that responds at the member's address in its place.
    other_cluster: Option<u64>,
    urls: Vec<String>,
}

/// All PD members of a cluster.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub(crate) struct Members(Vec<Member>);

/// Runs `op`, or lists the members if there is none.
pub(crate) async fn run(op: Option<MembersOp>, target: &Target) -> anyhow::Result<Output> {
    let pd = PdEndpoints::new(target)?;
    let Some(op) = op else {
        return Ok(Output::of(&fetch(&pd, target)?)?);
    };

    let pd = pd.patient();
    let members = fetch(&pd, target)?;

    match &op {
        MembersOp::Remove { name } => members.check_removal(name)?,
        MembersOp::Lead { name } => members.check_lead(name)?,
    }

    apply(&op, &pd, target).await?;

    Ok(Output::done(&match op {
        MembersOp::Remove { name } => format!(
            "{name} is no longer a PD member and can be stopped; a tikv-server that embeds it keeps \
             its data and keeps running without it"
        ),
        MembersOp::Lead { name } => format!("{name} is the PD leader"),
    }))
}

/// Sends the request for `op`, and waits until the member list shows its effect.
async fn apply(op: &MembersOp, pd: &PdEndpoints, target: &Target) -> anyhow::Result<()> {
    let (request, route, name) = match op {
        MembersOp::Remove { name } => (Request::Delete, "members/name", name),
        MembersOp::Lead { name } => (Request::Post(None), "leader/transfer", name),
    };
    let path = format!("/pd/api/v1/{route}/{}", path_segment(name));

    let is_done = |list: MemberList| match op {
        MembersOp::Remove { .. } => list.members.iter().all(|member| member.name != *name),
        MembersOp::Lead { .. } => list.leader.name == *name,
    };

    // A leader that steps down may close the connection before it responds. The next endpoint then
    // gets the request again, and no longer finds the member that the first one has removed.
    let mut last_error = match pd.send(&request, &path) {
        Ok(Ok(_)) => anyhow!(
            "PD does not show the change yet; see {} members",
            target.call()
        ),
        Ok(Err(rejection)) => {
            let error = anyhow!("PD rejected the request: {rejection}");
            if rejection.code != NOT_FOUND {
                return Err(error);
            }
            error
        }
        Err(error) => error,
    };

    let runtime = Runtime::system("ctl", 1).context("failed to start a thread")?;
    let began = runtime.clock.now();

    while runtime.clock.now() - began < target.timeout.0 {
        match pd.read("/pd/api/v1/members").map(is_done) {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(error) => last_error = error,
        }
        runtime.timer.sleep(PAUSE).await;
    }
    Err(last_error)
}

/// Fetches the member list and pings each member.
pub(crate) fn fetch(pd: &PdEndpoints, target: &Target) -> anyhow::Result<Members> {
    let list: MemberList = pd.read("/pd/api/v1/members")?;
    let mut quick = target.clone();
    quick.timeout.0 = quick.timeout.0.min(PING_MAX);
    let urls: Vec<_> = list
        .members
        .iter()
        .flat_map(|it| it.client_urls.clone())
        .collect();
    let servers = survey::pd_servers(&quick, &urls, PING_MAX)?;
    let health: Vec<MemberRole> = pd.read("/pd/api/v1/health").unwrap_or_default();
    let member = |found: MemberInfo| {
        let server = found
            .client_urls
            .iter()
            .find_map(|url| servers.get(addr_of(url)));
        let other_cluster = server
            .map(|it| it.cluster_id)
            .filter(|id| ![0, list.header.cluster_id].contains(id));
        Member {
            leads: found.member_id == list.leader.member_id,
            reachable: other_cluster.is_none()
                && server.is_some_and(|it| it.member_id.is_none_or(|id| id == found.member_id)),
            is_learner: health
                .iter()
                .any(|it| it.member_id == found.member_id && it.is_voter == Some(false)),
            other_cluster,
            name: found.name,
            id: found.member_id,
            urls: found.client_urls,
        }
    };
    let mut members: Vec<Member> = list.members.into_iter().map(member).collect();
    members.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(Members(members))
}

impl Members {
    /// Returns the members as a health check takes them.
    pub(crate) fn health(&self) -> Vec<MemberHealth> {
        let health_of = |member: &Member| {
            let mut record = pdpb::Member::default();
            record.set_name(member.name.clone());
            record.set_member_id(member.id);
            record.set_client_urls(member.urls.clone().into());

            let mut health = MemberHealth::new(record);
            health.is_voter = !member.is_learner;
            health.is_reachable = member.reachable;
            health.other_cluster = member.other_cluster;
            health
        };

        self.0.iter().map(health_of).collect()
    }

    fn find(&self, name: &str) -> anyhow::Result<&Member> {
        let mut members = self.0.iter();
        members.find(|member| member.name == name).with_context(|| {
            let names: Vec<_> = self.0.iter().map(|member| &member.name[..]).collect();
            let names = names.join(", ");
            format!("PD member {name} not found; the members are {names}")
        })
    }

    /// Fails unless a quorum of the remaining members is reachable.
    fn check_removal(&self, name: &str) -> anyhow::Result<()> {
        self.find(name)?;
        let others: Vec<_> = self.0.iter().filter(|member| member.name != name).collect();
        if others.is_empty() {
            bail!("{name} is the only PD member: add another one first");
        }
        let voters = others.iter().filter(|member| !member.is_learner);
        let unreachable: Vec<_> = voters.clone().filter(|member| !member.reachable).collect();
        if !unreachable.is_empty() && unreachable.len() * 2 >= voters.count() {
            let names: Vec<_> = unreachable.iter().map(|member| &member.name[..]).collect();
            let names = names.join(", ");
            bail!(
                "cannot remove {name} while {names} is unreachable, because PD would lose its quorum: start or remove {names} first"
            );
        }
        Ok(())
    }

    fn check_lead(&self, name: &str) -> anyhow::Result<()> {
        if !self.find(name)?.reachable {
            bail!("{name} is unreachable: start it first");
        }
        Ok(())
    }
}

/// Percent-encodes a name as a URL path segment.
fn path_segment(name: &str) -> String {
    let shown = |byte: u8| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' => {
            char::from(byte).to_string()
        }
        _ => format!("%{byte:02X}"),
    };
    name.bytes().map(shown).collect()
}

impl Lines for Members {
    fn lines(&self) -> Vec<String> {
        let width = self.0.iter().map(|member| member.name.len()).max();
        let width = width.unwrap_or_default();

        let line_of = |member: &Member| {
            let state = match (member.leads, member.reachable) {
                (true, true) => "leader",
                (false, true) if member.is_learner => "learner",
                (false, true) => "follower",
                (_, false) => "unreachable",
            };
            let urls = member.urls.join(",");

            let mut line = format!(
                "{:width$}  {state:11}  {urls}  id {}",
                member.name, member.id
            );
            if let Some(cluster_id) = member.other_cluster {
                line += &format!("  (cluster {cluster_id} responds at this address)");
            }
            line
        };
        self.0.iter().map(line_of).collect()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use futures::executor::block_on;
    use serde_json::json;
    use test_case::test_case;

    use super::*;
    use crate::connect::pd_http::tests::{response, serve, target};

    /// Returns one member per letter. Capital letters are reachable, and the first is the leader.
    pub(crate) fn members(letters: &str) -> Members {
        let member = |(at, letter): (usize, char)| Member {
            name: letter.to_ascii_lowercase().to_string(),
            id: at as u64,
            leads: at == 0,
            reachable: letter.is_ascii_uppercase(),
            is_learner: false,
            other_cluster: None,
            urls: vec![format!("http://{letter}:1")],
        };
        Members(letters.chars().enumerate().map(member).collect())
    }

    #[test_case("ABC", "a", ""; "the leader")]
    #[test_case("ABc", "c", ""; "an unreachable member")]
    #[test_case("ABc", "b", "cannot remove b while c is unreachable, because PD would lose its quorum: start or remove c first"; "one that is needed")]
    #[test_case("AB", "b", ""; "one of two")]
    #[test_case("A", "a", "a is the only PD member: add another one first"; "the last")]
    #[test_case("AB", "x", "PD member x not found; the members are a, b"; "unknown member")]
    fn removal_needs_a_quorum_of_the_remaining_members(letters: &str, name: &str, why: &str) {
        let checked = members(letters).check_removal(name);
        assert_eq!(
            checked.map_or_else(|error| error.to_string(), |()| String::new()),
            why
        );
    }

    #[test_case(NOT_FOUND, true; "succeeds if PD no longer finds the member")]
    #[test_case(400, false; "fails with any other rejection")]
    fn removal_that_is_repeated_after_a_lost_response(second_code: u16, is_success: bool) {
        let removed_leader = serve(1, |_| String::new());

        let new_leader = serve(2, move |request| {
            if request.starts_with("DELETE") {
                return response(second_code, "", "\"rejected\"");
            }

            let list = json!({"members": [{"name": "b"}], "leader": {"name": "b"}});
            response(200, "", &list.to_string())
        });

        let target = target(&[&removed_leader, &new_leader]);
        let pd = PdEndpoints::starting_at(&target, |_| true).unwrap();
        let removal = MembersOp::Remove { name: "a".into() };

        let result = block_on(apply(&removal, &pd, &target));
        assert_eq!(result.is_ok(), is_success, "{result:?}");
    }

    #[test]
    fn members_are_listed_one_per_line() {
        let expected = "a  leader       http://A:1  id 0\nb  unreachable  http://b:1  id 1";
        assert_eq!(members("Ab").lines().join("\n"), expected);
        assert_eq!(path_segment("pd 1/ä"), "pd%201%2F%C3%A4");
    }
}
