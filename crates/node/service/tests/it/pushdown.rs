//! The `Coprocessor` RPC: snapshots, ranges, pages, locks and store batches.

use kvproto::coprocessor::{KeyRange, Request, Response};
use kvproto::kvrpcpb::Context;
use protobuf::Message as _;
use tipb::{Chunk, DAGRequest, ExecType, SelectResponse, StreamResponse};

use crate::fixture::{Fixture, REGION};

fn key(handle: u8) -> Vec<u8> {
    [&b"t\x80\0\0\0\0\0\0\x01_r\x80\0\0\0\0\0\0"[..], &[handle]].concat()
}

fn range(&(start, end): &(u8, u8)) -> KeyRange {
    let mut range = KeyRange::default();
    (range.start, range.end) = (key(start), key(end));
    range
}

/// Returns a store with the rows 0 to 99 at timestamp 20, and the row 100 after it.
fn table() -> Fixture {
    let fixture = Fixture::new();
    (0..100).for_each(|it| fixture.put(&key(it), &[0], 10, 11));
    fixture.put(&key(100), &[0], 30, 31);
    fixture
}

/// Returns a scan of the handles.
pub(crate) fn request(
    context: Context,
    ranges: &[(u8, u8)],
    is_reversed: bool,
    limit: u64,
) -> Request {
    let (mut plan, mut request) = (DAGRequest::default(), Request::default());
    let scan = plan.executors.push_default().mut_tbl_scan();
    scan.set_desc(is_reversed);
    scan.columns.push_default().set_pk_handle(true);
    scan.columns[0].set_tp(8);
    plan.executors.push_default().set_tp(ExecType::TypeLimit);
    plan.executors[1].mut_limit().set_limit(limit);
    plan.output_offsets.push(0);
    request.set_context(context);
    (request.tp, request.data, request.start_ts) =
        (coprocessor::DAG, plan.write_to_bytes().unwrap(), 20);
    request.ranges = ranges.iter().map(range).collect();
    request
}

fn handles(data: &[u8]) -> Vec<u8> {
    let chunks = SelectResponse::parse_from_bytes(data).unwrap().chunks;
    chunks
        .iter()
        .flat_map(|it| it.get_rows_data().chunks(9))
        .map(|datum| datum[8])
        .collect()
}

#[test]
fn pages_cover_the_snapshot_once_in_both_directions() {
    let fixture = table();
    for is_reversed in [false, true] {
        let mut request = request(
            fixture.context(),
            &[(1, 2), (5, 50), (60, 61), (70, 200)],
            is_reversed,
            1000,
        );
        let (mut found, mut pages) = (Vec::new(), 1);
        request.paging_size = 1;
        loop {
            let response = fixture.client.coprocessor(&request).unwrap();
            found.extend(handles(&response.data));
            let Some(done) = response.range.into_option() else {
                break;
            };
            pages += 1;
            for range in request.ranges.iter_mut() {
                match is_reversed {
                    true => range.end = range.end.clone().min(done.start.clone()),
                    false => range.start = range.start.clone().max(done.end.clone()),
                }
            }
        }
        if is_reversed {
            found.reverse();
        }
        assert_eq!(
            (found, pages),
            (
                [1..2, 5..50, 60..61, 70..100]
                    .into_iter()
                    .flatten()
                    .collect(),
                3
            )
        );
    }
}

#[test]
fn many_short_ranges_fit_one_page() {
    let fixture = table();
    let ranges = Vec::from_iter((0..100).map(|handle| (handle, handle + 1)));
    let mut request = request(fixture.context(), &ranges, false, 1000);
    request.paging_size = 1;

    let response = fixture.client.coprocessor(&request).unwrap();

    assert_eq!(handles(&response.data), Vec::from_iter(0..100));
    assert!(!response.has_range());
}

#[test]
fn stream_has_adjacent_ranges_and_ends_at_the_limit_or_a_lock() {
    let fixture = table();
    fixture.prewrite(&key(98), &[0], 15);
    let stream = |range, is_reversed, limit| {
        let request = request(fixture.context(), &[range], is_reversed, limit);
        let responses = futures::executor::block_on_stream(
            fixture.client.coprocessor_stream(&request).unwrap(),
        );
        Vec::from_iter(responses.map(Result::unwrap).map(|it| {
            let chunk = StreamResponse::parse_from_bytes(&it.data)
                .unwrap()
                .take_data();
            let rows = Chunk::parse_from_bytes(&chunk)
                .unwrap()
                .get_rows_data()
                .len()
                / 9;
            let range = it.get_range().clone();
            (rows, range.start, range.end, it.has_locked())
        }))
    };
    let after = |handle| [key(handle), vec![0]].concat();
    let first = (32, key(0), after(31), false);
    assert_eq!(
        stream((0, 99), false, 40),
        [first.clone(), (8, after(31), after(39), false)]
    );
    assert_eq!(
        stream((0, 99), false, 999),
        [
            first,
            (64, after(31), after(95), false),
            (0, vec![], vec![], true)
        ]
    );
    assert_eq!(
        stream((0, 40), true, 999),
        [(32, key(8), key(40), false), (8, key(0), key(8), false)]
    );
    assert_eq!(stream((200, 210), false, 999), []);
}

#[test]
fn lock_blocks_only_a_plan_that_reaches_it() {
    let fixture = table();
    fixture.prewrite(&key(40), &[0], 15);
    let send = |range, limit| {
        fixture
            .client
            .coprocessor(&request(fixture.context(), &[range], false, limit))
            .unwrap()
    };
    assert_eq!(handles(&send((0, 99), 40).data), Vec::from_iter(0..40));
    for Response { locked, data, .. } in [send((0, 99), 41), send((40, 41), 1)] {
        assert_eq!((locked.unwrap().key, data.len()), (key(40), 0));
    }
}

#[test]
fn each_task_of_a_store_batch_has_its_own_result() {
    let fixture = table();
    let (mut request, context) = (
        request(fixture.context(), &[(1, 2)], false, 9),
        fixture.context(),
    );
    for (task_id, region_id) in [(7, REGION + 9), (8, REGION)] {
        let task = request.tasks.push_default();
        (task.task_id, task.region_id) = (task_id, region_id);
        (task.region_epoch, task.peer) = (context.region_epoch.clone(), context.peer.clone());
        task.ranges.push(range(&(3, 5)));
    }
    let response = fixture.client.coprocessor(&request).unwrap();
    let tasks = response
        .batch_responses
        .iter()
        .map(|it| (it.task_id, it.has_region_error(), handles(&it.data)));
    assert_eq!(
        Vec::from_iter(tasks),
        [(7, true, vec![]), (8, false, vec![3, 4])]
    );
    assert_eq!(handles(&response.data), [1]);
}

#[test]
fn bad_request_gets_an_error_that_tidb_shows() {
    let fixture = Fixture::new();
    let [mut unknown, mut truncated, mut timeless] =
        [(); 3].map(|()| request(fixture.context(), &[(1, 2)], false, 1));
    (unknown.tp, timeless.start_ts) = (1, 0);
    truncated.data.pop();
    for (request, cause) in [
        (unknown, "request type"),
        (truncated, "malformed"),
        (timeless, "start_ts"),
    ] {
        let response = fixture.client.coprocessor(&request).unwrap();
        assert!(response.other_error.contains(cause), "{response:?}");
    }
}
