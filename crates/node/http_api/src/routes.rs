//! The table of routes. Dispatch, the OpenAPI document and the reference of roles all read it.

use access::Role;
use axum::http::Method;

use crate::error::{Code, Result};

/// Stands for the rest of a path, with its slashes.
pub(crate) const KEY_PLACEHOLDER: &str = "{key}";

/// What a route does. It selects the handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Get,
    Put,
    Delete,
    List,
    Txn,
    Watch,
    Health,
    Describe,
}

impl Operation {
    /// Returns its id in the OpenAPI document, and its label in metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Operation::Get => "get",
            Operation::Put => "put",
            Operation::Delete => "delete",
            Operation::List => "list",
            Operation::Txn => "txn",
            Operation::Watch => "watch",
            Operation::Health => "health",
            Operation::Describe => "describe",
        }
    }

    pub(crate) fn has_body(self) -> bool {
        matches!(self, Operation::Put | Operation::Txn)
    }

    /// Returns the role that it needs on its keys. A transaction without writes needs only `read`.
    pub(crate) fn role(self) -> Option<Role> {
        match self {
            Operation::Get | Operation::List => Some(Role::Read),
            Operation::Put | Operation::Delete | Operation::Txn => Some(Role::Write),
            Operation::Watch => Some(Role::Feed),
            Operation::Health | Operation::Describe => None,
        }
    }
}

/// The type of a parameter's value.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Text,
    Flag,
    PageSize,
    Ttl,
}

/// A parameter in the query string. All are optional.
pub(crate) struct Parameter {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) description: &'static str,
}

const fn text(name: &'static str, description: &'static str) -> Parameter {
    Parameter {
        name,
        kind: Kind::Text,
        description,
    }
}

const fn flag(name: &'static str, description: &'static str) -> Parameter {
    Parameter {
        name,
        kind: Kind::Flag,
        description,
    }
}

const KEYSPACE: Parameter = text("keyspace", "Only under API V2. The default is DEFAULT.");
const AT: Parameter = text("at", "Reads at this past timestamp, time or age.");
const PREFIX: Parameter = text("prefix", "The keys that start with these bytes.");
const START: Parameter = text("start", "The lowest key of a range.");
const END: Parameter = text("end", "The first key above the range.");

const TTL: Parameter = Parameter {
    name: "ttl",
    kind: Kind::Ttl,
    description: "The seconds after which the key is deleted, unless it has been written again.",
};

const LIST_PARAMETERS: &[Parameter] = &[
    PREFIX,
    START,
    END,
    flag("reverse", "Begins with the highest key."),
    flag("keys_only", "Returns `keys` instead of items."),
    flag("count", "Returns `count` instead of items."),
    Parameter {
        name: "limit",
        kind: Kind::PageSize,
        description: "The most items in a page.",
    },
    text("cursor", "The field `next` of the previous page."),
    AT,
    KEYSPACE,
];

pub(crate) const WATCH_PARAMETERS: &[Parameter] = &[
    text("key", "A single key."),
    PREFIX,
    START,
    END,
    text("after", "Begins after this past timestamp, time or age."),
    flag("previous", "Adds the previous value to each change."),
    KEYSPACE,
];

pub(crate) struct Route {
    pub(crate) path: &'static str,
    pub(crate) method: &'static str,
    pub(crate) operation: Operation,
    pub(crate) parameters: &'static [Parameter],
}

const fn route(
    path: &'static str,
    method: &'static str,
    operation: Operation,
    parameters: &'static [Parameter],
) -> Route {
    Route {
        path,
        method,
        operation,
        parameters,
    }
}

pub(crate) const HEALTH_PATH: &str = "/v1/health";

pub(crate) const ROUTES: &[Route] = &[
    route("/v1/kv/{key}", "GET", Operation::Get, &[AT, KEYSPACE]),
    route("/v1/kv/{key}", "PUT", Operation::Put, &[TTL, KEYSPACE]),
    route("/v1/kv/{key}", "DELETE", Operation::Delete, &[KEYSPACE]),
    route("/v1/kv", "GET", Operation::List, LIST_PARAMETERS),
    route("/v1/txn", "POST", Operation::Txn, &[KEYSPACE]),
    route("/v1/watch", "GET", Operation::Watch, WATCH_PARAMETERS),
    route("/v1/health", "GET", Operation::Health, &[]),
    route("/v1/openapi.json", "GET", Operation::Describe, &[]),
];

impl Route {
    /// Returns `None` if the route has another path. Otherwise returns the encoded key in `path`,
    /// which is empty for a route without one.
    fn key_in<'a>(&self, path: &'a str) -> Option<&'a str> {
        match self.path.strip_suffix(KEY_PLACEHOLDER) {
            Some(prefix) => path.strip_prefix(prefix),
            None => (path == self.path).then_some(""),
        }
    }
}

/// Returns the route of a request, and the encoded key in its path.
pub(crate) fn find<'a>(method: &Method, path: &'a str) -> Result<(&'static Route, &'a str)> {
    // Hyper leaves out the body of a response to `HEAD`.
    let method = match *method {
        Method::HEAD => "GET",
        _ => method.as_str(),
    };

    for route in ROUTES.iter().filter(|route| route.method == method) {
        if let Some(key) = route.key_in(path) {
            return Ok((route, key));
        }
    }

    Err(match methods_of(path).as_str() {
        "" => Code::UnknownPath.because("no such path: /v1/openapi.json describes this API"),
        methods => Code::MethodNotAllowed.because(format!("this path takes only {methods}")),
    })
}

/// Returns whether `path` is that of a single key.
pub(crate) fn names_key(path: &str) -> bool {
    let mut key_routes = ROUTES
        .iter()
        .filter(|route| route.path.ends_with(KEY_PLACEHOLDER));
    key_routes.any(|route| route.key_in(path).is_some())
}

/// Returns the methods that a path takes, separated by commas.
pub(crate) fn methods_of(path: &str) -> String {
    let routes = ROUTES.iter().filter(|route| route.key_in(path).is_some());
    Vec::from_iter(routes.map(|route| route.method)).join(", ")
}

/// Returns the method, the path and the role of each route. `None` is any certificate.
pub fn roles() -> impl Iterator<Item = (&'static str, &'static str, Option<Role>)> {
    ROUTES
        .iter()
        .map(|route| (route.method, route.path, route.operation.role()))
}
