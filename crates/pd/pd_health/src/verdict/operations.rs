//! Judges the faults that a probe of the replicas does not show, and that only an operator ends.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use cluster_control::store_warnings::StoreWarnings;

use super::{Condition, Findings, Survey, member_name};

const HOUR_SECONDS: u64 = 3600;

/// Enough to notice an expiry across a weekend, and less than a weekly rotation leaves.
const CERTIFICATE_SECONDS_MIN: u64 = 72 * HOUR_SECONDS;

/// Daily incremental backups hold GC back for a day, and one of them may be late.
const GC_DELAY_MAX: Duration = Duration::from_secs(48 * HOUR_SECONDS);
const NAMED_BARRIERS_MAX: usize = 10;

pub(super) fn check(survey: &Survey, found: &mut Findings) {
    check_lost_writes(survey, found);
    check_certificates(survey, found);
    check_barriers(survey, found);
    check_documents(survey, found);
    check_scheduling(survey, found);
    note_insecure_servers(survey, found);
    note_unfinished_work(survey, found);
    note_encryption(survey, found);
    note_link_fallbacks(survey, found);
}

fn check_documents(survey: &Survey, found: &mut Findings) {
    for document in &survey.corrupt_documents {
        let text = format!(
            "PD's document {} does not parse: {}",
            document.key, document.reason
        );
        found.problem(Condition::DOCUMENT_CORRUPT, 1, text);
        found.advise(document.remedy());
    }
}

fn check_scheduling(survey: &Survey, found: &mut Findings) {
    if !survey.settings.halted {
        return;
    }

    let text = "scheduling is halted: PD repairs no replicas, and regions do not split";
    found.problem(Condition::SCHEDULING_HALTED, 1, text.to_owned());
    found.advise(
        "check PD's settings and placement rules, then run: tikv-ctl recover --resume-scheduling",
    );
}

fn check_lost_writes(survey: &Survey, found: &mut Findings) {
    let advice = "keep the data directory of that server, and see docs/operate/failures.md";

    for store in survey.stores.values() {
        let warnings = StoreWarnings::of(&store.stats);

        let region_ids = warnings.regions_with_lost_writes;
        let text = format!(
            "data loss: {} has committed writes that the leaders of regions {region_ids:?} lack",
            store.name()
        );
        if found.problem(Condition::WRITES_LOST, region_ids.len() as u64, text) {
            found.advise(advice);
        }

        let text = format!(
            "data loss: {} has committed changes that the PD leader lacks",
            store.name()
        );
        if warnings.keeps_lost_pd_writes && found.problem(Condition::WRITES_LOST, 1, text) {
            found.advise(advice);
        }
    }
}

fn check_certificates(survey: &Survey, found: &mut Findings) {
    let of_stores = survey.stores.values().filter_map(|store| {
        let expires_at = StoreWarnings::of(&store.stats).certificate_expires_at?;
        Some((store.name(), expires_at))
    });

    // An embedded member has the certificate of its store.
    let of_members = survey
        .members
        .iter()
        .filter(|member| member.store_id().is_none())
        .filter_map(|member| Some((member_name(member), member.certificate_expires_at?)));

    for (name, expires_at) in of_stores.chain(of_members) {
        let state = match expires_at.saturating_sub(survey.unix_ms / 1000) {
            0 => "has expired".to_owned(),
            CERTIFICATE_SECONDS_MIN.. => continue,
            seconds => format!("expires within {} h", seconds.div_ceil(HOUR_SECONDS)),
        };
        let text = format!("the certificate or the CA of {name} {state}");
        found.problem(Condition::CERTIFICATE_EXPIRING, 1, text);
        found.advise("replace the certificate files; the servers need no restart");
    }
}

fn check_barriers(survey: &Survey, found: &mut Findings) {
    let mut barriers = Vec::from_iter(&survey.leftovers.barriers);
    barriers.sort_by_key(|barrier| Reverse((barrier.never_expires, barrier.delay)));

    for barrier in barriers.into_iter().take(NAMED_BARRIERS_MAX) {
        let service_id = &barrier.service_id;
        let minutes = barrier.delay.as_secs() / 60;
        let text = format!("the barrier {service_id:?} holds GC back by {minutes} min");

        if barrier.never_expires || barrier.delay > GC_DELAY_MAX {
            found.problem(Condition::GC_BLOCKED, 1, text);

            let operand = logger::shell_operand(service_id);
            found.advise(format!(
                "if no backup or change feed needs the barrier: pd-ctl service-gc-safepoint delete {operand}"
            ));
        } else {
            found.notes.push(text);
        }
    }
}

/// The operator has chosen this, so it does not change the verdict.
fn note_insecure_servers(survey: &Survey, found: &mut Findings) {
    let stores = survey
        .stores
        .values()
        .filter(|store| store.is_live() && StoreWarnings::of(&store.stats).is_insecure)
        .map(|store| store.name());

    // The store of an embedded member reports for the whole server.
    let members = survey
        .members
        .iter()
        .filter(|member| member.is_insecure && member.store_id().is_none())
        .map(member_name);

    let servers = match Vec::from_iter(stores.chain(members)).as_slice() {
        [] => return,
        [only] => only.clone(),
        several => format!("{} servers", several.len()),
    };
    found.note(format!(
        "insecure: without TLS, every program that reaches {servers} can read and change all data"
    ));
}

fn note_unfinished_work(survey: &Survey, found: &mut Findings) {
    if survey.leftovers.unfinished_restores > 0 {
        let text = "a restore is unfinished, so its range may lack data: run it again, or end it with: tikv-ctl restore --abandon";
        found.notes.push(text.to_owned());
    }

    for store_id in &survey.leftovers.drained_stores {
        if let Some(store) = survey.stores.get(store_id) {
            found.notes.push(format!(
                "{} is drained until: tikv-ctl drain --end {store_id}",
                store.name()
            ));
        }
    }
}

fn note_encryption(survey: &Survey, found: &mut Findings) {
    // A new leader knows nothing of a store until its first heartbeat.
    let stores = survey.stores.values();
    let reporting = stores.filter(|store| store.stats.get_store_id() != 0);

    let statuses = Vec::from_iter(reporting.map(|store| {
        let status = StoreWarnings::of(&store.stats).encryption;
        (store.name(), status.unwrap_or_default())
    }));
    let is_enabled_anywhere = statuses.iter().any(|(_, status)| status.is_enabled);

    for member in &survey.members {
        if is_enabled_anywhere && member.is_plain {
            found.note(format!(
                "{} does not encrypt its data, unlike the stores, until it restarts with \
                 [security.encryption]",
                member_name(member)
            ));
        }
    }

    for (name, status) in statuses {
        if is_enabled_anywhere && !status.is_enabled {
            found.notes.push(format!(
                "{name} does not encrypt its data, unlike other stores, until it restarts with \
                 their [security.encryption]"
            ));
        }

        let mib = status.unconverted_bytes().div_ceil(1 << 20);
        let state = match status.is_enabled {
            true => "plain",
            false => "encrypted",
        };
        if mib > 0 {
            found.notes.push(format!(
                "{mib} MiB of {name} are still {state}, until: tikv-ctl encryption rewrite"
            ));
        }
    }
}

/// The cause is usually at the receiver, so each receiver gets one note.
fn note_link_fallbacks(survey: &Survey, found: &mut Findings) {
    let mut by_receiver = BTreeMap::<_, Vec<String>>::new();

    for store in survey.stores.values().filter(|store| store.is_live()) {
        for fallback in StoreWarnings::of(&store.stats).link_fallbacks {
            by_receiver.entry(fallback).or_default().push(store.name());
        }
    }

    for ((receiver, reason), senders) in by_receiver {
        let senders = match senders.as_slice() {
            [only] => only.clone(),
            several => format!("{} servers", several.len()),
        };

        found.note(format!(
            "{receiver} gets Raft messages from {senders} over gRPC, which takes more CPU than a link: {reason}"
        ));
    }
}
