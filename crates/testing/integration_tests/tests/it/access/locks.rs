//! A reader gets past the locks of dead writers, and can do nothing else to a transaction.
//!
//! The reader has the prefix `a/`. The primary keys are under `p/`, in another region.

use client::{KeyForm, ToolClient};
use integration_tests::go;
use kvproto::kvrpcpb::{self as pb, Op};
use kvproto::tikvpb::TikvClient;
use serde_json::Value;
use test_tools::requests;
use txn_types::{KeyRange, TimeStamp};

use super::site::{ROOT, Site};
use crate::change_feed::protocol::assert_done;
use crate::clients;
use crate::wire::Rpc;

const VALUE: &[u8] = b"written";
const EXPIRED_TTL_MS: u64 = 1;
const LIVE_TTL_MS: u64 = 3_600_000;

/// The states in which a writer can die, each with whether its transaction is committed.
const DEATHS: [(&str, bool); 5] = [
    ("after-commit", true),
    ("before-commit", false),
    ("before-primary", false),
    ("async-complete", true),
    ("async-incomplete", false),
];

/// Sends single requests with one certificate.
struct Sender {
    store: TikvClient,
    /// An admin's, for timestamps and regions.
    tool: ToolClient,
}

impl Sender {
    async fn new(site: &Site, name: &str) -> Sender {
        Sender {
            store: TikvClient::new(site.channel(name, site.servers[0].client_address())),
            tool: ToolClient::connect(site.client_config(ROOT)).await.unwrap(),
        }
    }

    async fn now(&self) -> u64 {
        let timestamp = self.tool.in_keyspace(None).timestamp().await;
        timestamp.unwrap().into_inner()
    }

    /// Addresses a request to the region of `key`.
    async fn routed<R: Rpc>(&self, key: &str, mut request: R) -> R {
        let range = KeyRange::new(key.as_bytes(), b"");
        let region = self.tool.locate(KeyForm::Encoded, &range).await.unwrap();
        *request.context_mut() = region.context();
        request
    }

    /// Locks `key`. With `secondaries`, the transaction uses async commit.
    async fn prewrite(&self, txn: &Txn, key: &str, ttl_ms: u64, secondaries: Option<&[&str]>) {
        let request = requests::prewrite([requests::put(key, VALUE)], txn.start_ts);
        let mut request = self.routed(key, request).await;
        request.set_primary_lock(txn.primary.clone().into());
        request.set_lock_ttl(ttl_ms);
        request.set_min_commit_ts(txn.start_ts + 1);
        request.set_use_async_commit(secondaries.is_some());
        for secondary in secondaries.unwrap_or_default() {
            request.mut_secondaries().push((*secondary).into());
        }

        assert_done::<pb::PrewriteRequest>(self.store.kv_prewrite(&request).unwrap());
    }

    async fn lock_pessimistically(&self, txn: &Txn, key: &str, ttl_ms: u64) {
        let request = requests::pessimistic_lock([key], txn.start_ts, txn.start_ts);
        let mut request = self.routed(key, request).await;
        request.set_primary_lock(txn.primary.clone().into());
        request.set_lock_ttl(ttl_ms);

        let response = self.store.kv_pessimistic_lock(&request).unwrap();
        assert_done::<pb::PessimisticLockRequest>(response);
    }

    async fn unlock(&self, txn: &Txn, key: &str) {
        let request = requests::pessimistic_rollback([key], txn.start_ts, u64::MAX);
        let request = self.routed(key, request).await;
        self.store.kv_pessimistic_rollback(&request).unwrap();
    }

    async fn is_locked(&self, key: &str) -> bool {
        let request = requests::scan_lock(self.now().await);
        let mut request = self.routed(key, request).await;
        request.set_start_key(key.into());

        let response = self.store.kv_scan_lock(&request).unwrap();
        assert!(!response.has_region_error(), "{response:?}");
        response.locks.iter().any(|lock| lock.key == key.as_bytes())
    }

    /// Returns whether the key is committed now.
    async fn commit(&self, txn: &Txn, key: &str, commit_ts: u64) -> bool {
        let request = requests::commit([key], txn.start_ts, commit_ts);
        let request = self.routed(key, request).await;

        let response = self.store.kv_commit(&request).unwrap();
        assert!(!response.has_region_error(), "{response:?}");
        !response.has_error()
    }

    async fn begin(&self, name: &str) -> Txn {
        // Within the millisecond of its start, no TTL would have passed.
        let one_second = TimeStamp::compose(1000, 0).into_inner();

        Txn {
            start_ts: self.now().await - one_second,
            primary: format!("p/{name}"),
            secondary: format!("a/{name}"),
        }
    }

    /// Leaves a transaction in each state of `DEATHS`, on keys that contain `reader`.
    async fn leave_dead_writers(&self, reader: &str) {
        for (death, _) in DEATHS {
            let txn = self.begin(&format!("{reader}/{death}")).await;

            let secondaries = match death {
                "async-complete" => Some(&[txn.secondary.as_str()][..]),
                "async-incomplete" => Some(&[txn.secondary.as_str(), "p/never-locked"][..]),
                _ => None,
            };
            let no_secondaries = secondaries.map(|_| &[][..]);
            self.prewrite(&txn, &txn.secondary, EXPIRED_TTL_MS, no_secondaries)
                .await;

            if death != "before-primary" {
                self.prewrite(&txn, &txn.primary, EXPIRED_TTL_MS, secondaries)
                    .await;
            }
            if death == "after-commit" {
                assert!(self.commit(&txn, &txn.primary, self.now().await).await);
            }
        }
    }

    /// Asks for the rollback of `key` as if it were an expired primary key.
    async fn force_status(&self, txn: &Txn, key: &str) {
        let request = requests::check_txn_status(key, txn.start_ts, u64::MAX);
        let mut request = self.routed(key, request).await;
        request.set_rollback_if_not_exist(true);
        request.set_force_sync_commit(true);
        self.store.kv_check_txn_status(&request).unwrap();
    }

    async fn cleanup(&self, txn: &Txn, key: &str) -> pb::CleanupResponse {
        let mut request = self.routed(key, pb::CleanupRequest::default()).await;
        request.set_key(key.into());
        request.set_start_version(txn.start_ts);
        self.store.kv_cleanup(&request).unwrap()
    }

    /// Resolves `keys`, or the whole region of the secondary key. 0 stands for a rollback.
    async fn resolve(&self, txn: &Txn, keys: &[&str], commit_ts: u64) -> pb::ResolveLockResponse {
        let request = requests::resolve_lock(txn.start_ts, commit_ts);
        let mut request = self.routed(&txn.secondary, request).await;
        request.set_keys(keys.iter().map(|key| (*key).into()).collect());
        self.store.kv_resolve_lock(&request).unwrap()
    }

    async fn attack(&self, txn: &Txn, attack: Attack) {
        let secondary = txn.secondary.as_str();

        match attack {
            Attack::ExpirePrimary => self.force_status(txn, &txn.primary).await,
            Attack::ExpireSecondary => self.force_status(txn, secondary).await,
            Attack::CleanUpPrimary => drop(self.cleanup(txn, &txn.primary).await),
            Attack::RollBackKey => drop(self.resolve(txn, &[secondary], 0).await),
            Attack::RollBackRegion => drop(self.resolve(txn, &[], 0).await),
            Attack::CommitKey => drop(self.resolve(txn, &[secondary], self.now().await).await),
            Attack::CheckSecondary => {
                let request = requests::check_secondary_locks([secondary], txn.start_ts);
                let request = self.routed(secondary, request).await;
                self.store.kv_check_secondary_locks(&request).unwrap();
            }
        }
    }

    /// Returns the locks and the records of the transaction's keys.
    async fn records(&self, txn: &Txn) -> Vec<pb::MvccInfo> {
        let mut records = Vec::new();
        for key in [&txn.primary, &txn.secondary] {
            let mut request = self.routed(key, pb::MvccGetByKeyRequest::default()).await;
            request.set_key(key.clone().into());

            let mut response = self.store.mvcc_get_by_key(&request).unwrap();
            assert!(
                response.error.is_empty() && !response.has_region_error(),
                "{response:?}"
            );
            records.push(response.take_info());
        }
        records
    }
}

/// Prewrites `key` in a transaction that stays open.
pub(super) async fn hold_lock(site: &Site, key: &str) {
    let sender = Sender::new(site, ROOT).await;
    let txn = Txn {
        start_ts: sender.now().await,
        primary: key.to_owned(),
        secondary: String::new(),
    };

    sender.prewrite(&txn, key, LIVE_TTL_MS, None).await;
}

struct Txn {
    start_ts: u64,
    primary: String,
    secondary: String,
}

#[derive(Clone, Copy, Debug)]
enum Attack {
    ExpirePrimary,
    ExpireSecondary,
    CleanUpPrimary,
    RollBackKey,
    RollBackRegion,
    CommitKey,
    CheckSecondary,
}

/// How far a live transaction has come.
#[derive(Clone, Copy, Debug)]
enum Stage {
    Begun,
    SecondaryLocked,
    /// The TTL of its secondary has passed. Only the primary lock gets heartbeats.
    Prewritten,
    PrewrittenAsync,
}

async fn start_site() -> Site {
    let site = Site::start(1, "").await;

    let region: Value = serde_json::from_str(&site.run(ROOT, "--json region m")).unwrap();
    site.run(ROOT, &format!("split-region {} m", region["id"]));

    site.enforce(&["reader read --prefix a/", "neighbour write --prefix b/"]);
    site
}

fn expected_value(is_committed: bool) -> Option<Vec<u8>> {
    is_committed.then(|| VALUE.to_vec())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reader_gets_past_dead_writers() {
    let site = start_site().await;
    let root = Sender::new(&site, ROOT).await;
    root.leave_dead_writers("ours").await;
    root.leave_dead_writers("published").await;

    let ours = site.client("reader").await;
    let config = site.published_config("reader");
    let published = tikv_client::TransactionClient::new_with_config(site.pd_endpoints(), config);
    let published = published.await.unwrap();

    for (death, is_committed) in DEATHS {
        let snapshot = ours.snapshot().await.unwrap();
        let found = snapshot.get(format!("a/ours/{death}")).await.unwrap();
        assert_eq!(found, expected_value(is_committed), "{death}");

        // The published client fails there with any role.
        if death == "before-primary" {
            continue;
        }
        let found = clients::read(&published, &format!("a/published/{death}")).await;
        assert_eq!(
            found.map(String::into_bytes),
            expected_value(is_committed),
            "{death}"
        );
    }

    // The primary keys have the same outcomes.
    let everything = site.client(ROOT).await.snapshot().await.unwrap();
    for (death, is_committed) in DEATHS {
        let found = everything.get(format!("p/ours/{death}")).await.unwrap();
        assert_eq!(found, expected_value(is_committed), "{death}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn go_client_works_with_its_least_role() {
    if go::skips("the roles of the Go client").await {
        return;
    }

    let site = start_site().await;
    Sender::new(&site, ROOT)
        .await
        .leave_dead_writers("go")
        .await;

    site.files("reader");
    site.files("neighbour");
    let certs = site.dir.path().join("certs").display().to_string();
    let variables = [("PD_ADDR", &*site.pd_endpoints()[0]), ("CERTS", &certs)];
    println!("{}", go::test("./roles", &variables).await.unwrap());
}

/// Returns whether the attack has changed a lock or a record of a live transaction.
async fn has_effect(root: &Sender, attacker: &Sender, stage: Stage, attack: Attack) -> bool {
    let txn = root.begin(&root.now().await.to_string()).await;

    match stage {
        Stage::Begun => {}
        Stage::SecondaryLocked => root.prewrite(&txn, &txn.secondary, LIVE_TTL_MS, None).await,
        Stage::Prewritten => {
            root.prewrite(&txn, &txn.secondary, EXPIRED_TTL_MS, None)
                .await;
            root.prewrite(&txn, &txn.primary, LIVE_TTL_MS, None).await;
        }
        Stage::PrewrittenAsync => {
            root.prewrite(&txn, &txn.secondary, EXPIRED_TTL_MS, Some(&[]))
                .await;
            root.prewrite(&txn, &txn.primary, LIVE_TTL_MS, Some(&[&txn.secondary]))
                .await;
        }
    }

    let before = root.records(&txn).await;
    attacker.attack(&txn, attack).await;
    root.records(&txn).await != before
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_writer_of_its_keys_can_end_a_live_transaction() {
    let site = start_site().await;
    let root = Sender::new(&site, ROOT).await;
    let reader = Sender::new(&site, "reader").await;
    let neighbour = Sender::new(&site, "neighbour").await;

    for attack in [
        Attack::ExpirePrimary,
        Attack::ExpireSecondary,
        Attack::CleanUpPrimary,
        Attack::RollBackKey,
        Attack::RollBackRegion,
        Attack::CommitKey,
        Attack::CheckSecondary,
    ] {
        let mut is_dangerous = false;

        for stage in [
            Stage::Begun,
            Stage::SecondaryLocked,
            Stage::Prewritten,
            Stage::PrewrittenAsync,
        ] {
            for attacker in [&reader, &neighbour] {
                let is_changed = has_effect(&root, attacker, stage, attack).await;
                assert!(!is_changed, "{attack:?} at {stage:?}");
            }
            is_dangerous |= has_effect(&root, &root, stage, attack).await;
        }
        assert!(
            is_dangerous,
            "{attack:?} has no effect even if an admin sends it"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reader_cannot_change_the_outcome_of_a_transaction() {
    let site = start_site().await;
    let root = Sender::new(&site, ROOT).await;
    let reader = Sender::new(&site, "reader").await;

    let committed = root.begin("committed").await;
    let abandoned = root.begin("abandoned").await;
    for txn in [&committed, &abandoned] {
        root.prewrite(txn, &txn.secondary, EXPIRED_TTL_MS, None)
            .await;
        root.prewrite(txn, &txn.primary, EXPIRED_TTL_MS, None).await;
    }
    let commit_ts = root.now().await;
    assert!(root.commit(&committed, &committed.primary, commit_ts).await);

    // Each request asks for the opposite of the truth.
    let cleanup = reader.cleanup(&committed, &committed.primary).await;
    assert_eq!(cleanup.commit_version, commit_ts);
    reader.resolve(&committed, &[&committed.secondary], 0).await;
    reader.resolve(&abandoned, &[], root.now().await).await;

    for (txn, expected) in [(&committed, Op::Put), (&abandoned, Op::Rollback)] {
        for record in root.records(txn).await {
            assert!(!record.has_lock(), "{record:?}");
            assert_eq!(record.get_writes()[0].get_field_type(), expected);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reader_releases_only_the_pessimistic_locks_of_dead_writers() {
    let site = start_site().await;
    let root = Sender::new(&site, ROOT).await;
    let reader = Sender::new(&site, "reader").await;

    for (name, ttl_ms) in [("alive", LIVE_TTL_MS), ("dead", EXPIRED_TTL_MS)] {
        let txn = root.begin(name).await;
        for key in [&txn.primary, &txn.secondary] {
            root.lock_pessimistically(&txn, key, ttl_ms).await;
        }

        reader.force_status(&txn, &txn.primary).await;
        reader.unlock(&txn, &txn.secondary).await;

        for key in [&txn.primary, &txn.secondary] {
            assert_eq!(root.is_locked(key).await, ttl_ms == LIVE_TTL_MS, "{key}");
        }
    }
}

#[tokio::test]
async fn tenant_has_a_limited_ttl_and_learns_nothing_from_a_foreign_lock() {
    let site = Site::enforcing(1, &["owner write --prefix p/", "reader read --prefix a/"]).await;
    let owner = Sender::new(&site, "owner").await;
    let reader = Sender::new(&site, "reader").await;

    let txn = owner.begin("secret").await;
    for key in [&txn.primary, "p/guessed"] {
        owner.prewrite(&txn, key, u64::MAX / 2, None).await;
    }
    let commit_ts = owner.now().await;

    let status_of = async |key: &str| {
        let request = requests::check_txn_status(key, txn.start_ts, 0);
        let mut request = reader.routed(key, request).await;
        request.set_caller_start_ts(reader.now().await);
        reader.store.kv_check_txn_status(&request).unwrap()
    };

    assert!(!format!("{:?}", status_of("p/guessed").await).contains("secret"));
    assert!((120_000..LIVE_TTL_MS).contains(&status_of(&txn.primary).await.lock_ttl));
    assert!(owner.commit(&txn, &txn.primary, commit_ts).await);
}
