//! The output of `tikv-ctl gc`: the GC coordinator and the services that hold back the safe point.

use std::fmt;

use client::ToolClient;
use serde::{Deserialize, Serialize};

use crate::commands::data::operations::client_config;
use crate::connect::pd_api::PdApi;
use crate::flags::Target;
use crate::text::timestamp;

/// The fields of the response to `GET /pd/api/v1/gc/safepoint` that operators need.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct CollectorReport {
    gc_safe_point: u64,
    /// The txn safe point under the name `gc_worker`, followed by the GC barriers.
    service_gc_safe_points: Vec<Service>,
    /// Only this project's PD reports it.
    #[serde(skip_serializing_if = "Option::is_none")]
    collector: Option<Collector>,
}

#[derive(Debug, Deserialize, Serialize)]
struct Service {
    service_id: String,
    safe_point: u64,
    /// Set for a barrier in a keyspace that has its own GC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    keyspace: Option<u32>,
}

#[derive(Debug, Deserialize, Serialize)]
struct Collector {
    #[serde(rename = "who")]
    role: String,
    #[serde(default)]
    client: String,
    quiet_seconds: u64,
}

/// Adds the barriers of the keyspaces with their own GC, which PD's HTTP API leaves out.
pub(crate) async fn fetch(target: &Target) -> anyhow::Result<CollectorReport> {
    let mut report = PdApi::connect(target)?.collector()?;

    let client = ToolClient::connect(client_config(target)).await?;
    let states = match client.pd().gc_states_with_barriers().await {
        // PD 8.5 has one safe point for all keys.
        Err(pd_client::Error::Unimplemented { .. }) => Vec::new(),
        states => states?,
    };

    for state in states.iter().filter(|state| state.is_keyspace_level_gc) {
        let barriers = state.gc_barriers.iter().map(|barrier| Service {
            service_id: barrier.barrier_id.clone(),
            safe_point: barrier.barrier_ts,
            keyspace: Some(state.get_keyspace_scope().get_keyspace_id()),
        });
        report.service_gc_safe_points.extend(barriers);
    }
    Ok(report)
}

impl fmt::Display for CollectorReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(collector) = &self.collector {
            write!(f, "collector      {}", collector.role)?;
            if !collector.client.is_empty() {
                write!(f, " {:?}", collector.client)?;
            }
            writeln!(
                f,
                ", the safe point last moved {} s ago",
                collector.quiet_seconds
            )?;
        }
        write!(f, "gc safe point  {}", timestamp::show(self.gc_safe_point))?;
        for Service {
            service_id,
            safe_point,
            keyspace,
        } in &self.service_gc_safe_points
        {
            write!(
                f,
                "\nheld by        {service_id:?} at {}",
                timestamp::show(*safe_point)
            )?;
            if let Some(id) = keyspace {
                write!(f, " in the keyspace with the id {id}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collector_is_shown_first_and_is_optional() {
        let mut report = CollectorReport {
            gc_safe_point: 5,
            service_gc_safe_points: vec![Service {
                service_id: "cdc".to_owned(),
                safe_point: 7,
                keyspace: None,
            }],
            collector: Some(Collector {
                role: "client".to_owned(),
                client: "juicefs".to_owned(),
                quiet_seconds: 3,
            }),
        };
        let text = report.to_string();
        assert!(
            text.starts_with("collector      client \"juicefs\", the safe point last moved 3 s"),
            "{text}"
        );
        report.collector = None;
        assert_eq!(
            report.to_string(),
            "gc safe point  5\nheld by        \"cdc\" at 7"
        );
    }
}
