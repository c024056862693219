//! Every RPC and HTTP path of `roles.md`, by every role, on every route.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use test_tools::tier::time_limit;

use super::site::{Outcome, ROOT, Route, Site, TIMEOUT, reference_table};

/// Each has the role of its name on all keys, except the first two and the last.
const CALLERS: [&str; 8] = [
    "guest",
    "some-feed",
    "read",
    "write",
    "feed",
    "backup",
    "monitor",
    ROOT,
];

const GRANTS: [&str; 6] = [
    "some-feed feed --prefix a/",
    "read read",
    "write write",
    "feed feed",
    "backup backup",
    "monitor monitor",
];

/// An admitted stream may have nothing to say.
const SILENCE: Duration = Duration::from_secs(2);

const PD_PACKAGES: [&str; 7] = [
    "/pdpb.",
    "/keyspacepb.",
    "/meta_storagepb.",
    "/resource_manager.",
    "/etcdserverpb.",
    "/pd_group.",
    "/cluster_control.Keyspaces/Create",
];
const PACKAGES_OF_BOTH: [&str; 3] = [
    "/grpc.health.",
    "/diagnosticspb.",
    "/cluster_control.Access/",
];

/// The rules of the reference, in the words of the manual and not of the servers.
fn has_role(caller: &str, need: &str) -> bool {
    let (roles, needs_all_keys) = match need.strip_suffix(" on all keys") {
        Some(roles) => (roles, true),
        None => (need, false),
    };

    roles.split(" or ").any(|role| match (caller, role) {
        (_, "any" | "no certificate") => true,
        (ROOT, _) => role != "node",
        ("some-feed", _) => !needs_all_keys && ["feed", "read"].contains(&role),
        ("write" | "feed" | "backup", "read") => true,
        _ => caller == role,
    })
}

/// Returns the PD leader and a follower, or a store directly and through another.
fn routes(site: &Site, caller: &str) -> [[Route; 2]; 2] {
    let route = |address: SocketAddr, forward_to| Route {
        channel: site.channel(caller, address),
        forward_to,
    };
    let store = site.servers[0].client_address();

    [
        [
            route(site.pd_address(0), None),
            route(site.pd_address(1), None),
        ],
        [
            route(store, None),
            route(site.servers[1].client_address(), Some(store)),
        ],
    ]
}

/// Returns whether the call was rejected.
async fn check_rpc(route: &Route, caller: &str, path: &str, need: &str) -> bool {
    // Field 7 is `start_ts`, without which a coprocessor request is invalid.
    let message = match path.contains("Coprocessor") {
        true => vec![7 << 3, 1],
        false => Vec::new(),
    };

    let is_allowed = has_role(caller, need);
    let timeout = if is_allowed {
        SILENCE
    } else {
        time_limit(TIMEOUT)
    };
    let outcome = route.send(path, message, timeout).await;

    let is_expected = match &outcome {
        // An empty request names the empty key, which is another matter.
        Outcome::Rejected(text) if is_allowed => {
            text.contains("etcd key") || text.contains("of its keys")
        }
        Outcome::Rejected(text) => {
            text.contains(&format!("for {caller:?}"))
                && text.contains(&format!("needs the role {need}"))
        }
        Outcome::Admitted(_) => is_allowed,
        Outcome::Unimplemented => true,
    };
    assert!(
        is_expected,
        "{caller} calls {path}, which needs {need}: {outcome:?}"
    );
    matches!(outcome, Outcome::Rejected(_))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_rpc_needs_its_role() {
    let site = Site::start(2, "[backup]\nallowed-storage = ['/nowhere']").await;
    site.enforce(&GRANTS);

    // Its response has no field for an error.
    let mut rows = reference_table("RPCs");
    rows.retain(|row| !row[0].ends_with("/BroadcastTxnStatus"));

    for caller in CALLERS {
        let [to_pd, to_store] = routes(&site, caller);

        let mut checks = Vec::new();
        for row in &rows {
            let path = row[0];
            let need = row[1];
            let is_in =
                |packages: &[&str]| packages.iter().any(|package| path.starts_with(package));

            let mut ways = Vec::new();
            if is_in(&PD_PACKAGES) || is_in(&PACKAGES_OF_BOTH) {
                ways.extend(&to_pd);
            }
            if !is_in(&PD_PACKAGES) {
                ways.extend(&to_store);
            }
            checks.extend(
                ways.into_iter()
                    .map(|route| check_rpc(route, caller, path, need)),
            );
        }

        // A wrong port would make everything `UNIMPLEMENTED`.
        let rejections = join_all(checks)
            .await
            .into_iter()
            .filter(|is_rejected| *is_rejected);
        let lacking = rows.iter().filter(|row| !has_role(caller, row[1])).count();
        assert!(rejections.count() > lacking, "{caller}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_http_path_needs_its_role() {
    let site = Site::enforcing(2, &GRANTS).await;

    let ports = [
        ("HTTP paths of PD", site.pd_address(0)),
        ("HTTP paths of PD", site.pd_address(1)),
        (
            "HTTP paths of the status server",
            site.servers[0].status_address(),
        ),
    ];

    for caller in CALLERS {
        let trust = site.trust(caller);

        for (heading, address) in ports {
            for row in reference_table(heading) {
                let segments = row[0].split('/');
                let segments = segments.map(|segment| {
                    if segment.starts_with('{') {
                        "999"
                    } else {
                        segment
                    }
                });
                let path = Vec::from_iter(segments).join("/");

                // No path has the second method, so an admitted request changes nothing.
                for (method, need) in [("GET", row[1]), ("OPTIONS", row[2])] {
                    let is_allowed = has_role(caller, need);
                    if is_allowed && path.contains("/pprof/") {
                        continue;
                    }

                    let response = trust.request(address, method, &path, b"").await.unwrap();
                    let is_rejected =
                        response.status == 403 && response.body.contains("permission denied");
                    assert_eq!(
                        is_rejected, !is_allowed,
                        "{caller}: {method} {path}: {response:?}"
                    );
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pd_leader_sees_the_client_of_a_forwarded_http_request() {
    let site = Site::enforcing(2, &[]).await;

    let body = br#"{"name": "app", "role": "read"}"#;
    let trust = site.trust(ROOT);
    let response = trust.request(site.pd_address(1), "POST", "/pd/api/v1/access/grant", body);
    assert_eq!(response.await.unwrap().status, 200);

    let log = site.servers[0].log();
    let mut lines = log
        .lines()
        .filter(|line| line.contains("audit: role granted"));
    let line = lines.next_back().unwrap();
    assert!(
        line.contains("[name=app]") && line.contains("[caller=root]"),
        "{line}"
    );
}
