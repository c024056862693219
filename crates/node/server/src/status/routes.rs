//! The paths of the status server, each with its handlers and the role that it needs.

use std::sync::atomic::Ordering;

use access::{HttpRule, Need};
use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use axum::routing::{MethodRouter, get, post, put};
use http_port::{Exposure, Guard, HostRule};
use security::{Gate, Identity, Peer};

use super::node_state::NodeState;
use super::{Shared, config, encryption, error_response, heap, pages, region, symbols};

/// The characters of a path that go into the audit log.
const SHOWN_CHARS_MAX: usize = 200;

/// `None` for a path that needs no certificate, so that probes and monitoring work without one.
type Rule = Option<HttpRule>;

const PUBLIC: Rule = None;
const MONITOR: Rule = Some(HttpRule::MONITOR);
const TOOLS: Rule = Some(HttpRule::TOOLS);
const ADMIN: Rule = Some(HttpRule::ADMIN);

struct StatusRoute {
    path: &'static str,
    handlers: fn() -> MethodRouter<Shared>,
    rule: Rule,
}

const fn route(
    path: &'static str,
    rule: Rule,
    handlers: fn() -> MethodRouter<Shared>,
) -> StatusRoute {
    StatusRoute {
        path,
        handlers,
        rule,
    }
}

/// Profiles are for admins: they cost CPU, and some of their `GET`s change the server.
const ROUTES: &[StatusRoute] = &[
    route("/status", PUBLIC, || get(pages::status)),
    route("/metrics", PUBLIC, || get(pages::metrics)),
    route("/ready", PUBLIC, || get(pages::ready)),
    route("/config", TOOLS, || get(config::get).post(config::post)),
    route("/config/reload", ADMIN, || put(config::reload)),
    route("/encryption", MONITOR, || get(encryption::status)),
    route("/encryption/rotate", ADMIN, || post(encryption::rotate)),
    route("/engine_type", TOOLS, || get(pages::engine_type)),
    route("/recovery", MONITOR, || get(pages::recovery)),
    route("/resource_groups", MONITOR, || get(pages::resource_groups)),
    route("/log-level", ADMIN, || {
        put(config::log_level).post(config::log_level)
    }),
    route("/region/{id}", MONITOR, || get(region::region)),
    route("/debug/pprof/cmdline", ADMIN, || get(pages::cmdline)),
    route("/debug/pprof/profile", ADMIN, || get(pages::cpu_profile)),
    route("/debug/pprof/symbol", ADMIN, || {
        get(symbols::count).post(symbols::resolve)
    }),
    route("/debug/pprof/heap", ADMIN, || get(heap::dump)),
    route("/debug/pprof/heap_list", ADMIN, || get(heap::list)),
    route("/debug/pprof/heap_activate", ADMIN, || {
        get(heap::activate).post(heap::activate)
    }),
    route("/debug/pprof/heap_deactivate", ADMIN, || {
        get(heap::deactivate).post(heap::deactivate)
    }),
];

/// Returns every path with its rule.
pub(crate) fn rules() -> impl Iterator<Item = (&'static str, Rule)> {
    ROUTES.iter().map(|entry| (entry.path, entry.rule))
}

/// Returns the guard of the port.
pub(super) fn guard(host_rule: HostRule) -> Guard<Body> {
    Guard {
        host_rule,
        exposure_of,
        has_entity_tag: |_| false,
        respond: |rejection| error_response(rejection.status(), rejection.to_string()),
    }
}

/// Derives from the rule of a path how far it is open to browsers.
fn exposure_of(path: &str) -> Exposure {
    let is_route_of_path = |entry: &&StatusRoute| match entry.path.split_once('{') {
        Some((before_parameter, _)) => path.starts_with(before_parameter),
        None => path == entry.path,
    };

    match ROUTES.iter().find(is_route_of_path).map(|entry| entry.rule) {
        // The path needs no certificate.
        Some(None) => Exposure::Report,
        Some(Some(rule)) if rule.read == Need::ADMIN => Exposure::Action,
        Some(Some(_)) | None => Exposure::Private,
    }
}

pub(super) fn router(shared: Shared, gate: &Gate) -> Router {
    let mut router = Router::new();

    for entry in ROUTES {
        let mut handlers = (entry.handlers)();

        if let Some(rule) = entry.rule {
            let gate = gate.clone();
            let node = shared.node.clone();
            handlers = handlers.layer(from_fn(move |request: Request, next: Next| {
                let verdict = authorize(&gate, &node, rule, &request);
                async move {
                    verdict.map_err(|reason| error_response(StatusCode::FORBIDDEN, reason))?;
                    Ok::<_, Response>(next.run(request).await)
                }
            }));
        }
        router = router.route(entry.path, handlers);
    }
    router.with_state(shared)
}

/// Fails unless the client has an accepted certificate, and the role for the request.
fn authorize(
    gate: &Gate,
    node: &NodeState,
    rule: HttpRule,
    request: &Request,
) -> Result<(), String> {
    let path = request.uri().path();
    if request.extensions().get::<Peer>() != Some(&Peer::Known) {
        return Err(format!(
            "{path} requires a client certificate of the cluster"
        ));
    }

    // No server forwards requests to this port.
    let identity = request.extensions().get::<Identity>().cloned();
    let Some(mut caller) = identity.and_then(|identity| gate.http_caller(identity, None)) else {
        return Ok(());
    };

    let method = request.method().as_str();

    // A store gets the policy of its cluster before it serves. Until then a new store has none, and
    // any other may have missed the switch to `enforce`.
    let is_unchecked = !node.serving.load(Ordering::Relaxed) && !caller.is_enforced();
    let needs_node = node.lacks_policy.load(Ordering::Relaxed) || rule.need(method) == Need::ADMIN;
    if is_unchecked && needs_node && !caller.rights().is_node() {
        return Err(format!(
            "{path} requires the certificate of a node while this server starts or stops"
        ));
    }

    let verdict = caller.require(
        &format!("{method} {path:.SHOWN_CHARS_MAX$}"),
        rule.need(method),
    );
    verdict.map_err(|rejection| rejection.to_string())
}
