//! Replays the requests that `tidb_tests` has recorded. TiDB has confirmed the result of each query
//! by its own evaluation. The statistics and checksums are only this crate's earlier output.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use coprocessor::DAG;
use kvproto_messages::coprocessor::Request;
use protobuf::Message as _;
use runtime::Rng;
use test_tools::tier;
use tipb::{DAGRequest, EncodeType, ExecType, SelectResponse};

use crate::{Pair, job, run};

struct Call {
    request: Request,
    /// In the order of the scan.
    rows: Vec<Pair>,
    response: Vec<u8>,
}

/// Returns the two fields of each line of a kind.
fn fields_of<'a>(recording: &'a str, kind: &'a str) -> impl Iterator<Item = Pair> {
    recording.lines().filter_map(move |line| {
        let (first, second) = line.strip_prefix(kind)?.trim_start().split_once(' ')?;
        Some((hex::decode(first).unwrap(), hex::decode(second).unwrap()))
    })
}

static CALLS: LazyLock<Vec<Call>> = LazyLock::new(|| {
    let file = std::fs::File::open("testdata/recorded.txt.gz").unwrap();
    let recording = std::io::read_to_string(flate2::read::GzDecoder::new(file)).unwrap();
    let stored = BTreeMap::from_iter(fields_of(&recording, "row"));

    let calls = fields_of(&recording, "call").map(|(request, response)| {
        let request = Request::parse_from_bytes(&request).unwrap();

        let mut rows = Vec::new();
        for range in &request.ranges {
            let pairs = stored.range(range.start.clone()..range.end.clone());
            rows.extend(pairs.map(|(key, value)| (key.clone(), value.clone())));
        }
        if job(request.tp, &request.data, 0)
            .unwrap()
            .scan_plan()
            .is_reversed
        {
            rows.reverse();
        }

        Call {
            request,
            rows,
            response,
        }
    });
    calls.collect()
});

/// TiDB has confirmed the code of an error, but not its wording.
fn without_error_message(data: &[u8]) -> SelectResponse {
    let mut response = SelectResponse::parse_from_bytes(data).unwrap();

    if response.has_error() {
        response.mut_error().clear_msg();
    }
    response
}

#[test]
fn responses_are_the_recorded_ones() {
    assert!(CALLS.len() > 1000);

    for Call {
        request,
        rows,
        response,
    } in CALLS.iter()
    {
        let found = run(job(request.tp, &request.data, 0).unwrap(), &mut &rows[..]).unwrap();

        if request.tp == DAG {
            let plan = DAGRequest::parse_from_bytes(&request.data);
            assert_eq!(
                without_error_message(&found),
                without_error_message(response),
                "{plan:?}"
            );
        } else {
            assert!(found == *response, "{request:?}");
        }
    }
}

/// Returns the encoded rows of all pages, and the number of pages.
fn read_pages(plan: &DAGRequest, mut rows: &[Pair], paging_size: u64) -> (Vec<u8>, usize) {
    let mut encoded = Vec::new();
    let mut page_count = 0;

    while !rows.is_empty() {
        let job = job(DAG, &plan.write_to_bytes().unwrap(), paging_size).unwrap();
        let page = SelectResponse::parse_from_bytes(&run(job, &mut rows).unwrap()).unwrap();

        encoded.extend(page.chunks.iter().flat_map(|chunk| chunk.get_rows_data()));
        page_count += 1;
    }
    (encoded, page_count)
}

#[test]
fn any_page_size_gives_the_same_rows() {
    let mut further_pages = 0;

    for call in CALLS.iter().filter(|call| call.request.tp == DAG) {
        let mut plan = DAGRequest::parse_from_bytes(&call.request.data).unwrap();
        plan.set_encode_type(EncodeType::TypeDefault);

        // The other operators return other rows for a part of their input.
        let mut kinds = plan
            .executors
            .iter()
            .skip(1)
            .map(|executor| executor.get_tp());
        if !kinds.all(|kind| matches!(kind, ExecType::TypeSelection | ExecType::TypeProjection)) {
            continue;
        }

        let (whole, _) = read_pages(&plan, &call.rows, 0);
        for paging_size in [1, 33, 100] {
            let (paged, page_count) = read_pages(&plan, &call.rows, paging_size);
            assert!(paged == whole, "{plan:?}");
            further_pages += page_count.saturating_sub(1);
        }
    }

    assert!(further_pages > 50);
}

/// Flips some bits of one byte.
fn damage(bytes: &mut [u8], rng: &Rng) {
    let at = rng.below(bytes.len().max(1) as u64) as usize;

    if let Some(byte) = bytes.get_mut(at) {
        *byte ^= rng.u64() as u8 >> rng.below(8);
    }
}

#[test]
fn damaged_plans_and_rows_cause_no_panic() {
    let default = tier::sample(3, 10);
    let rounds = std::env::var("DAMAGE_ROUNDS").map_or(default, |count| count.parse().unwrap());
    let rng = Rng::from_seed(1);
    let mut accepted = 0;

    for round in 0..rounds {
        for call in CALLS.iter() {
            let mut plan = call.request.data.clone();
            let mut rows = Vec::from_iter(call.rows.iter().take(4).cloned());

            if round % 3 == 0 {
                for (key, value) in &mut rows {
                    (0..20).for_each(|_| damage(if rng.chance(1, 50) { key } else { value }, &rng));
                }
            } else {
                damage(&mut plan, &rng);
            }

            let result = job(call.request.tp, &plan, 0).and_then(|job| run(job, &mut &rows[..]));
            accepted += usize::from(result.is_ok());
        }
    }

    let attempts = rounds * CALLS.len();
    assert!((attempts / 3..attempts).contains(&accepted));
}
