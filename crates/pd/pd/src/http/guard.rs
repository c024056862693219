//! What the guard of `http_port` needs to know of PD's client port and peer port.

use access::Need;
use axum::body::Body;
use axum::response::IntoResponse as _;
use http_port::{Exposure, Guard, HostRule};

use super::http_error;
use super::roles::needs_of;
use crate::PdConfig;

/// Returns the guard of the port with the client URLs of `config`.
pub(crate) fn guard(config: &PdConfig) -> Guard<Body> {
    let host_rule = if config.security.is_enabled() {
        HostRule::AnyName
    } else {
        let own_urls = [&config.client_urls, &config.advertise_client_urls];
        let own_urls = own_urls.into_iter().flatten().map(String::as_str);

        HostRule::for_browsers(own_urls)
    };

    Guard {
        host_rule,
        exposure_of,
        has_entity_tag: |_| false,
        respond: |rejection| http_error(rejection.status(), rejection.to_string()).into_response(),
    }
}

fn exposure_of(path: &str) -> Exposure {
    if let Some(file) = path.strip_prefix("/dashboard/") {
        let is_static = file.is_empty() || file.ends_with(".js") || file.ends_with(".css");

        return if is_static {
            Exposure::Public
        } else {
            Exposure::Report
        };
    }

    match path {
        // It redirects to the page.
        "/dashboard" => Exposure::Public,
        "/metrics" => Exposure::Report,
        // The `GET`s with an effect are for admins, and so is a path that no table lists.
        _ if needs_of("GET", path).contains(&Need::ADMIN) => Exposure::Action,
        _ => Exposure::Private,
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case("/dashboard/" => Exposure::Public; "page")]
    #[test_case("/dashboard/app.js" => Exposure::Public; "script")]
    #[test_case("/dashboard/overview.json" => Exposure::Report; "data")]
    #[test_case("/dashboard/overview.%6Ason" => Exposure::Report; "data with an encoded name")]
    #[test_case("/pd/api/v1/stores" => Exposure::Private; "read")]
    #[test_case("/pd/api/v1/debug/pprof/profile" => Exposure::Action; "profile")]
    #[test_case("/pd/api/v1/unlisted" => Exposure::Action; "unlisted path")]
    fn exposure(path: &str) -> Exposure {
        exposure_of(path)
    }
}
