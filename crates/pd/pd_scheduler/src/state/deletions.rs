//! Decides which documents an etcd client may delete.
//!
//! An absent document means the defaults. For the settings and the placement rules those are three
//! replicas on any stores, so PD would remove or move replicas before the operator has configured
//! that part again. These documents can therefore be discarded only with scheduling halted.

use pd_etcd::{EtcdChange, EtcdState, KeyWrite};

use super::placement_settings;
use crate::error::{Error, Result};

/// What a document decides.
enum Kind {
    /// The permanent settings, which include `halt-scheduling` itself.
    Settings,
    /// A group of placement rules.
    Rules,
    /// Nothing that makes PD remove a replica.
    Other,
}

impl Kind {
    fn of(key: &str) -> Kind {
        let below_pd = key.strip_prefix("/pd/");
        let cluster_and_name = below_pd.and_then(|rest| rest.split_once('/'));

        match cluster_and_name {
            Some((_, "config")) => Kind::Settings,
            Some((_, name)) if name.starts_with("rule_bundle/") => Kind::Rules,
            _ => Kind::Other,
        }
    }
}

/// Returns the commands with which an operator discards the document under `key`.
pub(crate) fn commands_to_discard(key: &str) -> String {
    let operand = logger::shell_operand(key);

    match Kind::of(key) {
        Kind::Settings => {
            format!(r#"etcdctl put {operand} '{{"schedule.halt-scheduling":true}}'"#)
        }
        Kind::Rules => format!("pd-ctl config set halt-scheduling true; etcdctl del {operand}"),
        Kind::Other => format!("etcdctl del {operand}"),
    }
}

/// Fails if a client's `changes` would make PD schedule by the default settings or rules.
pub fn check(etcd: &EtcdState, cluster_id: u64, changes: &[EtcdChange]) -> Result<()> {
    for change in changes {
        let EtcdChange::Write(_, KeyWrite::Delete(key)) = change else {
            continue;
        };

        let key = String::from_utf8_lossy(key);
        let is_safe = match Kind::of(&key) {
            Kind::Other => true,
            Kind::Settings => false,
            Kind::Rules => placement_settings::settings(etcd, cluster_id)?.halted,
        };

        // The keys of another cluster mean nothing to this one.
        if !is_safe && key.starts_with(&format!("/pd/{cluster_id}/")) {
            return Err(Error::Rejected(format!(
                "without this document PD would schedule by the defaults, and could remove \
                 replicas: store the corrected JSON, or discard it with scheduling halted: {}",
                commands_to_discard(&key)
            )));
        }
    }
    Ok(())
}
