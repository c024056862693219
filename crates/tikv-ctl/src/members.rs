//! The placement drivers: which there are, who leads, who answers; one that is to go, or to lead.

use std::fmt;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use runtime::Runtime;
use serde::{Deserialize, Serialize};

use crate::answer::Answer;
use crate::flags::{MembersOp, Target};
use crate::pd_http::{PlacementDrivers, addr_of};
use crate::status::{Request, Status};

/// Whoever answers does so at once.
const PING_MAX: Duration = Duration::from_secs(2);
/// Between two looks whether a change has come about.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Deserialize)]
struct MemberList {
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

/// A placement driver.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
struct Member {
    name: String,
    id: u64,
    leads: bool,
    answers: bool,
    urls: Vec<String>,
}

/// All of a cluster.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub(crate) struct Members(Vec<Member>);

/// Shows them, after `op` if there is one.
pub(crate) async fn run(op: Option<MembersOp>, target: &Target) -> anyhow::Result<Answer> {
    let pd = PlacementDrivers::new(target)?;
    let members = look(&pd, target)?;
    let Some(op) = op else {
        return Ok(Answer::of(&members)?);
    };
    let (name, request, path) = match &op {
        MembersOp::Remove { name } => {
            members.check_removal(name)?;
            (
                name,
                Request::Delete,
                format!("members/name/{}", word(name)),
            )
        }
        MembersOp::Lead { name } => {
            members.check_lead(name)?;
            let path = format!("leader/transfer/{}", word(name));
            (name, Request::Post(None), path)
        }
    };
    let is_done = || -> anyhow::Result<bool> {
        let list: MemberList = pd.read("/pd/api/v1/members")?;
        Ok(match op {
            MembersOp::Remove { .. } => list.members.iter().all(|member| member.name != *name),
            MembersOp::Lead { .. } => list.leader.name == *name,
        })
    };
    let asked = pd.ask(&request, &format!("/pd/api/v1/{path}"));
    // Who ceases to lead may be gone before it has answered.
    let mut why = match asked {
        Ok(Ok(_)) => anyhow!(
            "the others do not say so yet; see {} members",
            target.call()
        ),
        Ok(Err(refusal)) => bail!("the placement driver refuses: {refusal}"),
        Err(error) => error,
    };
    let runtime = Runtime::system("ctl", 1).context("cannot start a thread")?;
    let began = runtime.clock.now();
    while runtime.clock.now() - began < target.timeout.0 {
        match is_done() {
            Ok(true) => {
                return Ok(Answer::done(&match op {
                    MembersOp::Remove { .. } => format!(
                        "{name} is no member any more and can be stopped; a tikv-server that runs it keeps its data and \
                         goes on without"
                    ),
                    MembersOp::Lead { .. } => format!("{name} leads"),
                }));
            }
            Ok(false) => {}
            Err(error) => why = error,
        }
        runtime.timer.sleep(PAUSE).await;
    }
    Err(why)
}

/// Asks who they are, and each whether it is there.
pub(crate) fn look(pd: &PlacementDrivers, target: &Target) -> anyhow::Result<Members> {
    let list: MemberList = pd.read("/pd/api/v1/members")?;
    let mut quick = target.clone();
    quick.timeout.0 = quick.timeout.0.min(PING_MAX);
    let answers = |url: &String| {
        let server = Status::new(&quick, addr_of(url));
        let answer = server.and_then(|server| server.send(&Request::Get, "/ping"));
        matches!(answer, Ok(Ok(_)))
    };
    let member = |found: MemberInfo| Member {
        leads: found.member_id == list.leader.member_id,
        answers: found.client_urls.iter().any(answers),
        name: found.name,
        id: found.member_id,
        urls: found.client_urls,
    };
    let mut members: Vec<Member> = list.members.into_iter().map(member).collect();
    members.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(Members(members))
}

impl Members {
    /// Those that do not answer, for people.
    pub(crate) fn silent(&self) -> Vec<String> {
        let silent = self.0.iter().filter(|member| !member.answers);
        let name = |it: &Member| format!("placement driver {} at {}", it.name, it.urls.join(","));
        silent.map(name).collect()
    }

    /// Whether some are missing, and a majority needs all that are left.
    pub(crate) fn are_at_risk(&self) -> bool {
        let answering = self.0.iter().filter(|member| member.answers).count();
        answering < self.0.len() && answering <= self.0.len() / 2 + 1
    }

    fn find(&self, name: &str) -> anyhow::Result<&Member> {
        let mut members = self.0.iter();
        members.find(|member| member.name == name).with_context(|| {
            let names: Vec<_> = self.0.iter().map(|member| &member.name[..]).collect();
            let names = names.join(", ");
            format!("there is no placement driver {name}; the members are {names}")
        })
    }

    /// Why it cannot go: those that stay have to have a majority that answers.
    fn check_removal(&self, name: &str) -> anyhow::Result<()> {
        self.find(name)?;
        let others: Vec<_> = self.0.iter().filter(|member| member.name != name).collect();
        if others.is_empty() {
            bail!("{name} is the only placement driver: let another one join first");
        }
        let silent: Vec<_> = others.iter().filter(|member| !member.answers).collect();
        if silent.len() * 2 >= others.len() {
            let names: Vec<_> = silent.iter().map(|member| &member.name[..]).collect();
            let names = names.join(", ");
            bail!(
                "{name} cannot go while {names} does not answer, because nobody could lead: start or remove {names} first"
            );
        }
        Ok(())
    }

    fn check_lead(&self, name: &str) -> anyhow::Result<()> {
        if !self.find(name)?.answers {
            bail!("{name} does not answer: start it first");
        }
        Ok(())
    }
}

/// A name as a part of a path.
fn word(name: &str) -> String {
    let shown = |byte: u8| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' => {
            char::from(byte).to_string()
        }
        _ => format!("%{byte:02X}"),
    };
    name.bytes().map(shown).collect()
}

impl fmt::Display for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self.0.iter().map(|member| member.name.len()).max();
        let width = width.unwrap_or_default();
        for (at, member) in self.0.iter().enumerate() {
            if at > 0 {
                writeln!(f)?;
            }
            let state = match (member.leads, member.answers) {
                (true, true) => "leads",
                (false, true) => "follows",
                (_, false) => "does not answer",
            };
            let urls = member.urls.join(",");
            write!(f, "{:width$}  {state:15}  {urls}", member.name)?;
        }
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use test_case::test_case;

    use super::*;

    /// Those in capital letters answer; the first leads.
    pub(crate) fn members(letters: &str) -> Members {
        let member = |(at, letter): (usize, char)| Member {
            name: letter.to_ascii_lowercase().to_string(),
            id: at as u64,
            leads: at == 0,
            answers: letter.is_ascii_uppercase(),
            urls: vec![format!("http://{letter}:1")],
        };
        Members(letters.chars().enumerate().map(member).collect())
    }

    #[test_case("ABC", "a", ""; "the leader")]
    #[test_case("ABc", "c", ""; "one that is away")]
    #[test_case("ABc", "b", "b cannot go while c does not answer, because nobody could lead: start or remove c first"; "one that is needed")]
    #[test_case("AB", "b", ""; "one of two")]
    #[test_case("A", "a", "a is the only placement driver: let another one join first"; "the last")]
    #[test_case("AB", "x", "there is no placement driver x; the members are a, b"; "nobody")]
    fn who_stays_has_to_have_a_majority(letters: &str, name: &str, why: &str) {
        let checked = members(letters).check_removal(name);
        assert_eq!(
            checked.map_or_else(|error| error.to_string(), |()| String::new()),
            why
        );
    }

    #[test]
    fn members_are_lines() {
        let expected = "a  leads            http://A:1\nb  does not answer  http://b:1";
        assert_eq!(members("Ab").to_string(), expected);
        assert_eq!(word("pd 1/ä"), "pd%201%2F%C3%A4");
    }
}
