//! Connects a bulk command to its cluster, and shows its progress and its warnings.

use std::sync::Arc;

use anyhow::{Context as _, anyhow};
use bulk::{ApiVersion, Event, Monitor};
use futures::executor::block_on;
use kvproto::metapb::Store;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::commands::cluster::placement::rounded;
use crate::commands::data::operations::{client_config, why_unreachable};
use crate::commands::security::encryption;
use crate::connect::cluster::Cluster;
use crate::connect::status::Request;
use crate::flags::{Style, Target};
use crate::print_notice;
use crate::text::progress::{Progress, time_left, time_left_words};

/// The terminal of a bulk command, and the cluster that its flags name.
pub(super) struct Console {
    pub(super) style: Style,
    pub(super) target: Target,
    progress: Arc<Mutex<Progress>>,
}

impl Console {
    pub(super) fn new(style: Style, target: &Target) -> anyhow::Result<Console> {
        Ok(Console {
            style,
            target: target.clone(),
            progress: Arc::new(Mutex::new(Progress::begin(style)?)),
        })
    }

    /// Shows the progress of a step that has no phases. Quick steps show none.
    pub(super) fn report(&self, line: &str, document: &Value) {
        let mut progress = self.progress.lock();

        if progress.waited().as_secs() > 0 {
            progress.report(line, document);
        }
    }

    pub(super) fn clear(&self) {
        self.progress.lock().clear();
    }

    /// Returns a monitor that prints the events of a job, and stops it at Ctrl-C.
    pub(super) fn monitor(&self) -> Monitor {
        let progress = self.progress.clone();
        let stop = progress.lock().interrupt_flag();

        let show = move |event: Event<'_>| {
            let mut progress = progress.lock();
            match event {
                Event::Progress(phase) => show_phase(&mut progress, phase),
                Event::Notice(text) => print_notice(text),
                Event::Warning(text) => {
                    progress.clear();
                    print_notice(&format!("warning: {text}"));
                }
                _ => progress.clear(),
            }
        };
        Monitor::new().on_event(show).stop_when(stop)
    }

    pub(super) fn connect(&self) -> anyhow::Result<bulk::Cluster> {
        let config = client_config(&self.target);

        match bulk::Cluster::connect(config.clone(), self.monitor()) {
            Err(bulk::Error::UnknownApiVersion) => {
                let api_version = self.ask_api_version()?;
                Ok(bulk::Cluster::connect_as(
                    config,
                    self.monitor(),
                    api_version,
                )?)
            }
            Err(bulk::Error::Unavailable(cause)) => {
                Err(anyhow!(cause).context(why_unreachable(&self.target)))
            }
            connected => Ok(connected?),
        }
    }

    /// Fails if the cluster is encrypted, and PD would keep the secrets of a log in plain text.
    pub(super) fn check_pd_is_encrypted(&self) -> anyhow::Result<()> {
        let cluster = block_on(Cluster::connect(&self.target))?;

        block_on(encryption::check_pd_is_encrypted(&self.target, &cluster))
    }

    /// TiKV does not register its API version with PD, but its status server tells it.
    fn ask_api_version(&self) -> anyhow::Result<ApiVersion> {
        let cluster = block_on(Cluster::connect(&self.target))?;
        let stores = block_on(cluster.stores())?;

        let mut versions = stores
            .iter()
            .map(|store| self.api_version_of(&cluster, store));
        versions
            .find_map(Result::ok)
            .context(bulk::Error::UnknownApiVersion)
    }

    fn api_version_of(&self, cluster: &Cluster, store: &Store) -> anyhow::Result<ApiVersion> {
        let status = cluster.status_server(&self.target, store)?;
        let text = status.send(&Request::Get, "/config")?;
        let config: Value =
            serde_json::from_str(&text.map_err(|rejection| anyhow!("{rejection}"))?)?;

        let storage = &config["storage"];
        Ok(if storage["api-version"] == 2 {
            ApiVersion::V2
        } else if storage["enable-ttl"] == true {
            ApiVersion::V1ttl
        } else {
            ApiVersion::V1
        })
    }
}

fn show_phase(progress: &mut Progress, phase: bulk::Progress) {
    let bulk::Progress {
        phase: name,
        parts,
        parts_left,
        bytes,
        elapsed,
        ..
    } = phase;

    let bytes_per_second = (bytes as f64 / elapsed.as_secs_f64()) as u64;
    let time_left = time_left(parts, parts_left, elapsed);

    let line = format!(
        "{name}: {} of {parts} parts, {} at {}/s{}",
        parts - parts_left,
        rounded(bytes),
        rounded(bytes_per_second),
        time_left_words(time_left)
    );
    let document = json!({
        "phase": name,
        "parts": parts,
        "parts-left": parts_left,
        "bytes": bytes,
        "seconds-left": time_left.map(|time| time.as_secs()),
    });
    progress.report(&line, &document);
}
