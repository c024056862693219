//! The rows of each kind of command.

use kvproto::raft_cmdpb::{CmdType, Request};

use super::*;

const CHECKPOINT: u64 = 10;

type Put = (Cf, Key, Vec<u8>);

fn filter() -> RowFilter {
    RowFilter {
        range: KeyRange::new(b"b", b"y").encoded(),
        kinds: KeyKinds::Transactional,
        checkpoint: CHECKPOINT.into(),
        dropped_sources: SOURCE_NOT_REPLICATED,
        raw_history: RawHistory::Newest,
        last_raw_key: Vec::new(),
    }
}

fn command(puts: Vec<Put>) -> RaftCmdRequest {
    let mut command = RaftCmdRequest::default();

    for (cf, key, value) in puts {
        let mut request = Request::default();
        request.set_cmd_type(CmdType::Put);
        request.mut_put().set_cf(cf.name().to_owned());
        request.mut_put().set_key(key.into_encoded());
        request.mut_put().set_value(value);
        command.mut_requests().push(request);
    }
    command
}

fn one_pc(puts: Vec<Put>) -> RaftCmdRequest {
    let mut command = command(puts);
    command.mut_header().set_flags(1);
    command
}

fn lock(key: &str, lock_type: LockType, short_value: Option<&str>) -> Put {
    let mut lock = Lock::new(lock_type, b"primary".to_vec(), 20.into(), 1);
    lock.short_value = short_value.map(Vec::from);
    (Cf::Lock, Key::from_raw(key.as_bytes()), lock.to_bytes())
}

fn record(key: &str, ts: u64, write: &Write) -> Put {
    let key = Key::from_raw(key.as_bytes()).append_ts(ts.into());
    (Cf::Write, key, write.to_bytes())
}

fn put_of(start_ts: u64, short_value: Option<&str>) -> Write {
    Write::new(WriteType::Put, start_ts.into(), short_value.map(Vec::from))
}

fn long_value(key: &str, start_ts: u64, value: &str) -> Put {
    let key = Key::from_raw(key.as_bytes()).append_ts(start_ts.into());
    (Cf::Default, key, value.into())
}

fn describe(rows: &[Row]) -> Vec<String> {
    let describe_row = |row: &Row| {
        let message = &row.message;
        let old_value = row.old_version.map(|version| match version {
            OldVersion::At(ts) => format!(" old@{ts}"),
            OldVersion::BeforeCommit(_) => " old before the flashback".to_owned(),
        });

        format!(
            "{:?} {:?} {}={} {}..{}{}",
            message.get_field_type(),
            message.get_op_type(),
            message.key.escape_ascii(),
            message.value.escape_ascii(),
            message.start_ts,
            message.commit_ts,
            old_value.unwrap_or_default()
        )
    };
    rows.iter().map(describe_row).collect()
}

fn rows(command: &RaftCmdRequest) -> Vec<String> {
    describe(&filter().rows_of_command(command).unwrap())
}

#[test]
fn locks_that_write_are_prewrites() {
    let prewrite = command(vec![
        lock("c", LockType::Put, Some("short")),
        lock("d", LockType::Put, None),
        long_value("d", 20, "long"),
        lock("e", LockType::Delete, None),
        lock("f", LockType::Lock, None),
        lock("g", LockType::Pessimistic, None),
    ]);

    let expected = [
        "PREWRITE PUT c=short 20..0 old@20",
        "PREWRITE PUT d=long 20..0 old@20",
        "PREWRITE DELETE e= 20..0 old@20",
    ];
    assert_eq!(rows(&prewrite), expected);
}

#[test]
fn heartbeat_does_not_replace_a_long_value() {
    let heartbeat = command(vec![lock("d", LockType::Put, None)]);

    assert_eq!(rows(&heartbeat), [""; 0]);
}

#[test]
fn keys_outside_the_range_are_left_out() {
    let keys = ["a", "b", "xzzzzzzzzz", "y"];
    let commit = command(Vec::from(
        keys.map(|key| record(key, 30, &put_of(20, None))),
    ));

    let expected = ["COMMIT PUT b= 20..30", "COMMIT PUT xzzzzzzzzz= 20..30"];
    assert_eq!(rows(&commit), expected);
}

#[test]
fn one_phase_commit_is_complete_and_above_the_checkpoint() {
    let commit = one_pc(vec![
        long_value("c", 20, "long"),
        record("c", 30, &put_of(20, None)),
        record("d", CHECKPOINT, &put_of(5, Some("old"))),
    ]);

    assert_eq!(rows(&commit), ["COMMITTED PUT c=long 20..30 old@29"]);
}

#[test]
fn rewritten_commit_is_a_rollback_and_no_second_commit() {
    let mut rewritten = put_of(20, Some("value"));
    rewritten.has_overlapped_rollback = true;
    rewritten.gc_fence = Some(TimeStamp::zero());

    let rollback = command(vec![record("c", 30, &rewritten)]);
    assert_eq!(rows(&rollback), ["ROLLBACK UNKNOWN c= 30..0"]);
}

#[test]
fn sources_are_filtered_by_their_bits() {
    let from_source = |txn_source| {
        let write = Write {
            txn_source,
            ..put_of(20, None)
        };
        rows(&command(vec![record("c", 30, &write)])).len()
    };

    assert_eq!([1, 1 << 8, 1 << 16, 1 << 17].map(from_source), [1, 0, 0, 1]);
}

#[test]
fn transactional_key_may_begin_like_a_raw_key() {
    let prewrite = command(vec![
        long_value("r1", 20, "long"),
        lock("r1", LockType::Put, None),
    ]);

    assert_eq!(rows(&prewrite), ["PREWRITE PUT r1=long 20..0 old@20"]);
}

#[test]
fn scan_gives_the_newest_raw_version_across_chunks() {
    let version = |ts: u64| Scanned::Raw {
        key: Key::from_raw(b"r1").into_encoded(),
        ts: ts.into(),
        stored: ApiV2::DELETED.to_vec(),
    };
    let mut filter = filter();

    let first = filter.rows_of_scan(vec![version(40), version(30)]).unwrap();
    let second = filter.rows_of_scan(vec![version(20)]).unwrap();

    assert_eq!(describe(&first), ["COMMITTED DELETE r1= 40..40"]);
    assert!(second.is_empty());
}
