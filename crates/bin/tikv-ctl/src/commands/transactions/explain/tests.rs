//! Tests of the explanations derived from a key's locks and MVCC records.

use kvproto::kvrpcpb::MvccValue;
use test_case::test_case;

use super::*;
use crate::commands::transactions::lock_view::tests::{at, lock};

/// Returns a write record of the transaction that started at `start` ms and committed at `commit`
/// ms.
fn write(op: Op, start: u64, commit: u64, value: &[u8]) -> MvccWrite {
    let mut write = MvccWrite::default();
    write.set_field_type(op);
    write.set_start_ts(at(start).into_inner());
    write.set_commit_ts(at(commit).into_inner());
    write.set_short_value(value.to_vec());
    write
}

fn history(writes: &[MvccWrite]) -> MvccInfo {
    let mut info = MvccInfo::default();
    info.set_writes(writes.to_vec().into());
    info
}

fn committed(start: u64, commit: u64) -> MvccInfo {
    history(&[write(Op::Put, start, commit, b"v")])
}

fn rolled_back() -> MvccInfo {
    history(&[write(Op::Rollback, 0, 0, b"")])
}

/// Returns another transaction's commit at our `start_ts`, with an overlapped rollback.
fn overlapped() -> MvccInfo {
    let mut other = write(Op::Put, 1, 0, b"v");
    other.set_has_overlapped_rollback(true);
    history(&[other])
}

fn async_primary() -> LockInfo {
    let mut primary = lock(b"p", b"p", Op::Put);
    primary.set_use_async_commit(true);
    primary
}

fn of_another() -> LockInfo {
    let mut other = lock(b"p", b"q", Op::Put);
    other.set_lock_version(at(7).into_inner());
    other
}

/// Returns the primary lock of an async commit transaction with these secondaries.
fn async_with(secondaries: &[&[u8]]) -> LockInfo {
    let mut primary = async_primary();
    let keys: Vec<_> = secondaries.iter().map(|key| key.to_vec()).collect();
    primary.set_secondaries(keys.into());
    primary
}

#[test_case(None, committed(0, 9), 10, &TxnStatus::Committed { commit_ts: at(9).into_inner() }; "committed")]
#[test_case(None, committed(1, 9), 10, &TxnStatus::Unknown; "another transaction committed")]
#[test_case(None, rolled_back(), 10, &TxnStatus::RolledBack; "rolled back")]
#[test_case(None, overlapped(), 10, &TxnStatus::RolledBack; "overlapped rollback")]
#[test_case(None, history(&[write(Op::Lock, 0, 9, b"")]), 10, &TxnStatus::Committed { commit_ts: at(9).into_inner() }; "the primary was only locked")]
#[test_case(Some(lock(b"p", b"p", Op::Put)), MvccInfo::default(), 2000, &TxnStatus::Alive { ttl_left_ms: 1000 }; "alive")]
#[test_case(Some(lock(b"p", b"p", Op::Put)), MvccInfo::default(), 3001, &TxnStatus::Expired { async_commit: false }; "expired")]
#[test_case(Some(async_with(&[b"s"])), MvccInfo::default(), 3001, &TxnStatus::Expired { async_commit: true }; "perhaps committed")]
#[test_case(Some(lock(b"p", b"q", Op::PessimisticLock)), MvccInfo::default(), 1, &TxnStatus::OtherPrimary { primary: "q".to_owned() }; "the primary is another key")]
#[test_case(Some(of_another()), MvccInfo::default(), 1, &TxnStatus::Unknown; "another transaction locks the primary")]
#[test_case(Some(of_another()), committed(0, 5), 9, &TxnStatus::Committed { commit_ts: at(5).into_inner() }; "committed and locked again")]
#[test_case(None, MvccInfo::default(), 1, &TxnStatus::Unknown; "nothing")]
fn primary_determines_the_transaction_status(
    primary: Option<LockInfo>,
    info: MvccInfo,
    now: u64,
    expected: &TxnStatus,
) {
    let own = lock(b"k", b"p", Op::Put);
    let primary = Primary {
        lock: primary,
        info,
        secondaries: Vec::new(),
    };
    assert_eq!(&TxnStatus::of(&own, &primary, at(now)), expected);
}

fn secondary(key: &[u8], lock: Option<LockInfo>, info: MvccInfo) -> Secondary {
    Secondary {
        key: key.to_vec(),
        lock,
        info,
    }
}

/// Returns a secondary with an async commit lock whose `min_commit_ts` is at `min_commit` ms.
fn locked(key: &[u8], min_commit: u64) -> Secondary {
    let mut lock = lock(key, b"p", Op::Put);
    lock.set_use_async_commit(true);
    lock.set_min_commit_ts(at(min_commit).into_inner());
    secondary(key, Some(lock), MvccInfo::default())
}

fn without_lock(info: MvccInfo) -> Secondary {
    secondary(b"t", None, info)
}

#[test_case(locked(b"t", 7), &TxnStatus::AllLocked { commit_ts: at(7).into_inner() }; "all are locked")]
#[test_case(without_lock(MvccInfo::default()), &TxnStatus::Incomplete { missing: "t".to_owned() }; "one is missing")]
#[test_case(without_lock(rolled_back()), &TxnStatus::Incomplete { missing: "t".to_owned() }; "one is rolled back")]
#[test_case(without_lock(committed(0, 9)), &TxnStatus::Committed { commit_ts: at(9).into_inner() }; "one is committed")]
#[test_case(secondary(b"t", Some(of_another()), MvccInfo::default()), &TxnStatus::Incomplete { missing: "t".to_owned() }; "another transaction locks one")]
#[test_case(secondary(b"t", Some(lock(b"t", b"p", Op::PessimisticLock)), MvccInfo::default()), &TxnStatus::Incomplete { missing: "t".to_owned() }; "one has a pessimistic lock")]
fn all_keys_determine_the_status_of_an_async_commit(other: Secondary, expected: &TxnStatus) {
    let own = lock(b"k", b"p", Op::Put);
    let primary = Primary {
        lock: Some(async_with(&[b"s", b"t"])),
        info: MvccInfo::default(),
        secondaries: vec![locked(b"s", 5), other],
    };
    let undecided_count = |now| undecided(&own, primary.lock.as_ref(), at(now)).len();
    assert_eq!((undecided_count(3000), undecided_count(3001)), (0, 2));
    assert_eq!(&TxnStatus::of(&own, &primary, at(3001)), expected);
    let alive = TxnStatus::Alive { ttl_left_ms: 0 };
    assert_eq!(TxnStatus::of(&own, &primary, at(3000)), alive);
}

#[test]
fn shared_lock_on_the_primary_keeps_the_transaction_alive() {
    let mut primary = lock(b"p", b"", Op::SharedLock);
    primary.set_lock_version(0);
    primary
        .mut_shared_lock_infos()
        .push(lock(b"p", b"p", Op::SharedPessimisticLock));
    let own = lock(b"k", b"p", Op::Put);
    let primary = Primary {
        lock: Some(primary),
        ..Primary::default()
    };
    let state = TxnStatus::of(&own, &primary, at(1000));
    assert_eq!(state, TxnStatus::Alive { ttl_left_ms: 2000 });
}

fn min_commit(ms: u64) -> LockInfo {
    let mut pushed = lock(b"k", b"p", Op::Put);
    pushed.set_min_commit_ts(at(ms).into_inner());
    pushed
}

fn long_value() -> MvccInfo {
    let mut info = history(&[write(Op::Put, 1, 2, b"")]);
    let mut value = MvccValue::default();
    value.set_start_ts(at(1).into_inner());
    value.set_value(b"long".to_vec());
    info.mut_values().push(value);
    info
}

fn fenced(fence: u64) -> MvccInfo {
    let mut record = write(Op::Put, 1, 2, b"v");
    record.set_has_gc_fence(true);
    record.set_gc_fence(at(fence).into_inner());
    history(&[record])
}

fn newer_on_top() -> MvccInfo {
    history(&[
        write(Op::Put, 5000, 6000, b"later"),
        write(Op::Rollback, 50, 50, b""),
        write(Op::Lock, 30, 40, b""),
        write(Op::Put, 1, 2, b"v"),
    ])
}

fn deleted() -> MvccInfo {
    history(&[write(Op::Del, 3, 4, b""), write(Op::Put, 1, 2, b"v")])
}

#[test_case(None, committed(1, 2), "value v"; "a value")]
#[test_case(None, long_value(), "value long"; "a long value")]
#[test_case(None, newer_on_top(), "value v"; "below newer versions, rollbacks and lock records")]
#[test_case(None, deleted(), "nothing"; "a deletion")]
#[test_case(None, fenced(100), "nothing"; "behind a fence")]
#[test_case(None, fenced(101), "value v"; "before a fence")]
#[test_case(None, MvccInfo::default(), "nothing"; "no record")]
#[test_case(Some(lock(b"k", b"p", Op::Put)), committed(1, 2), "lock over v"; "a lock")]
#[test_case(Some(lock(b"k", b"p", Op::Del)), deleted(), "lock over nothing"; "a lock over nothing")]
#[test_case(Some(lock(b"k", b"p", Op::Lock)), committed(1, 2), "value v"; "a lock without a value")]
#[test_case(Some(lock(b"k", b"p", Op::PessimisticLock)), committed(1, 2), "value v"; "a pessimistic lock")]
#[test_case(Some(min_commit(101)), committed(1, 2), "value v"; "a lock that commits later")]
#[test_case(Some(min_commit(100)), committed(1, 2), "lock over v"; "a lock that may commit now")]
fn a_reader_at_100_sees(lock: Option<LockInfo>, info: MvccInfo, expected: &str) {
    let seen = match reader(lock.as_ref(), &info, at(100)) {
        Reader::Value { value, .. } => format!("value {value}"),
        Reader::Nothing => "nothing".to_owned(),
        Reader::Lock {
            below: Some(value), ..
        } => format!("lock over {value}"),
        Reader::Lock { below: None, .. } => "lock over nothing".to_owned(),
    };
    assert_eq!(seen, expected);
}

fn wait(txn: u64, key: &[u8], ms: u64) -> WaitForEntry {
    let mut entry = WaitForEntry::default();
    entry.set_txn(txn);
    entry.set_key(key.to_vec());
    entry.set_wait_time(ms);
    entry
}

fn location(leader_store: Option<u64>) -> Location {
    Location {
        id: 2,
        leader_store,
        leader_address: leader_store.map(|store| format!("s{store}:1")),
    }
}

fn findings(lock: Option<LockInfo>, primary: (Option<LockInfo>, MvccInfo), now: u64) -> Findings {
    let (primary_lock, info) = primary;
    let primary = Primary {
        lock: primary_lock,
        info,
        secondaries: Vec::new(),
    };
    Findings {
        key: b"k".to_vec(),
        region: location(Some(4)),
        now: at(now),
        primaries: lock.iter().map(|_| primary.clone()).collect(),
        lock,
        info: committed(1, 2),
        waits: Some(vec![
            wait(7, b"k", 10),
            wait(8, b"x", 20),
            wait(9, b"k", 30),
        ]),
    }
}

#[test]
fn text_output_has_all_sections_in_order() {
    let mut found = findings(
        Some(lock(b"k", b"p", Op::Put)),
        (None, committed(0, 9)),
        4000,
    );
    found.info.mut_lock().set_short_value(b"new".to_vec());
    let (start, commit) = (at(0).into_inner(), at(9).into_inner());
    let text = Explanation::new(&found, "tikv-ctl --pd a:1").to_string();
    assert_eq!(
        text,
        format!(
            "key     k\n\
             region  2, led by store 4 at s4:1\n\
             lock    put, transaction {start} (2025-11-22T17:00:00.000Z), 4s old, primary \"p\", ttl 3s expired\n\
             state   committed at {commit} (2025-11-22T17:00:00.009Z)\n\
             waits   transaction 9, for 30ms\n\
             waits   transaction 7, for 10ms\n\
             reader  commits this key first, then sees \"new\"\n\
             next    nothing is lost: the transaction is committed at {commit}, the next reader of this key commits this \
             key too, `tikv-ctl --pd a:1 txn get k` does it now"
        )
    );
}

#[test]
fn json_output_has_the_same_content() {
    let found = findings(
        Some(lock(b"k", b"p", Op::Put)),
        (Some(lock(b"p", b"p", Op::Put)), MvccInfo::default()),
        1000,
    );
    let json = serde_json::to_value(Explanation::new(&found, "tikv-ctl")).unwrap();
    assert_eq!(json["transaction"]["state"], "alive");
    assert_eq!(json["transaction"]["ttl-left-ms"], 2000);
    assert_eq!(json["reader"]["sees"], "lock");
    assert_eq!(json["reader"]["below"], "v");
    assert_eq!(json["lock"]["age-ms"], 1000);
    assert_eq!(json["waiters"][0]["start-ts"], 9);
    assert_eq!(json["region"]["leader-address"], "s4:1");
    assert_eq!(location(None).to_string(), "2, no leader");

    let free = Findings {
        waits: None,
        ..findings(None, (None, MvccInfo::default()), 1000)
    };
    let json = serde_json::to_value(Explanation::new(&free, "tikv-ctl")).unwrap();
    assert!(json["lock"].is_null() && json["transaction"].is_null() && json["waiters"].is_null());
    assert_eq!(json["reader"]["value"], "v");
    assert_eq!(json["next"], "nothing: no lock is on this key");
}

#[test]
fn holders_of_a_shared_lock_are_explained_one_by_one() {
    let mut shared = lock(b"k", b"", Op::SharedLock);
    shared.set_lock_version(0);
    let mut later = lock(b"k", b"q", Op::PessimisticLock);
    later.set_lock_version(at(500).into_inner());
    let members = vec![lock(b"k", b"p", Op::PessimisticLock), later.clone()];
    shared.set_shared_lock_infos(members.into());
    let mut found = findings(Some(shared), (None, rolled_back()), 1000);
    later.set_key(b"q".to_vec());
    found.primaries.push(Primary {
        lock: Some(later),
        ..Primary::default()
    });
    let explanation = Explanation::new(&found, "tikv-ctl");
    let json = serde_json::to_value(&explanation).unwrap();
    assert!(json["transaction"].is_null());
    assert_eq!(json["sharers"][0]["state"], "rolled-back");
    assert_eq!(json["sharers"][1]["state"], "alive");
    assert_eq!(json["sharers"][1]["start-ts"], at(500).into_inner());
    assert_eq!(json["reader"]["sees"], "value");
    assert!(
        explanation.next.starts_with("wait, or stop"),
        "{}",
        explanation.next
    );
    let text = explanation.to_string();
    assert_eq!(text.matches("\nstate   transaction ").count(), 2, "{text}");

    // Without a lock or record on its primary, a transaction is alive until its own lock expires.
    found.primaries[1].lock = None;
    let next = |ms| {
        let found = Findings {
            now: at(ms),
            region: found.region.clone(),
            waits: None,
            lock: found.lock.clone(),
            info: found.info.clone(),
            primaries: found.primaries.clone(),
            key: found.key.clone(),
        };
        Explanation::new(&found, "tikv-ctl").next
    };
    assert!(next(3500).starts_with("wait"), "{}", next(3500));
    assert!(next(3501).starts_with("nothing is lost"), "{}", next(3501));
}

#[test_case(Op::Put, &TxnStatus::RolledBack, "txn get k"; "a reader removes it")]
#[test_case(Op::PessimisticLock, &TxnStatus::RolledBack, "the next writer"; "only a writer removes it")]
#[test_case(Op::PessimisticLock, &TxnStatus::Committed { commit_ts: 9 }, "without this key"; "a pessimistic lock is left over")]
#[test_case(Op::Put, &TxnStatus::Alive { ttl_left_ms: 1500 }, "another 1s 500ms"; "wait")]
#[test_case(Op::Put, &TxnStatus::Expired { async_commit: true }, "checks all its keys"; "check all keys")]
#[test_case(Op::Put, &TxnStatus::Expired { async_commit: false }, "rolls it back"; "roll back")]
#[test_case(Op::Put, &TxnStatus::AllLocked { commit_ts: 9 }, "is committed at 9"; "committed by its locks")]
#[test_case(Op::Put, &TxnStatus::Incomplete { missing: "s".to_owned() }, "rolls it back"; "not all locked")]
#[test_case(Op::PessimisticLock, &TxnStatus::OtherPrimary { primary: "q".to_owned() }, "look at \"q\""; "another primary")]
#[test_case(Op::Put, &TxnStatus::Unknown, "another 2s"; "unknown")]
fn advice_is_one_sentence(op: Op, status: &TxnStatus, part: &str) {
    let view = LockView::new(&lock(b"k", b"p", op), at(1000));
    let sentence = advice::on_lock("k", &view, status, "tikv-ctl");
    assert!(sentence.contains(part), "{sentence}");
    assert!(
        !sentence.contains(". ") && !sentence.ends_with('.'),
        "{sentence}"
    );
}

#[test]
fn advice_does_not_wait_for_an_expired_lock() {
    let view = LockView::new(&lock(b"k", b"p", Op::Put), at(3001));
    let sentence = advice::on_lock("k", &view, &TxnStatus::Unknown, "tikv-ctl");
    assert!(sentence.starts_with("nothing is lost"), "{sentence}");
}

#[test_case("it's", r#""it's""#; "a quote")]
#[test_case("-k", "-- -k"; "an option")]
#[test_case(r"t\200 a", r#""t\\200 a""#; "escapes and blanks")]
fn advice_quotes_keys_for_the_shell(key: &str, word: &str) {
    let view = LockView::new(&lock(b"k", b"p", Op::Put), at(1));
    let sentence = advice::on_lock(key, &view, &TxnStatus::RolledBack, "tikv-ctl");
    let command = format!("`tikv-ctl txn get {word}`");
    assert!(sentence.contains(&command), "{sentence}");
}
