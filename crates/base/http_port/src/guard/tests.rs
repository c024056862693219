//! The guard's verdicts on the headers that browsers and programs send.

use super::*;

type Header = (&'static str, &'static str);

const OWN_NAME: Header = ("host", "kv-0.example:2379");
const ADDRESS: Header = ("host", "10.0.0.5:2379");
const OTHER_NAME: Header = ("host", "alias.example:2379");

const CHROMIUM: Header = ("user-agent", "Mozilla/5.0 (X11; Linux x86_64)");
const CROSS_SITE: Header = ("sec-fetch-site", "cross-site");
const SAME_ORIGIN: Header = ("sec-fetch-site", "same-origin");
const NEW_TAB: Header = ("sec-fetch-dest", "document");

fn guard_with(host_rule: HostRule) -> Guard<()> {
    let exposure_of = |path: &str| match path {
        "/public" => Exposure::Public,
        "/report" => Exposure::Report,
        "/action" => Exposure::Action,
        _ => Exposure::Private,
    };

    Guard {
        host_rule,
        exposure_of,
        has_entity_tag: |path| path == "/key",
        respond: |_| Response::new(()),
    }
}

fn plain_text_guard() -> Guard<()> {
    guard_with(HostRule::for_browsers(["kv-0.example:2379"]))
}

fn request(line: &str, headers: &[Header]) -> Request<()> {
    let (method, path) = line.split_once(' ').unwrap();

    let mut builder = Request::builder().method(method).uri(path);
    for (name, value) in headers {
        builder = builder.header(*name, *value);
    }
    builder.body(()).unwrap()
}

fn rejection(guard: &Guard<()>, line: &str, headers: &[Header]) -> Option<Rejection> {
    guard.admit(&mut request(line, headers)).err()
}

fn unknown_host() -> Option<Rejection> {
    Some(Rejection::UnknownHost("alias.example".to_owned()))
}

#[test]
fn page_of_another_origin_is_rejected_with_and_without_tls() {
    let marks = [
        CROSS_SITE,
        ("sec-fetch-site", "same-site"),
        ("origin", "http://page.example"),
        ("origin", "http://10.0.0.5:3000"),
        ("origin", "null"),
    ];

    for guard in [plain_text_guard(), guard_with(HostRule::AnyName)] {
        for line in ["POST /public", "GET /report", "GET /private", "GET /action"] {
            for mark in marks {
                let verdict = rejection(&guard, line, &[ADDRESS, mark]);
                assert_eq!(verdict, Some(Rejection::OtherOrigin), "{line} {mark:?}");
            }
        }
    }
}

#[test]
fn own_page_and_address_bar_are_admitted() {
    let guard = plain_text_guard();
    let marks = [
        SAME_ORIGIN,
        ("sec-fetch-site", "none"),
        ("origin", "https://kv-0.example:2379"),
    ];

    for line in ["POST /private", "GET /action"] {
        for mark in marks {
            let verdict = rejection(&guard, line, &[OWN_NAME, CHROMIUM, mark]);
            assert_eq!(verdict, None, "{line} {mark:?}");
        }
    }
}

#[test]
fn link_opens_only_public_paths_and_reports() {
    let guard = plain_text_guard();
    let link = [ADDRESS, CROSS_SITE, NEW_TAB];
    let frame = [ADDRESS, CROSS_SITE, ("sec-fetch-dest", "iframe")];
    let rejected = Some(Rejection::OtherOrigin);

    assert_eq!(rejection(&guard, "GET /public", &link), None);
    assert_eq!(rejection(&guard, "GET /report", &link), None);

    assert_eq!(rejection(&guard, "GET /report", &frame), rejected);
    assert_eq!(rejection(&guard, "GET /action", &link), rejected);

    // A form is submitted like a link.
    assert_eq!(rejection(&guard, "POST /report", &link), rejected);
}

#[test]
fn browser_that_names_no_page_may_read_but_not_act() {
    let guard = plain_text_guard();
    let headers = [ADDRESS, CHROMIUM];

    assert_eq!(rejection(&guard, "GET /private", &headers), None);
    assert_eq!(
        rejection(&guard, "GET /action", &headers),
        Some(Rejection::UnknownPage)
    );
}

#[test]
fn rebound_page_gets_nothing() {
    let guard = plain_text_guard();
    let marks = [
        CHROMIUM,
        ("accept-language", "*"),
        ("origin", "http://alias.example:2379"),
    ];

    for line in ["POST /private", "GET /private", "GET /report"] {
        for mark in marks {
            let verdict = rejection(&guard, line, &[OTHER_NAME, mark]);
            assert_eq!(verdict, unknown_host(), "{line} {mark:?}");
        }
    }
}

#[test]
fn browser_behind_a_tls_proxy_gets_only_reports_under_an_unknown_name() {
    let guard = plain_text_guard();
    let headers = [OTHER_NAME, SAME_ORIGIN];

    assert_eq!(rejection(&guard, "GET /report", &headers), None);
    assert_eq!(rejection(&guard, "GET /private", &headers), unknown_host());
    assert_eq!(rejection(&guard, "POST /report", &headers), unknown_host());
}

#[test]
fn scrapers_and_probes_get_reports_under_any_name() {
    let guard = plain_text_guard();

    for agent in ["Prometheus/3.5.0", "kube-probe/1.34"] {
        let headers = [OTHER_NAME, ("user-agent", agent)];
        assert_eq!(rejection(&guard, "GET /report", &headers), None, "{agent}");
    }
}

#[test]
fn program_may_use_any_name_unless_the_rule_is_for_all_clients() {
    let curl: &[Header] = &[OTHER_NAME, ("user-agent", "curl/8.14.1")];
    let node_fetch: &[Header] = &[
        OTHER_NAME,
        ("accept-language", "*"),
        ("sec-fetch-mode", "cors"),
    ];

    let for_browsers = plain_text_guard();
    let for_all_clients = guard_with(HostRule::AllClients {
        patterns: Vec::new(),
    });

    for headers in [curl, node_fetch] {
        assert_eq!(rejection(&for_browsers, "GET /action", headers), None);
        assert_eq!(rejection(&for_all_clients, "GET /public", headers), None);
        assert_eq!(
            rejection(&for_all_clients, "GET /private", headers),
            unknown_host()
        );
    }
}

#[test]
fn forwarded_request_passes_a_guard_with_other_names() {
    let follower = plain_text_guard();
    let leader = guard_with(HostRule::Browsers { names: Vec::new() });

    let language = ("accept-language", "en");
    let mut request = request("GET /private", &[OWN_NAME, CHROMIUM, language]);

    assert_eq!(follower.admit(&mut request), Ok(()));
    assert_eq!(leader.admit(&mut request), Ok(()));
}

#[test]
fn only_the_chunked_transfer_coding_is_admitted() {
    let guard = guard_with(HostRule::AnyName);
    let coding = |value: &'static str| ("transfer-encoding", value);
    let put = |headers: &[Header]| rejection(&guard, "PUT /key", headers);
    let rejected = Some(Rejection::TransferCoding);

    assert_eq!(put(&[coding("Chunked")]), None);
    assert_eq!(put(&[coding("gzip, chunked")]), rejected);
    assert_eq!(put(&[coding("gzip"), coding("chunked")]), rejected);
    assert_eq!(put(&[coding("chunked"), coding("chunked")]), rejected);
}

#[test]
fn precondition_needs_a_path_with_an_entity_tag() {
    let guard = guard_with(HostRule::AnyName);
    let if_match = [("if-match", "\"7\"")];
    let if_none_match = [("if-none-match", "*")];

    assert_eq!(rejection(&guard, "PUT /key", &if_match), None);
    assert_eq!(rejection(&guard, "GET /private", &if_none_match), None);

    assert_eq!(
        rejection(&guard, "GET /private", &if_match),
        Some(Rejection::Precondition(IF_MATCH))
    );
    assert_eq!(
        rejection(&guard, "POST /private", &if_none_match),
        Some(Rejection::Precondition(IF_NONE_MATCH))
    );
}
