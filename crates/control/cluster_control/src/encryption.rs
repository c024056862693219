//! Encryption at rest as a property of a cluster: which servers may join it, and whether its
//! backups need a key.
//!
//! Each store registers its [`Protection`] in its `StoreProfile`. A cluster is encrypted while any
//! store that can still run is registered as encrypted. PD keeps no other state for this, so the
//! rule survives its failover, and returns with the stores after its recovery.
//!
//! Only a server that would get its first data is rejected. One that already has plain replicas
//! keeps serving them, which lets a rolling restart turn encryption on without an outage. The
//! scheduler gives it no new ones.

use std::collections::BTreeMap;

use kvproto::brpb::CipherInfo;
use kvproto::encryptionpb::EncryptionMethod;
use kvproto::metapb::{NodeState, Store, StoreState};
use kvproto::pdpb::{GetMembersResponse, Member};
use serde::{Deserialize, Serialize};

use crate::extension::{Extension, MemberHost, StoreProfile};

/// Why an encrypted cluster writes no backup and no log without a key.
pub const BACKUP_NEEDS_KEY: &str = "the cluster is encrypted, and a backup or a log without a key \
    would show its data in plain text: give it a key (tikv-ctl --key-file, BR's \
    --crypter.key-file or --log.crypter.key-file), or set \
    security.encryption.allow-plaintext-backups = true on every store";

const REMEDY: &str = "give it a cipher and a master key in [security.encryption], or set \
    security.encryption.allow-plaintext-data = true";

/// How a store or a PD member writes its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Protection {
    /// It encrypts new files.
    Encrypted,
    /// It has no cipher.
    Plain,
    /// It has no cipher, and its operator has accepted that also for an encrypted cluster.
    PlainByChoice,
}

/// A `pd-server` attaches it to its request to join the PD group.
impl Extension for Protection {
    type Of = GetMembersResponse;
}

impl Protection {
    /// Returns what a server with these settings of `[security.encryption]` registers.
    pub fn of_settings(has_cipher: bool, allows_plaintext_data: bool) -> Protection {
        if has_cipher {
            Protection::Encrypted
        } else if allows_plaintext_data {
            Protection::PlainByChoice
        } else {
            Protection::Plain
        }
    }

    /// Returns whether the server writes plain text, by choice or not.
    pub fn is_plain(self) -> bool {
        self != Protection::Encrypted
    }

    /// Returns what `store` has registered. TiKV and earlier releases register nothing.
    pub fn of_store(store: &Store) -> Option<Protection> {
        StoreProfile::of(store)?.protection
    }
}

/// Returns the stores that are neither removed nor declared lost.
fn remaining<'a>(stores: impl IntoIterator<Item = &'a Store>) -> impl Iterator<Item = &'a Store> {
    stores.into_iter().filter(|store| {
        store.get_state() != StoreState::Tombstone
            && store.get_node_state() != NodeState::Removed
            && !store.get_physically_destroyed()
    })
}

fn is_encrypted(store: &Store) -> bool {
    Protection::of_store(store) == Some(Protection::Encrypted)
}

/// Returns whether one of the `registered` stores encrypts, and can still run.
pub fn is_cluster_encrypted<'a>(registered: impl IntoIterator<Item = &'a Store>) -> bool {
    remaining(registered).any(is_encrypted)
}

/// Returns why `store` must not get its first replica beside the `registered` stores, if it must
/// not.
pub fn rejection_of_new_store<'a>(
    store: &Store,
    registered: impl IntoIterator<Item = &'a Store>,
) -> Option<String> {
    let others = Vec::from_iter(remaining(registered));
    let encrypted = others.iter().find(|other| is_encrypted(other))?;

    let cluster = format!(
        "the cluster is encrypted (store {} at {})",
        encrypted.get_id(),
        encrypted.get_address()
    );
    let is_upgrading = others
        .iter()
        .any(|other| Protection::of_store(other).is_none());

    match Protection::of_store(store) {
        Some(Protection::Encrypted | Protection::PlainByChoice) => None,
        Some(Protection::Plain) => Some(format!(
            "{cluster}, and this server would store its data in plain text: {REMEDY}"
        )),
        // A cluster that still runs the earlier release must be able to replace a server.
        None if is_upgrading => None,
        None => Some(format!(
            "{cluster}, and this server's version does not report whether it encrypts: upgrade it"
        )),
    }
}

/// Returns why a store that is registered as `known` must not return as `store`, if it must not.
pub fn rejection_of_restart(store: &Store, known: &Store) -> Option<String> {
    let has_become_plain =
        is_encrypted(known) && Protection::of_store(store) == Some(Protection::Plain);

    has_become_plain.then(|| {
        format!(
            "store {} was encrypted, and would now store its data in plain text: {REMEDY}",
            store.get_id()
        )
    })
}

/// Returns why the sender of `request` must not become a PD member, if it must not. PD's data has
/// user keys, as the boundaries of regions, and the key of a log backup.
///
/// An embedded member attaches no [`Protection`], because its store has been admitted before.
pub fn rejection_of_new_member(
    request: &GetMembersResponse,
    of_leader: Option<Protection>,
    stores: &[Store],
) -> Option<String> {
    let is_plain = Protection::of(request) == Some(Protection::Plain);
    let needs_encryption = of_leader == Some(Protection::Encrypted) || is_cluster_encrypted(stores);

    (is_plain && needs_encryption).then(|| {
        format!(
            "the cluster is encrypted, and this member would store user keys in plain text: {REMEDY}"
        )
    })
}

/// Returns why PD must not store the task of a log backup, if it must not. The task has the key of
/// the log and the credentials of its storage, and each of `members` gets a copy.
///
/// `reported` has what each `pd-server` has said of itself, by member id. An earlier release says
/// `None`. A `pd-server` that has said nothing counts as plain: it gets the task when it returns.
pub fn rejection_of_log_task(
    members: &[Member],
    reported: &BTreeMap<u64, Option<Protection>>,
    stores: &[Store],
) -> Option<String> {
    if !is_cluster_encrypted(stores) {
        return None;
    }

    for member in members {
        let name = member.get_name();

        let protection = if let Some(host) = MemberHost::of(member) {
            let store = stores.iter().find(|store| store.get_id() == host.store_id);
            store.and_then(Protection::of_store)
        } else if let Some(protection) = reported.get(&member.get_member_id()) {
            *protection
        } else {
            return Some(format!(
                "the cluster is encrypted, and PD member {name:?} does not tell whether it \
                 encrypts too: start it, or remove it with `tikv-ctl members remove`"
            ));
        };

        if protection == Some(Protection::Plain) {
            return Some(format!(
                "the cluster is encrypted, but PD member {name:?} stores user keys, and the key \
                 and the credentials of a log backup, in plain text: {REMEDY}"
            ));
        }
    }
    None
}

/// Returns whether one of `stores` rejects a backup or a log that has no key.
pub fn backups_need_key(stores: &[Store]) -> bool {
    remaining(stores)
        .filter_map(StoreProfile::of)
        .any(|profile| profile.backups_need_key)
}

/// Returns whether a backup or a log with `cipher` is written in plain text.
pub fn is_plaintext(cipher: &CipherInfo) -> bool {
    matches!(
        cipher.get_cipher_type(),
        EncryptionMethod::UNKNOWN | EncryptionMethod::PLAINTEXT
    )
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    const ENCRYPTED: Option<Protection> = Some(Protection::Encrypted);
    const PLAIN: Option<Protection> = Some(Protection::Plain);
    const PLAIN_BY_CHOICE: Option<Protection> = Some(Protection::PlainByChoice);
    const EARLIER_RELEASE: Option<Protection> = None;

    fn store(protection: Option<Protection>) -> Store {
        let profile = StoreProfile {
            protection,
            ..StoreProfile::default()
        };

        let mut store = Store::default();
        profile.attach(&mut store);
        store
    }

    #[test_case(PLAIN, [PLAIN, PLAIN] => true; "plain cluster")]
    #[test_case(ENCRYPTED, [PLAIN, PLAIN] => true; "first encrypted store")]
    #[test_case(PLAIN, [ENCRYPTED, ENCRYPTED] => false; "encrypted cluster")]
    #[test_case(PLAIN, [PLAIN, ENCRYPTED] => false; "encryption is being turned on")]
    #[test_case(PLAIN, [EARLIER_RELEASE, ENCRYPTED] => false; "plain store during an upgrade")]
    #[test_case(PLAIN_BY_CHOICE, [ENCRYPTED, ENCRYPTED] => true; "explicit choice")]
    #[test_case(PLAIN, [PLAIN_BY_CHOICE, PLAIN] => true; "encryption was turned off")]
    #[test_case(EARLIER_RELEASE, [EARLIER_RELEASE, ENCRYPTED] => true; "old store during an upgrade")]
    #[test_case(EARLIER_RELEASE, [ENCRYPTED, ENCRYPTED] => false; "old store after an upgrade")]
    fn new_store_is_admitted(new: Option<Protection>, others: [Option<Protection>; 2]) -> bool {
        rejection_of_new_store(&store(new), &others.map(store)).is_none()
    }

    #[test_case(ENCRYPTED, &[ENCRYPTED] => true; "encrypted member")]
    #[test_case(ENCRYPTED, &[PLAIN] => false; "plain member")]
    #[test_case(ENCRYPTED, &[PLAIN_BY_CHOICE] => true; "explicit choice")]
    #[test_case(ENCRYPTED, &[EARLIER_RELEASE] => true; "old member during an upgrade")]
    #[test_case(ENCRYPTED, &[] => false; "silent member")]
    #[test_case(PLAIN, &[PLAIN] => true; "plain cluster")]
    fn pd_server_gets_a_log_task(
        of_store: Option<Protection>,
        reports: &[Option<Protection>],
    ) -> bool {
        let member = Member::default();
        let reported = reports
            .iter()
            .map(|report| (member.get_member_id(), *report));
        let reported = BTreeMap::from_iter(reported);

        rejection_of_log_task(&[member], &reported, &[store(of_store)]).is_none()
    }

    #[test]
    fn embedded_member_is_as_plain_as_its_store() {
        const PLAIN_STORE_ID: u64 = 77;

        let mut plain_store = store(PLAIN);
        plain_store.set_id(PLAIN_STORE_ID);

        let mut member = Member::default();
        let host = MemberHost {
            store_id: PLAIN_STORE_ID,
        };
        host.attach(&mut member);

        let stores = [store(ENCRYPTED), plain_store];
        let reason = rejection_of_log_task(&[member], &BTreeMap::new(), &stores).unwrap();

        assert!(reason.contains("in plain text"), "{reason}");
    }

    #[test]
    fn removed_store_keeps_no_cluster_encrypted() {
        let mut removed = store(ENCRYPTED);
        removed.set_state(StoreState::Tombstone);

        assert_eq!(rejection_of_new_store(&store(PLAIN), [&removed]), None);
    }

    #[test_case(ENCRYPTED, PLAIN => false; "encryption is lost")]
    #[test_case(ENCRYPTED, PLAIN_BY_CHOICE => true; "encryption is turned off")]
    #[test_case(ENCRYPTED, EARLIER_RELEASE => true; "upgrade is rolled back")]
    #[test_case(EARLIER_RELEASE, PLAIN => true; "plain store is upgraded")]
    #[test_case(PLAIN_BY_CHOICE, PLAIN => true; "choice is removed afterwards")]
    fn restart_is_admitted(before: Option<Protection>, after: Option<Protection>) -> bool {
        rejection_of_restart(&store(after), &store(before)).is_none()
    }

    #[test_case(Protection::Plain, PLAIN, PLAIN => true; "plain cluster")]
    #[test_case(Protection::Plain, ENCRYPTED, PLAIN => false; "encrypted leader")]
    #[test_case(Protection::Plain, PLAIN, ENCRYPTED => false; "encrypted store")]
    #[test_case(Protection::PlainByChoice, ENCRYPTED, ENCRYPTED => true; "explicit choice")]
    #[test_case(Protection::Encrypted, ENCRYPTED, ENCRYPTED => true; "encrypted member")]
    fn new_member_is_admitted(
        new: Protection,
        of_leader: Option<Protection>,
        of_store: Option<Protection>,
    ) -> bool {
        let mut request = GetMembersResponse::default();
        new.attach(&mut request);

        rejection_of_new_member(&request, of_leader, &[store(of_store)]).is_none()
    }
}
