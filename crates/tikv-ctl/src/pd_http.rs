//! The placement drivers over HTTP: asks one after the other until somebody answers, and goes on with that one.
//!
//! Whoever does not lead says who does ([`Status`] follows), and whoever knows no leader counts as one that does not answer.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use serde::Deserialize;

use crate::flags::Target;
use crate::status::{Refusal, Request, Status};

/// What a member answers that knows nobody who leads.
const NO_LEADER: u16 = 503;
/// A part of the words with which one refuses that has no server yet.
const NOT_BEGUN: &str = "not bootstrapped";
/// A member that hears no other one says so at once; any other waits three seconds for an election.
const REASON_MAX: Duration = Duration::from_secs(4);

/// All that `--pd` names.
pub(crate) struct PlacementDrivers {
    servers: Vec<Status>,
    /// The one that answered last.
    last: Cell<usize>,
    names: String,
}

impl PlacementDrivers {
    pub(crate) fn new(target: &Target) -> anyhow::Result<PlacementDrivers> {
        let servers = target
            .pd
            .iter()
            .map(|url| Status::new(target, addr_of(url)));
        Ok(PlacementDrivers {
            servers: servers.collect::<anyhow::Result<_>>()?,
            last: Cell::new(0),
            names: target.pd.join(","),
        })
    }

    /// The answer, or the words with which it is refused.
    pub(crate) fn ask(
        &self,
        request: &Request<'_>,
        path: &str,
    ) -> anyhow::Result<Result<String, Refusal>> {
        let mut error = anyhow!("no placement driver is named");
        let (mut silent, mut leaderless) = (Vec::new(), None);
        let count = self.servers.len();
        for at in (0..count).map(|step| (self.last.get() + step) % count) {
            match self.servers[at].send(request, path) {
                Ok(Err(refusal)) if refusal.code == NO_LEADER => {
                    leaderless = Some(format!("{} says: {refusal}", self.servers[at].origin()));
                }
                Ok(answer) => {
                    self.last.set(at);
                    return Ok(answer);
                }
                Err(failed) => {
                    silent.push(self.servers[at].origin().to_string());
                    error = failed;
                }
            }
        }
        // A member knows who is missing, also of those that `--pd` does not name.
        match leaderless {
            Some(told) if silent.is_empty() => bail!("{told}"),
            Some(told) => bail!("nobody answers at {}; {told}", silent.join(" and ")),
            None => {}
        }
        Err(error.context(format!(
            "cannot reach a placement driver at {}; --pd names it",
            self.names
        )))
    }

    /// Reads what is there as soon as the first server has joined. Nothing before.
    pub(crate) fn read_if_begun<T: for<'de> Deserialize<'de>>(
        &self,
        path: &str,
    ) -> anyhow::Result<Option<T>> {
        let text = match self.ask(&Request::Get, path)? {
            Ok(text) => text,
            Err(refusal) if refusal.words.contains(NOT_BEGUN) => return Ok(None),
            Err(refusal) => {
                let short = path.split('?').next().unwrap_or_default();
                bail!("the placement driver refuses {short}: {refusal}")
            }
        };
        let value = serde_json::from_str(&text);
        let value = value.context("the answer is not that of a placement driver")?;
        Ok(Some(value))
    }

    /// Reads what is there.
    pub(crate) fn read<T: for<'de> Deserialize<'de>>(&self, path: &str) -> anyhow::Result<T> {
        self.read_if_begun(path)?.with_context(|| {
            let short = path.split('?').next().unwrap_or_default();
            format!("no server has joined yet, so there is no {short}")
        })
    }
}

/// Why nobody leads, if a member that answers says so: it names those that are missing. Clients of gRPC do not pass that on.
pub(crate) fn why_no_leader(target: &Target) -> Option<String> {
    let mut quick = target.clone();
    quick.timeout.0 = quick.timeout.0.min(REASON_MAX);
    let servers = PlacementDrivers::new(&quick).ok()?.servers;
    let ask = |server: &Status| server.send(&Request::Get, "/pd/api/v1/leader").ok();
    let refusal = servers.iter().find_map(ask)?.err()?;
    (refusal.code == NO_LEADER).then_some(refusal.words)
}

/// `host:port` of a url, which may be that already.
pub(crate) fn addr_of(url: &str) -> &str {
    let parts = url.split_once("://");
    parts.map_or(url, |(_, addr)| addr).trim_end_matches('/')
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};

    use clap::Parser as _;
    use serde_json::json;

    use super::*;
    use crate::flags::Flags;

    #[allow(
        clippy::disallowed_methods,
        reason = "a server that blocks, for one test"
    )]
    /// Listens on a port of its own, and answers so many requests with what `answer` makes of each.
    fn serve(count: usize, answer: impl Fn(&str) -> String + Send + 'static) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            for _ in 0..count {
                let (mut stream, _) = listener.accept().unwrap();
                let request = read_request(&mut stream);
                stream.write_all(answer(&request).as_bytes()).unwrap();
            }
        });
        addr
    }

    /// The head, and a body as long as the head says.
    fn read_request(stream: &mut TcpStream) -> String {
        let mut request = String::new();
        let mut buffer = [0; 4096];
        loop {
            if let Some((head, body)) = request.split_once("\r\n\r\n") {
                let head = head.to_ascii_lowercase();
                let length = head.split("content-length: ").nth(1);
                let length = length.and_then(|rest| rest.lines().next()?.parse().ok());
                if body.len() >= length.unwrap_or(0) {
                    return request;
                }
            }
            let read = stream.read(&mut buffer).unwrap();
            request.push_str(std::str::from_utf8(&buffer[..read]).unwrap());
        }
    }

    fn response(code: u16, head: &str, body: &str) -> String {
        let length = body.len();
        format!(
            "HTTP/1.1 {code} x\r\nConnection: close\r\nContent-Length: {length}\r\n{head}\r\n{body}"
        )
    }

    fn target(addresses: &[&str]) -> Target {
        Flags::parse_from(["tikv-ctl", "--pd", &addresses.join(","), "status"]).target
    }

    fn drivers(addresses: &[&str]) -> PlacementDrivers {
        PlacementDrivers::new(&target(addresses)).unwrap()
    }

    #[test]
    fn the_next_is_asked_and_who_leads_is_followed() {
        let leader = serve(2, |request| {
            let first = request.lines().next().unwrap();
            let body = request.split("\r\n\r\n").nth(1).unwrap();
            response(200, "", &format!("{first}|{body}"))
        });
        let there = format!("Location: http://{leader}/pd/x?a=b\r\n");
        let follower = serve(2, move |_| response(307, &there, ""));
        let lost = serve(1, |_| response(503, "", "\"nobody leads\""));
        let dead = TcpListener::bind("127.0.0.1:0").unwrap();
        let gone = dead.local_addr().unwrap().to_string();
        drop(dead);

        let drivers = drivers(&[&gone, &lost, &follower]);
        let body = json!({ "k": 1 });
        let asked = drivers.ask(&Request::Post(Some(&body)), "/pd/x?a=b");
        let answer = "POST /pd/x?a=b HTTP/1.1|{\"k\":1}";
        assert_eq!(asked.unwrap().unwrap(), answer);
        // The others are not asked again.
        let asked = drivers.ask(&Request::Delete, "/pd/x?a=b").unwrap();
        assert_eq!(asked.unwrap(), "DELETE /pd/x?a=b HTTP/1.1|");
    }

    #[test]
    fn a_member_without_a_leader_is_heard_on_who_is_missing() {
        let why = "no leader: start these placement drivers again: b; c";
        let alone = serve(2, move |_| response(503, "", &json!(why).to_string()));
        let error = drivers(&[&alone]).ask(&Request::Get, "/pd/x").unwrap_err();
        assert_eq!(error.to_string(), format!("http://{alone} says: {why}"));
        assert_eq!(why_no_leader(&target(&[&alone])).unwrap(), why);
        let leader = serve(1, |_| response(200, "", "{}"));
        assert_eq!(why_no_leader(&target(&[&leader])), None);
    }

    #[test]
    fn a_circle_is_left_and_the_last_reason_told() {
        let circle = serve(6, |_| response(307, "Location: /pd/x\r\n", ""));
        let error = drivers(&[&circle]).ask(&Request::Get, "/pd/x").unwrap_err();
        let error = format!("{error:#}");
        let told = ["--pd names it", "nobody who leads"];
        assert!(told.iter().all(|part| error.contains(part)), "{error}");
    }
}
