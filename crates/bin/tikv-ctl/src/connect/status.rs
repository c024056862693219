//! A generic HTTP client for one server, and the config and metrics commands of a store's status
//! server.

use std::fs;

use anyhow::{Context as _, bail};
use serde_json::{Map, Value};
use ureq::Agent;
use ureq::tls::{Certificate, ClientCert, PrivateKey, RootCerts, TlsConfig, TlsProvider};

use crate::connect::rejection::Rejection;
use crate::flags::Target;
use crate::flags::cluster::ConfigOp;
use crate::text::output::Output;

/// Maximum size of a response body.
const RESPONSE_BYTES_MAX: u64 = 64 << 20;

/// Maximum number of redirects. PD members redirect to their leader, which may be changing.
const REDIRECTS_MAX: usize = 5;

/// The HTTP method and body of a request.
pub(crate) enum Request<'a> {
    Get,
    /// With an optional JSON body.
    Post(Option<&'a Value>),
    Delete,
}

/// Whether a server writes a config change to its configuration file.
#[derive(Clone, Copy)]
enum Persist {
    ToFile,
    No,
}

/// An HTTP client for one server.
#[derive(Clone)]
pub(crate) struct Status {
    agent: Agent,
    /// Scheme, host and port.
    origin: String,
}

impl Status {
    /// Creates a client for the server at `addr`, given as `host:port`.
    pub(crate) fn new(target: &Target, addr: &str) -> anyhow::Result<Status> {
        let tls = tls(target)?;
        let scheme = if tls.is_some() { "https" } else { "http" };
        let mut config = Agent::config_builder()
            .timeout_global(Some(target.timeout.0))
// A proxy in the environment is for external services such as S3.
.proxy(None)
            // The body of an error response has the reason.
            .http_status_as_error(false)
            // ureq would follow redirects only for requests without a body.
            .max_redirects(0);
        if let Some(tls) = tls {
            config = config.tls_config(tls);
        }
        Ok(Status {
            agent: config.build().new_agent(),
            origin: format!("{scheme}://{addr}"),
        })
    }

    fn get(&self, path: &str) -> anyhow::Result<String> {
        let url = format!("{}{path}", self.origin);
        let response = self.agent.get(&url).call();
        text_of(response.with_context(|| url.clone())?).with_context(|| url)
    }

    /// Returns the scheme, host and port.
    pub(crate) fn origin(&self) -> &str {
        &self.origin
    }

    /// Sends a request and follows redirects. Returns the response body or the server's rejection.
    pub(crate) fn send(
        &self,
        request: &Request<'_>,
        path: &str,
    ) -> anyhow::Result<Result<String, Rejection>> {
        let mut url = format!("{}{path}", self.origin);
        for _ in 0..=REDIRECTS_MAX {
            let url_without_query = || url.split('?').next().unwrap_or_default().to_owned();
            let response = match request {
                Request::Get => self.agent.get(&url).call(),
                Request::Delete => self.agent.delete(&url).call(),
                Request::Post(None) => self.agent.post(&url).send_empty(),
                Request::Post(Some(body)) => {
                    let request = self.agent.post(&url).content_type("application/json");
                    request.send(body.to_string())
                }
            };
            let mut response = response.with_context(url_without_query)?;
            let text = read(&mut response).with_context(url_without_query)?;
            let status = response.status();
            if status.is_success() {
                return Ok(Ok(text));
            }
            let location = response.headers().get("location");
            match location.and_then(|location| location.to_str().ok()) {
                Some(location) if status.is_redirection() && location.starts_with('/') => {
                    url = format!("{}{location}", self.origin);
                }
                Some(location) if status.is_redirection() => url = location.to_owned(),
                _ => return Ok(Err(Rejection::parse(status.as_u16(), text))),
            }
        }
        bail!(
            "{}: too many redirects without reaching a leader",
            self.origin
        )
    }

    /// Runs a `config` command.
    pub(crate) fn run_config(&self, op: ConfigOp) -> anyhow::Result<Output> {
        match op {
            ConfigOp::Show { pattern } => self.config(&pattern),
            ConfigOp::Set {
                changes,
                no_persist,
            } => {
                let persist = if no_persist {
                    Persist::No
                } else {
                    Persist::ToFile
                };
                self.change(changes, persist)
            }
        }
    }

    /// Returns the config entries whose full key contains `pattern`.
    pub(crate) fn config(&self, pattern: &str) -> anyhow::Result<Output> {
        let settings: Value = serde_json::from_str(&self.get("/config")?)
            .context("failed to parse the config as JSON")?;
        let mut flat = Vec::new();
        flatten("", &settings, &mut flat);
        flat.retain(|(key, _)| key.contains(pattern));
        let lines: Vec<_> = flat
            .iter()
            .map(|(key, value)| format!("{key} = {value}"))
            .collect();
        let json = flat.into_iter().map(|(key, value)| (key, value.clone()));
        Ok(Output::lines(lines, Value::Object(json.collect())))
    }

    /// Changes config entries atomically.
    fn change(&self, changes: Vec<(String, String)>, persist: Persist) -> anyhow::Result<Output> {
        let url = match persist {
            Persist::ToFile => format!("{}/config", self.origin),
            Persist::No => format!("{}/config?persist=false", self.origin),
        };
        let changes: Map<_, _> = changes
            .into_iter()
            .map(|(key, value)| (key, typed(value)))
            .collect();
        let request = self.agent.post(&url).content_type("application/json");
        let response = request.send(Value::Object(changes).to_string());
        text_of(response.with_context(|| url.clone())?).with_context(|| url)?;
        Ok(Output::done("changed"))
    }

    /// Returns the series whose name contains `pattern`.
    pub(crate) fn metrics(&self, pattern: &str) -> anyhow::Result<Output> {
        let text = self.get("/metrics")?;
        let samples: Vec<_> = text
            .lines()
            .filter(|line| !line.starts_with('#'))
            .filter_map(|line| line.rsplit_once(' '))
            .filter(|(series, _)| series.contains(pattern))
            .collect();
        let lines: Vec<_> = samples
            .iter()
            .map(|(series, value)| format!("{series} {value}"))
            .collect();
        // JSON has no infinity or NaN, so such values stay strings.
        let number = |text: &str| serde_json::from_str(text).unwrap_or_else(|_| text.into());
        let json = samples
            .iter()
            .map(|(series, value)| ((*series).to_owned(), number(value)))
            .collect();
        Ok(Output::lines(lines, Value::Object(json)))
    }
}

fn read(response: &mut ureq::http::Response<ureq::Body>) -> anyhow::Result<String> {
    let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX);
    Ok(body.read_to_string()?)
}

fn text_of(mut response: ureq::http::Response<ureq::Body>) -> anyhow::Result<String> {
    let status = response.status();
    let text = read(&mut response)?;
    if !status.is_success() {
        bail!("{status}: {}", text.trim());
    }
    Ok(text)
}

/// Parses `text` as a JSON number or boolean, or else keeps it as a string.
fn typed(text: String) -> Value {
    match serde_json::from_str(&text) {
        Ok(value @ (Value::Bool(_) | Value::Number(_))) => value,
        _ => Value::String(text),
    }
}

/// Collects the leaves of `value` with their full keys.
fn flatten<'v>(prefix: &str, value: &'v Value, flat: &mut Vec<(String, &'v Value)>) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (name, value) in fields {
                let key = if prefix.is_empty() {
                    name.clone()
                } else {
                    format!("{prefix}.{name}")
                };
                flatten(&key, value, flat);
            }
        }
        leaf => flat.push((prefix.to_owned(), leaf)),
    }
}

fn tls(target: &Target) -> anyhow::Result<Option<TlsConfig>> {
    let (Some(ca), Some(cert), Some(key)) = (&target.ca_path, &target.cert_path, &target.key_path)
    else {
        return Ok(None);
    };
    let read = |path: &std::path::Path| {
        fs::read(path).with_context(|| format!("failed to read {}", path.display()))
    };
    let certificates = |path: &std::path::Path| -> anyhow::Result<Vec<Certificate<'static>>> {
        let mut found = Vec::new();
        for item in ureq::tls::parse_pem(&read(path)?) {
            if let ureq::tls::PemItem::Certificate(certificate) =
                item.with_context(|| format!("{} is not PEM", path.display()))?
            {
                found.push(certificate);
            }
        }
        Ok(found)
    };
    let private = PrivateKey::from_pem(&read(key)?)
        .with_context(|| format!("{} has no private key", key.display()))?;
    let config = TlsConfig::builder()
        .provider(TlsProvider::Rustls)
        .unversioned_rustls_crypto_provider(security::client_crypto_provider())
        .root_certs(RootCerts::new_with_certs(&certificates(ca)?))
        .client_cert(Some(ClientCert::new_with_certs(
            &certificates(cert)?,
            private,
        )))
        .build();
    Ok(Some(config))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_shown_flat() {
        let settings = serde_json::json!({ "log": { "level": "info" }, "labels": {}, "n": 1 });
        let mut flat = Vec::new();
        flatten("", &settings, &mut flat);
        let keys: Vec<_> = flat.iter().map(|(key, _)| key.as_str()).collect();
        assert_eq!(keys, ["labels", "log.level", "n"]);
    }

    #[test]
    fn config_values_are_typed_by_their_syntax() {
        assert_eq!(typed("true".into()), Value::Bool(true));
        assert_eq!(typed("12".into()), serde_json::json!(12));
        assert_eq!(typed("64MiB".into()), serde_json::json!("64MiB"));
        assert_eq!(typed("[1]".into()), serde_json::json!("[1]"));
    }
}
