//! What filters whose cost grows with their arguments do to a store with two read threads.

use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use kvproto::coprocessor::Request;
use kvproto::tikvpb::TikvClient;

use super::line::{Line, Target};
use super::loads;
use crate::lab::{Lab, Load};
use crate::procfs;
use crate::target::{NO_LOAD_SPLITS, SqlTable, Tikv};

const SCENARIO: &str = "slow-filters";

const SLOW_REQUESTS: usize = 4;
/// A slow request is cancelled after this time.
const DEADLINE: Duration = Duration::from_millis(300);
/// The CPU time after a cancellation is measured for this long.
const AFTERMATH: Duration = Duration::from_secs(1);

const CONTAINS_ITSELF: &str = "selection JsonContainsSig(j, j): bigint";
/// Searches an array of arrays for each of their elements, which takes quadratic time.
const CONTAINS_ALL: &str =
    "selection JsonContainsSig(j, JsonExtractSig(j, '$[*][0]'): json): bigint";

fn array(length: usize, element: impl Fn(usize) -> String) -> String {
    format!("[{}]", Vec::from_iter((0..length).map(element)).join(","))
}

fn load_documents(tikv: &Tikv, id: i64, rows: u64, document: &str) -> anyhow::Result<SqlTable> {
    SqlTable::load(tikv, id, "j json", rows, |_| format!("'{document}'"))
}

/// 40 nested objects around an array take 660 KB. Each of them matches the path.
fn extra_memory(tikv: &Tikv, table: &SqlTable) -> anyhow::Result<Line> {
    let client = TikvClient::new(tikv.connections.channel(0));
    let condition = "selection JsonLengthSig(JsonExtractSig(j, '$**.a'): json): bigint";
    let request = table.count(&tikv.keyspace, &["table_scan", condition])?;

    procfs::reset_peak_memory(tikv.pid())?;
    let before = tikv.resident_bytes()?;
    SqlTable::check(table.rows, &client.coprocessor(&request)?)?;
    let peak = integration_tests::peak_resident_bytes(tikv.pid())?;

    let what = "extra memory for `$**.a` on a document of 660 KB";
    let mib = peak.saturating_sub(before) as f64 / f64::from(1 << 20);
    Ok(Line::new(SCENARIO, what)
        .value(mib, "MiB")
        .target(Target::AtMost(80.0)))
}

/// The request's deadline cancels it. The two sleeps place the window in which the CPU time is
/// measured, so the result includes the idle time of the store.
fn cpu_after_cancellation(tikv: &Tikv, request: &Request) -> anyhow::Result<Line> {
    let client = TikvClient::new(tikv.connections.channel(0));

    let call = client.coprocessor_async(request)?;
    std::thread::sleep(DEADLINE);
    let cpu_at_deadline = procfs::cpu_time(tikv.pid())?;

    let response = futures::executor::block_on(call)?;
    let is_late = response.get_region_error().has_server_is_busy();
    ensure!(is_late, "the filter was not cancelled: {response:?}");

    std::thread::sleep(AFTERMATH);
    let cpu = procfs::cpu_time_since(tikv.pid(), cpu_at_deadline)?;

    let what = "store CPU in the second after the deadline of a slow filter";
    let millis = cpu.as_secs_f64() * 1e3;
    Ok(Line::new(SCENARIO, what)
        .value(millis, "ms")
        .target(Target::AtMost(50.0)))
}

fn gets_beside(
    lab: &mut Lab,
    tikv: &Rc<Tikv>,
    name: &str,
    request: &Request,
) -> anyhow::Result<Line> {
    let gets = loads::kv_get(tikv, 4);
    let client = TikvClient::new(tikv.connections.channel(0));

    let disturbed = Load::new(format!("{}, beside {name}", gets.name), |timing| {
        let is_over = AtomicBool::new(false);
        let repeat_filter = || {
            while !is_over.load(Ordering::Relaxed) {
                let response = client.coprocessor(request)?;
                let is_late = response.get_region_error().has_server_is_busy();
                ensure!(
                    is_late || !response.data.is_empty(),
                    "Coprocessor: {response:?}"
                );
            }
            Ok(())
        };

        std::thread::scope(|scope| {
            let filters = [(); SLOW_REQUESTS].map(|()| scope.spawn(repeat_filter));
            let sample = (gets.run)(timing);

            is_over.store(true, Ordering::Relaxed);
            for filter in filters {
                filter.join().ok().context("a filter has panicked")??;
            }
            sample
        })
    });
    let sample = lab.once(SCENARIO, &disturbed, "A")?;

    let what = format!("p99 of KvGet beside {SLOW_REQUESTS} times {name}");
    let millis = sample.latency_us.p99 / 1e3;
    Ok(Line::new(SCENARIO, what)
        .value(millis, "ms")
        .target(Target::AtMost(20.0)))
}

pub(super) fn slow_filters(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    // The requests name the first region, so the gets must not split it.
    let config = format!("readpool.unified.max-thread-count = 2\n{NO_LOAD_SPLITS}");
    let builder = integration_tests::TikvServer::builder().config(&config);
    let tikv = Rc::new(Tikv::start_with_few_keys(&lab.tokio, &lab.env, builder)?);

    let ones = array(20_000, |_| r#"{"k":1}"#.to_owned());
    let nested = format!("{}{ones}{}", r#"{"a":"#.repeat(40), "}".repeat(40));
    let nested = load_documents(&tikv, 1, 1, &nested)?;
    let numbers = load_documents(&tikv, 2, 32, &array(2000, |number| number.to_string()))?;

    let arrays = load_documents(&tikv, 3, 16, &array(20_000, |number| format!("[{number}]")))?;

    let keyspace = tikv.keyspace.within(DEADLINE);
    let of_numbers = numbers.count(&keyspace, &["table_scan", CONTAINS_ITSELF])?;
    let of_arrays = arrays.count(&keyspace, &["table_scan", CONTAINS_ALL])?;

    Ok(vec![
        extra_memory(&tikv, &nested)?,
        cpu_after_cancellation(&tikv, &of_arrays)?,
        gets_beside(lab, &tikv, "json_contains of 2,000 numbers", &of_numbers)?,
        gets_beside(lab, &tikv, "json_contains of 20,000 arrays", &of_arrays)?,
    ])
}
