//! Generates the OpenAPI document from the table of routes and from the types of the bodies.

use std::collections::BTreeMap;

use access::Role;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Map, Value, json};

use crate::error::{ApiError, Code};
use crate::key::{Commit, OCTET_STREAM};
use crate::limits::{PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX};
use crate::list::Page;
use crate::records::{IDEMPOTENCY_KEY, TTL_SECS_MAX};
use crate::routes::{KEY_PLACEHOLDER, Kind, Operation, ROUTES, Route};
use crate::txn::{TxnRequest, TxnResponse};
use crate::watch::{ChangesEvent, EVENT_STREAM, LAST_EVENT_ID, ProgressEvent, StalledEvent};
use crate::wire::JSON;

/// The errors that every route can return.
const COMMON_ERRORS: [Code; 11] = [
    Code::InvalidRequest,
    Code::PermissionDenied,
    Code::ForbiddenOrigin,
    Code::UnknownHost,
    Code::KeyspaceNotFound,
    Code::RequestTimeout,
    Code::TooLarge,
    Code::TooManyRequests,
    Code::Internal,
    Code::NotImplemented,
    Code::Unavailable,
];

const WATCH_EVENTS: &str = "Server-sent events, whose data is JSON: `changes` has a ChangesEvent, \
    `progress` a ProgressEvent, `stalled` a StalledEvent, and `error` an Error, after which the \
    stream ends.";

/// Returns the OpenAPI document.
#[must_use]
pub fn document() -> Value {
    // OpenAPI 3.1 takes plain JSON Schema.
    let mut settings = SchemaSettings::draft2020_12();
    settings.definitions_path = "/components/schemas".into();
    let mut schemas = settings.into_generator();

    let mut paths = json!({});
    for route in ROUTES {
        paths[route.path][route.method.to_lowercase()] = describe(route, &mut schemas);
    }

    // OpenAPI 3.1 cannot refer to them from a stream.
    schemas.subschema_for::<ChangesEvent>();
    schemas.subschema_for::<ProgressEvent>();
    schemas.subschema_for::<StalledEvent>();

    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Transactional key-value API",
            "version": "1",
            "description": "Every request is linearizable. With TLS, a client certificate names the caller.",
        },
        "paths": paths,
        "components": { "schemas": schemas.take_definitions(true) },
    })
}

fn json_response<T: JsonSchema>(schemas: &mut SchemaGenerator, description: &str) -> Value {
    json!({
        "description": description,
        "content": { JSON: { "schema": schemas.subschema_for::<T>() } },
    })
}

fn summary(operation: Operation) -> &'static str {
    match operation {
        Operation::Get => "Get the value of a key",
        Operation::Put => "Put a value",
        Operation::Delete => "Delete a key, whether or not it has a value",
        Operation::List => "List a range of keys, or all keys",
        Operation::Txn => "Compare keys, and run one of two lists of operations atomically",
        Operation::Watch => "Watch a key, a range of keys, or all keys",
        Operation::Health => "Check that this server reaches its cluster",
        Operation::Describe => "Get this document",
    }
}

fn own_errors(operation: Operation) -> &'static [Code] {
    use Code::{Compacted, Conflict, KeyNotFound, OutcomeUnknown, PreconditionFailed};

    match operation {
        Operation::Get => &[KeyNotFound, Conflict, Compacted, PreconditionFailed],
        Operation::Put | Operation::Delete => &[
            Conflict,
            Compacted,
            PreconditionFailed,
            Code::IdempotencyKeyReused,
            OutcomeUnknown,
        ],
        Operation::List => &[Conflict, Compacted, Code::Reset],
        Operation::Txn => &[
            Conflict,
            Compacted,
            Code::RangeTooLarge,
            Code::NotANumber,
            Code::Overflow,
            Code::IdempotencyKeyReused,
            OutcomeUnknown,
        ],
        Operation::Watch => &[Compacted],
        Operation::Health | Operation::Describe => &[],
    }
}

fn binary() -> Value {
    json!({ OCTET_STREAM: { "schema": { "type": "string", "format": "binary" } } })
}

fn describe(route: &Route, schemas: &mut SchemaGenerator) -> Value {
    let mut description = json!({
        "operationId": route.operation.name(),
        "summary": summary(route.operation),
        "parameters": parameters(route),
        "responses": responses(route.operation, schemas),
    });

    match route.operation {
        Operation::Put => description["requestBody"] = json!({ "content": binary() }),
        Operation::Txn => {
            let schema = schemas.subschema_for::<TxnRequest>();
            let content = json!({ JSON: { "schema": schema } });
            description["requestBody"] = json!({ "required": true, "content": content });
        }
        _ => {}
    }
    description
}

fn parameters(route: &Route) -> Vec<Value> {
    let header = |name: &str, description: &str| {
        let schema = json!({ "type": "string" });
        json!({ "name": name, "in": "header", "description": description, "schema": schema })
    };

    let mut parameters = Vec::new();
    if route.path.ends_with(KEY_PLACEHOLDER) {
        parameters.push(json!({
            "name": "key",
            "in": "path",
            "required": true,
            "description": "Any bytes, percent-encoded. Slashes need no encoding.",
            "schema": { "type": "string", "minLength": 1 },
        }));
        parameters.push(header("If-Match", "An ETag that the key must have, or *."));
        parameters.push(header("If-None-Match", "* if the key must have no value."));
    }
    if route.operation.role() == Some(Role::Write) {
        let description = "A repeat of the request with this key returns the first response.";

        let mut parameter = header(IDEMPOTENCY_KEY, description);
        parameter["schema"]["minLength"] = json!(1);
        parameters.push(parameter);
    }
    if route.operation == Operation::Watch {
        parameters.push(header(LAST_EVENT_ID, "Resumes after this event."));
    }

    for parameter in route.parameters {
        let schema = match parameter.kind {
            Kind::Text => json!({ "type": "string" }),
            Kind::Flag => json!({ "type": "boolean", "default": false }),
            Kind::Ttl => json!({ "type": "integer", "minimum": 1, "maximum": TTL_SECS_MAX }),
            Kind::PageSize => json!({
                "type": "integer",
                "minimum": 1,
                "maximum": PAGE_ITEMS_MAX,
                "default": PAGE_ITEMS_DEFAULT,
            }),
        };

        parameters.push(json!({
            "name": parameter.name,
            "in": "query",
            "description": parameter.description,
            "schema": schema,
        }));
    }
    parameters
}

fn responses(operation: Operation, schemas: &mut SchemaGenerator) -> Value {
    let success = match operation {
        Operation::Get => json!({ "description": "The value.", "content": binary() }),
        Operation::Put | Operation::Delete => json_response::<Commit>(schemas, "The commit."),
        Operation::List => json_response::<Page>(schemas, "A page."),
        Operation::Txn => json_response::<TxnResponse>(schemas, "The outcome."),
        Operation::Watch => json!({ "description": WATCH_EVENTS, "content": { EVENT_STREAM: {} } }),
        Operation::Health => json_response::<Map<String, Value>>(schemas, "It does."),
        Operation::Describe => {
            json_response::<Map<String, Value>>(schemas, "The OpenAPI document.")
        }
    };
    let mut responses = json!({ "200": success });

    if matches!(operation, Operation::Get | Operation::Put) {
        responses["200"]["headers"]["ETag"] = json!({
            "description": "The version of the key, in double quotes.",
            "required": true,
            "schema": { "type": "string", "pattern": "^\"[0-9]+\"$" },
        });
    }
    if operation == Operation::Get {
        responses["304"] = json!({ "description": "If-None-Match names the key's version." });
    }

    let mut codes_by_status = BTreeMap::<u16, Vec<String>>::new();
    for code in own_errors(operation).iter().chain(&COMMON_ERRORS) {
        let codes = codes_by_status.entry(code.status().as_u16()).or_default();
        codes.push(code.name());
    }

    for (status, codes) in codes_by_status {
        responses[status.to_string()] = json_response::<ApiError>(schemas, &codes.join(", "));
    }
    responses
}
