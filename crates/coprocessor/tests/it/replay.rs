//! Replays the requests that `tidb_tests` has recorded. TiDB has confirmed the result of each query
//! by its own evaluation. The statistics and checksums are only this crate's earlier output.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use coprocessor::{DAG, Job, Progress, Result};
use kvproto_messages::coprocessor::Request;
use protobuf::Message as _;
use runtime::Rng;
use tipb::{DAGRequest, EncodeType, ExecType, SelectResponse};

use crate::job;

type Pair = (Vec<u8>, Vec<u8>);

struct Call {
    request: Request,
    /// In the order of the scan.
    rows: Vec<Pair>,
    response: Vec<u8>,
}

static CALLS: LazyLock<Vec<Call>> = LazyLock::new(|| {
    let file = std::fs::File::open("testdata/recorded.txt.gz").unwrap();
    let text = std::io::read_to_string(flate2::read::GzDecoder::new(file)).unwrap();
    let lines = |kind: &'static str| {
        let pairs = text
            .lines()
            .filter_map(move |it| it.strip_prefix(kind)?.split_once(' '));
        pairs.map(|(a, b)| (hex::decode(a).unwrap(), hex::decode(b).unwrap()))
    };
    let stored = BTreeMap::from_iter(lines("row "));
    let call = |(request, response): Pair| {
        let request = Request::parse_from_bytes(&request).unwrap();
        let rows = request
            .ranges
            .iter()
            .flat_map(|it| stored.range(it.start.clone()..it.end.clone()));
        let mut rows = Vec::from_iter(rows.map(|(key, value)| (key.clone(), value.clone())));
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
    };
    lines("call ").map(call).collect()
});

/// Runs a job, and removes the rows that it has taken.
fn run(mut job: Job, rows: &mut &[Pair]) -> Result<Vec<u8>> {
    while let Some((key, value)) = rows.split_off_first() {
        if job.push(key, value, 1) && job.process()? != Progress::More {
            assert_eq!(job.last_key(), key);
            break;
        }
    }
    Ok(job.finish()?.data)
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
        assert!(
            found == *response,
            "{:?}",
            DAGRequest::parse_from_bytes(&request.data)
        );
    }
}

#[test]
fn any_page_size_gives_the_same_rows() {
    let mut further_pages = 0;
    for call in CALLS.iter().filter(|it| it.request.tp == DAG) {
        let mut plan = DAGRequest::parse_from_bytes(&call.request.data).unwrap();
        let mut kinds = plan.executors.iter().skip(1).map(|it| it.get_tp());
        if !kinds.all(|it| matches!(it, ExecType::TypeSelection | ExecType::TypeProjection)) {
            continue;
        }
        plan.set_encode_type(EncodeType::TypeDefault);
        let [whole, paged @ ..] = [0, 1, 33, 100].map(|size| {
            let (mut rest, mut bytes) = (&call.rows[..], Vec::new());
            while !rest.is_empty() {
                let page = run(
                    job(DAG, &plan.write_to_bytes().unwrap(), size).unwrap(),
                    &mut rest,
                );
                let chunks = SelectResponse::parse_from_bytes(&page.unwrap())
                    .unwrap()
                    .chunks;
                bytes.extend(chunks.iter().flat_map(|it| it.get_rows_data().to_vec()));
                further_pages += usize::from(!rest.is_empty());
            }
            bytes
        });
        assert!(paged.iter().all(|it| *it == whole), "{plan:?}");
    }
    assert!(further_pages > 50);
}

#[test]
fn damaged_plans_and_rows_cause_no_panic() {
    let rounds = std::env::var("DAMAGE_ROUNDS").map_or(10, |it| it.parse().unwrap());
    let (rng, mut accepted) = (Rng::from_seed(1), 0);
    let damage = |bytes: &mut Vec<u8>| {
        let at = rng.below(bytes.len().max(1) as u64) as usize;
        bytes
            .iter_mut()
            .skip(at)
            .take(1)
            .for_each(|it| *it ^= rng.u64() as u8 >> rng.below(8));
    };
    for (round, call) in (0..rounds).flat_map(|round| CALLS.iter().map(move |it| (round, it))) {
        let (mut plan, mut rows) = (
            call.request.data.clone(),
            Vec::from_iter(call.rows.iter().take(4).cloned()),
        );
        match round % 3 {
            0 => rows.iter_mut().for_each(|(key, value)| {
                (0..20).for_each(|_| damage(if rng.chance(1, 50) { key } else { value }))
            }),
            _ => damage(&mut plan),
        }
        accepted += usize::from(
            job(call.request.tp, &plan, 0)
                .and_then(|it| run(it, &mut &rows[..]))
                .is_ok(),
        );
    }
    assert!((rounds * CALLS.len() / 3..rounds * CALLS.len()).contains(&accepted));
}
