//! HTTP transport to PD: tries the endpoints in turn until one responds, and keeps using that one.
//!
//! A follower redirects to the PD leader, and [`Status`] follows the redirect. A member that knows
//! no leader is skipped like an unreachable one.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use runtime::Clock;
use serde::Deserialize;

use crate::connect::rejection::{Cause, Rejection};
use crate::connect::status::{Request, Status};
use crate::connect::survey;
use crate::flags::Target;

/// The status code of a member that knows no PD leader.
const NO_LEADER: u16 = 503;
/// Timeout for asking a member why there is no leader. An isolated member responds at once; any
/// other waits 3 s for an election.
const REASON_MAX: Duration = Duration::from_secs(4);

const ELECTION_POLL: Duration = Duration::from_millis(200);
/// How long a request is repeated while the members forward it to a leader that has failed.
const FAILOVER_MAX: Duration = Duration::from_secs(4);
/// How long a patient request is repeated while PD has no leader. It covers several split votes.
const ELECTION_MAX: Duration = Duration::from_secs(30);

/// What a request does while the members know no leader.
#[derive(Clone, Copy)]
enum WithoutLeader {
    /// Fails with their reason, which names the missing members.
    Fail,
    /// Waits for the election.
    Wait,
}

/// The PD endpoints given by `--pd`.
pub(crate) struct PdEndpoints {
    servers: Vec<Status>,
    /// Index of the endpoint that responded last.
    last: Cell<usize>,
    names: String,
    /// The flag, variable or profile that lists the endpoints.
    source: String,
    without_leader: WithoutLeader,
}

impl PdEndpoints {
    pub(crate) fn new(target: &Target) -> anyhow::Result<PdEndpoints> {
        let responsive = survey::responsive(target);
        PdEndpoints::starting_at(target, |url| responsive.contains(url))
    }

    /// Tries the first endpoint that `is_preferred` before the others.
    pub(crate) fn starting_at(
        target: &Target,
        is_preferred: impl Fn(&String) -> bool,
    ) -> anyhow::Result<PdEndpoints> {
        let servers = target
            .pd
            .iter()
            .map(|url| Status::new(target, addr_of(url)));
        Ok(PdEndpoints {
            servers: servers.collect::<anyhow::Result<_>>()?,
            last: Cell::new(target.pd.iter().position(is_preferred).unwrap_or(0)),
            names: target.pd.join(","),
            source: target.pd_source().to_owned(),
            without_leader: WithoutLeader::Fail,
        })
    }

    /// Makes the requests wait through an election, for a command that waits for its effect anyway.
    pub(crate) fn patient(self) -> PdEndpoints {
        PdEndpoints {
            without_leader: WithoutLeader::Wait,
            ..self
        }
    }

    /// Sends a request. Returns the response body or PD's rejection, and fails if no leader is
    /// reachable.
    pub(crate) fn send(
        &self,
        request: &Request<'_>,
        path: &str,
    ) -> anyhow::Result<Result<String, Rejection>> {
        let clock = Clock::system();
        let began = clock.now();

        loop {
            match self.try_each(request, path) {
                #[expect(clippy::disallowed_methods, reason = "the HTTP client blocks too")]
                Err(error) if clock.now() - began < self.patience_with(&error) => {
                    std::thread::sleep(ELECTION_POLL)
                }
                response => return response,
            }
        }
    }

    /// Returns for how long a request that fails with `error` is repeated.
    fn patience_with(&self, error: &anyhow::Error) -> Duration {
        // Without a rejection, no member has responded at all.
        let Some(rejection) = error.downcast_ref::<Rejection>() else {
            return Duration::ZERO;
        };

        match (self.without_leader, rejection.cause) {
            (_, Cause::Fenced) => Duration::ZERO,
            (WithoutLeader::Wait, _) => ELECTION_MAX,
            (WithoutLeader::Fail, Cause::LeaderGone) => FAILOVER_MAX,
            (WithoutLeader::Fail, _) => Duration::ZERO,
        }
    }

    fn try_each(
        &self,
        request: &Request<'_>,
        path: &str,
    ) -> anyhow::Result<Result<String, Rejection>> {
        let mut error = anyhow!("no PD endpoint is given");
        let mut unreachable = Vec::new();
        let mut leaderless = None;

        let count = self.servers.len();
        for at in (0..count).map(|step| (self.last.get() + step) % count) {
            match self.servers[at].send(request, path) {
                Ok(Err(rejection)) if rejection.code == NO_LEADER => {
                    leaderless = Some((self.servers[at].origin(), rejection));
                }
                Ok(response_body) => {
                    self.last.set(at);
                    return Ok(response_body);
                }
                Err(failed) => {
                    unreachable.push(self.servers[at].origin().to_string());
                    error = failed;
                }
            }
        }

        // A member's error names the missing members, including those not listed in `--pd`.
        if let Some((origin, rejection)) = leaderless {
            let context = if unreachable.is_empty() {
                format!("{origin} says")
            } else {
                format!(
                    "no response from {}; {origin} says",
                    unreachable.join(" and ")
                )
            };
            return Err(rejection.into_error(&context));
        }

        Err(error.context(format!(
            "failed to reach PD at {}; check {}",
            self.names, self.source
        )))
    }

    /// Gets and parses a JSON resource. Returns `None` if the cluster is not bootstrapped yet.
    pub(crate) fn read_if_bootstrapped<T: for<'de> Deserialize<'de>>(
        &self,
        path: &str,
    ) -> anyhow::Result<Option<T>> {
        let text = match self.send(&Request::Get, path)? {
            Ok(text) => text,
            Err(rejection) if rejection.cause == Cause::NotBootstrapped => return Ok(None),
            Err(rejection) => {
                let short = path.split('?').next().unwrap_or_default();
                return Err(rejection.into_error(&format!("PD rejected {short}")));
            }
        };
        let value = serde_json::from_str(&text);
        let value = value.context("failed to parse the response from PD")?;
        Ok(Some(value))
    }

    /// Gets and parses a JSON resource.
    pub(crate) fn read<T: for<'de> Deserialize<'de>>(&self, path: &str) -> anyhow::Result<T> {
        self.read_if_bootstrapped(path)?.with_context(|| {
            let short = path.split('?').next().unwrap_or_default();
            format!("no server has joined yet, so there is no {short}")
        })
    }
}

/// Returns a reachable member's reason why PD has no leader, which names the missing members. gRPC
/// clients do not pass it on.
pub(crate) fn why_no_leader(target: &Target) -> Option<String> {
    let mut quick = target.clone();
    quick.timeout.0 = quick.timeout.0.min(REASON_MAX);
    let servers = PdEndpoints::new(&quick).ok()?.servers;
    let send = |server: &Status| server.send(&Request::Get, "/pd/api/v1/leader").ok();
    let rejection = servers.iter().find_map(send)?.err()?;
    (rejection.code == NO_LEADER).then_some(rejection.message)
}

/// Returns the `host:port` of a URL, whose scheme is optional.
pub(crate) fn addr_of(url: &str) -> &str {
    let parts = url.split_once("://");
    parts.map_or(url, |(_, addr)| addr).trim_end_matches('/')
}

#[cfg(test)]
pub(crate) mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};
    use std::sync::atomic::{AtomicBool, Ordering};

    use clap::Parser as _;
    use serde_json::json;

    use super::*;
    use crate::flags::Flags;

    #[allow(
        clippy::disallowed_methods,
        reason = "a blocking mock server for one test"
    )]
    /// Starts a mock server that responds to `count` requests with the result of `respond`.
    pub(crate) fn serve(count: usize, respond: impl Fn(&str) -> String + Send + 'static) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            for _ in 0..count {
                let (mut stream, _) = listener.accept().unwrap();
                let request = read_request(&mut stream);
                stream.write_all(respond(&request).as_bytes()).unwrap();
            }
        });
        addr
    }

    /// Reads the request head and a body of `Content-Length` bytes.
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

    pub(crate) fn response(code: u16, head: &str, body: &str) -> String {
        let length = body.len();
        format!(
            "HTTP/1.1 {code} x\r\nConnection: close\r\nContent-Length: {length}\r\n{head}\r\n{body}"
        )
    }

    pub(crate) fn target(addresses: &[&str]) -> Target {
        Flags::parse_from(["tikv-ctl", "--pd", &addresses.join(","), "status"]).target
    }

    fn endpoints(addresses: &[&str]) -> PdEndpoints {
        PdEndpoints::starting_at(&target(addresses), |_| true).unwrap()
    }

    #[test]
    fn next_endpoint_is_tried_and_redirects_are_followed() {
        let leader = serve(2, |request| {
            let first = request.lines().next().unwrap();
            let body = request.split("\r\n\r\n").nth(1).unwrap();
            response(200, "", &format!("{first}|{body}"))
        });
        let there = format!("Location: http://{leader}/pd/x?a=b\r\n");
        let follower = serve(2, move |_| response(307, &there, ""));
        let lost = serve(1, |_| response(503, "", "\"no leader\""));
        let dead = TcpListener::bind("127.0.0.1:0").unwrap();
        let gone = dead.local_addr().unwrap().to_string();
        drop(dead);

        let endpoints = endpoints(&[&gone, &lost, &follower]);
        let body = json!({ "k": 1 });
        let result = endpoints.send(&Request::Post(Some(&body)), "/pd/x?a=b");
        let response_body = "POST /pd/x?a=b HTTP/1.1|{\"k\":1}";
        assert_eq!(result.unwrap().unwrap(), response_body);
        // The other endpoints are not tried again.
        let result = endpoints.send(&Request::Delete, "/pd/x?a=b").unwrap();
        assert_eq!(result.unwrap(), "DELETE /pd/x?a=b HTTP/1.1|");
    }

    #[test]
    fn leaderless_member_reports_the_missing_members() {
        let why = "no leader: restart these PD members: b; c";
        let alone = serve(2, move |_| response(503, "", &json!(why).to_string()));
        let error = endpoints(&[&alone])
            .send(&Request::Get, "/pd/x")
            .unwrap_err();
        assert_eq!(error.to_string(), format!("http://{alone} says: {why}"));
        assert_eq!(why_no_leader(&target(&[&alone])).unwrap(), why);
        let leader = serve(1, |_| response(200, "", "{}"));
        assert_eq!(why_no_leader(&target(&[&leader])), None);
    }

    #[test]
    fn request_is_retried_while_the_leader_is_replaced() {
        let is_elected = AtomicBool::new(false);
        let follower = serve(2, move |_| match is_elected.swap(true, Ordering::Relaxed) {
            true => response(200, "", "done"),
            false => response(503, "", "\"failed to forward to the PD leader\""),
        });
        let result = endpoints(&[&follower]).send(&Request::Delete, "/pd/x");
        assert_eq!(result.unwrap().unwrap(), "done");
    }

    #[test]
    fn patient_request_does_not_wait_for_a_fenced_pd() {
        let fenced = serve(1, |_| response(503, "", "\"no leader: this PD is fenced\""));

        let result = endpoints(&[&fenced]).patient().send(&Request::Get, "/pd/x");

        assert_eq!(Cause::of(&result.unwrap_err()), Cause::Fenced);
    }

    #[test]
    fn redirect_loop_fails_with_the_last_error() {
        let looping = serve(6, |_| response(307, "Location: /pd/x\r\n", ""));
        let error = endpoints(&[&looping])
            .send(&Request::Get, "/pd/x")
            .unwrap_err();
        let error = format!("{error:#}");
        let message = ["check --pd", "too many redirects"];
        assert!(message.iter().all(|part| error.contains(part)), "{error}");
    }
}
