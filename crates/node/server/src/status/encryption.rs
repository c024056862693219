//! `/encryption` and `/encryption/rotate`. Both block on the disk, so they run on threads of their
//! own.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use encryption::MasterKeyChange;
use serde_json::{Value, json};

use super::{Node, error_response, json as json_response};

/// `GET /encryption`. The body is `null` if the directory has no data keys.
pub(super) async fn status(State(shared): Node) -> Response {
    let Some(encryption) = shared.node.encryption.get().cloned() else {
        return json_response(StatusCode::OK, &Value::Null);
    };

    let master_key = encryption.master_key().to_string();
    let measure = async move { encryption.measure() };
    match shared
        .runtime
        .spawner
        .spawn_dedicated("encryption", measure)
        .await
    {
        Ok(Ok(status)) => {
            let mut body = json!(status);
            body["master-key"] = master_key.into();
            json_response(StatusCode::OK, &body)
        }
        Ok(Err(error)) => error_response(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
        Err(error) => error_response(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    }
}

/// `POST /encryption/rotate`
pub(super) async fn rotate(State(shared): Node) -> Response {
    let encryption = shared.node.encryption.get().cloned();
    let Some(encryption) = encryption.filter(|encryption| encryption.status().is_enabled) else {
        let text = "encryption is off: set security.encryption.data-encryption-method and restart";
        return error_response(StatusCode::CONFLICT, text);
    };

    let node = shared.node.clone();
    let rotate = async move { encryption.rotate(node.config()) };
    match shared
        .runtime
        .spawner
        .spawn_dedicated("encryption", rotate)
        .await
    {
        Ok(Ok(rotation)) => {
            let retired = rotation.retired_master_key.map(|key| key.to_string());
            let body = json!({
                "is-master-key-replaced": rotation.change == MasterKeyChange::Replaced,
                "master-key": rotation.master_key.to_string(),
                "retired-master-key": retired,
            });
            json_response(StatusCode::OK, &body)
        }
        Ok(Err(error @ data_dir::Error::Config(node_config::Error::Invalid(_)))) => {
            error_response(StatusCode::BAD_REQUEST, error.to_string())
        }
        Ok(Err(error)) => error_response(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
        Err(error) => error_response(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    }
}
