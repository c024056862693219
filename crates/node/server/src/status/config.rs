//! `/config`, `/config/reload` and `/log-level`: read and change the configuration.

use axum::extract::{Request, State};
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use node_config::{Error, Persist};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{Node, Shared, body, error_response, json as json_response, parameters};

#[derive(Deserialize)]
struct GetParameters {
    /// Whether derived values are filled in.
    #[serde(default)]
    full: bool,
}

/// `GET /config`
pub(super) async fn get(State(shared): Node, uri: Uri) -> Response {
    let parameters: GetParameters = match parameters(&uri) {
        Ok(parameters) => parameters,
        Err(error_response) => return error_response,
    };
    let mut config = shared.node.config().config();
    if parameters.full {
        config = config.effective();
    }
    match serde_json::to_value(&config) {
        Ok(mut value) => {
            redact_key_commands(&mut value);
            json_response(StatusCode::OK, &value)
        }
        Err(error) => error_response(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

/// Hides the arguments of the programs that fetch master keys. One may be the token of a KMS.
fn redact_key_commands(config: &mut Value) {
    for key in ["master-key", "previous-master-key"] {
        let command = config.pointer_mut(&format!("/security/encryption/{key}/command"));
        let Some(Value::Array(words)) = command else {
            continue;
        };

        for argument in words.iter_mut().skip(1) {
            *argument = Value::from("?");
        }
    }
}

#[derive(Deserialize)]
struct PostParameters {
    /// Whether the change is written to the configuration file.
    #[serde(default = "yes")]
    persist: bool,
}

fn yes() -> bool {
    true
}

/// `POST /config`
pub(super) async fn post(State(shared): Node, request: Request) -> Response {
    let parameters: PostParameters = match parameters(request.uri()) {
        Ok(parameters) => parameters,
        Err(error_response) => return error_response,
    };
    let persist = if parameters.persist {
        Persist::ToFile
    } else {
        Persist::No
    };
    let change: Map<String, Value> = match read_json(&shared, request).await {
        Ok(change) => change,
        Err(error_response) => return error_response,
    };
    changed(&shared, &change, persist)
}

/// `PUT /config/reload`: applies the online keys of the configuration file. Keys that are read only
/// at startup are ignored, as a platform that manages the file expects.
pub(super) async fn reload(State(shared): Node) -> Response {
    change_response(shared.node.config().reload())
}

#[derive(Deserialize)]
struct LogLevel {
    /// `log-level` is TiKV's name; `log_level` is accepted for compatibility with earlier releases.
    #[serde(rename = "log-level", alias = "log_level")]
    log_level: String,
}

/// `PUT /log-level`: sets `log.level` until the process exits.
pub(super) async fn log_level(State(shared): Node, request: Request) -> Response {
    let LogLevel { log_level } = match read_json(&shared, request).await {
        Ok(wanted) => wanted,
        Err(error_response) => return error_response,
    };
    let change = Map::from_iter([("log.level".to_owned(), Value::from(log_level))]);
    changed(&shared, &change, Persist::No)
}

async fn read_json<T: serde::de::DeserializeOwned>(
    shared: &Shared,
    request: Request,
) -> std::result::Result<T, Response> {
    let bytes = body(shared, request).await?;
    serde_json::from_slice(&bytes).map_err(|error| {
        error_response(
            StatusCode::BAD_REQUEST,
            format!("invalid JSON request body: {error}"),
        )
    })
}

fn changed(shared: &Shared, change: &Map<String, Value>, persist: Persist) -> Response {
    change_response(shared.node.config().change(change, persist))
}

fn change_response(outcome: node_config::Result<()>) -> Response {
    match outcome {
        Ok(()) => json_response(StatusCode::OK, &json!({})),
        Err(Error::Invalid(problems)) => {
            let problems: Vec<Value> = problems
                .iter()
                .map(|problem| {
                    json!({
                        "key": problem.key,
                        "value": problem.value,
                        "allowed": problem.allowed,
                    })
                })
                .collect();
            let body = json!({ "error": "nothing was changed", "problems": problems });
            json_response(StatusCode::BAD_REQUEST, &body)
        }
        Err(error) => {
            tracing::warn!(%error, "failed to change the configuration");

            // A container's file is usually read-only.
            let advice = match error {
                Error::Write { .. } => {
                    "; to change only the running server, use persist=false, or --no-persist in tikv-ctl"
                }
                _ => "",
            };
            let body = json!({ "error": format!("nothing was changed: {error}{advice}") });
            json_response(StatusCode::INTERNAL_SERVER_ERROR, &body)
        }
    }
}

#[cfg(test)]
mod tests {
    use node_config::Config;

    use super::*;

    #[test]
    fn arguments_of_a_key_program_are_not_shown() {
        let file = "[security.encryption]\n\
                    master-key = { type = 'program', command = ['kms', '--token=hunter2'] }\n\
                    previous-master-key = { type = 'program', command = ['kms', 'hunter2'] }";
        let config = Config::from_toml(file).unwrap().config;

        let mut shown = serde_json::to_value(&config).unwrap();
        redact_key_commands(&mut shown);

        let command = &shown["security"]["encryption"]["master-key"]["command"];
        assert_eq!(command, &json!(["kms", "?"]));
        assert!(!shown.to_string().contains("hunter2"), "{shown}");
    }
}
