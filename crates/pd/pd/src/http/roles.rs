//! The role that an HTTP request needs. The port checks it before any router sees the request, so a
//! path that no table lists is for admins only.

use access::{HttpRule, Need};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use security::Caller;

use super::{ROUTES, http_error};

/// The paths that every member serves itself, and that are not in [`ROUTES`].
const MEMBER_ROUTES: &[(&str, HttpRule)] = &[
    ("/pd/api/v1/admin/fence/{token}", HttpRule::ADMIN),
    ("/pd/api/v1/admin/init", HttpRule::ADMIN),
    ("/pd/api/v1/admin/metadata", HttpRule::ADMIN),
    ("/pd/api/v1/admin/unsafe/force-new-cluster", HttpRule::ADMIN),
    ("/pd/api/v1/debug/pprof/profile", HttpRule::ADMIN),
    ("/pd/api/v1/member/self", HttpRule::TOOLS),
];

/// The characters of a path that go into the audit log.
const SHOWN_CHARS_MAX: usize = 200;

/// Returns every HTTP path of PD with its rule.
pub fn http_rules() -> impl Iterator<Item = (&'static str, HttpRule)> {
    let routes = ROUTES.iter().map(|route| (route.path, route.rule));
    routes.chain(MEMBER_ROUTES.iter().copied())
}

/// Returns all that a request needs. Whichever matching route the router picks, its rule holds.
pub(super) fn needs_of(method: &str, path: &str) -> Vec<Need> {
    let matching = http_rules().filter(|(pattern, _)| matches(pattern, path));

    let mut needs = Vec::from_iter(matching.map(|(_, rule)| rule.need(method)));
    if needs.is_empty() {
        needs.push(Need::ADMIN);
    }
    needs
}

/// Returns the response that rejects a request, unless `caller` may send it.
pub(crate) fn rejection(caller: &mut Caller, method: &str, path: &str) -> Option<Response> {
    let needs = needs_of(method, path);

    let needs_role = needs.iter().any(|need| *need != Need::Any);
    if needs_role && let Err(unconfirmed) = caller.require_confirmed_policy() {
        let error = http_error(StatusCode::SERVICE_UNAVAILABLE, unconfirmed.to_string());
        return Some(error.into_response());
    }

    // The path of a read may have a key in it. That of a change says what has changed.
    let shown = match http_rules().find(|(pattern, _)| matches(pattern, path)) {
        Some((pattern, _)) if method == "GET" => pattern,
        _ => path,
    };
    let call = format!("{method} {shown:.SHOWN_CHARS_MAX$}");

    let verdict = caller.check(&call, |roles| {
        needs.iter().try_for_each(|need| roles.require(*need))
    });
    let rejection = verdict.err()?;
    Some(http_error(StatusCode::FORBIDDEN, rejection.to_string()).into_response())
}

/// In a pattern, `{name}` stands for one segment and `{*name}` for the rest of the path.
fn matches(pattern: &str, path: &str) -> bool {
    let mut segments = path.split('/');

    for expected in pattern.split('/') {
        match segments.next() {
            Some(_) if expected.starts_with("{*") => return true,
            Some(segment) if expected.starts_with('{') || segment == expected => {}
            _ => return false,
        }
    }
    segments.next().is_none()
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    #[test_case("/store/{id}", "/store/4" => true)]
    #[test_case("/store/{id}", "/store/4/state" => false)]
    #[test_case("/store/{id}", "/store" => false)]
    #[test_case("/rule/{*rest}", "/rule/group/id" => true)]
    #[test_case("/ping", "/ping/" => false)]
    #[test_case("/ping", "/ping/../access" => false)]
    fn pattern(pattern: &str, path: &str) -> bool {
        super::matches(pattern, path)
    }
}
