//! The coprocessor on a million cached rows, one request at a time.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, ensure};
use futures::FutureExt as _;
use kvproto::coprocessor::Response;
use protobuf::Message as _;
use tipb::{DAGRequest, SelectResponse};

use super::line::{Line, Target};
use super::loads;
use crate::lab::{Lab, Load};
use crate::load;
use crate::sample::Sample;
use crate::target::lineitem::{self, index_key, row_key};
use crate::target::{KEYS, Rocks, Tikv};

const SCENARIO: &str = "coprocessor";

/// Requests for `rows` keys from a random place among `all`.
#[derive(Clone, Copy)]
struct Ranges {
    key: fn(u64) -> Vec<u8>,
    rows: u64,
    all: u64,
}

fn check(response: &Response, rows: u64) -> anyhow::Result<u64> {
    let scanned = response
        .get_exec_details_v2()
        .get_scan_detail_v2()
        .processed_versions;
    // A long result has rows, and so no error.
    let has_failed = response.data.len() < 1000
        && SelectResponse::parse_from_bytes(&response.data)?
            .chunks
            .is_empty();
    ensure!(scanned == rows && !has_failed, "Coprocessor: {response:?}");
    Ok(rows)
}

fn requests(
    tikv: &Rc<Tikv>,
    name: &str,
    plan: DAGRequest,
    ranges: Ranges,
    in_flight: usize,
) -> anyhow::Result<Load<'static>> {
    let Ranges { key, rows, all } = ranges;
    let name = format!("{name}, {rows} rows a request");
    let plan = plan.write_to_bytes()?;

    let load = loads::closed(tikv, name, in_flight, move |client, keyspace, random| {
        let first = random.below(all - rows);
        let request = keyspace.coprocessor(&plan, [first, first + rows].map(key));

        let sent = client.coprocessor_async(&request);
        loads::response(sent).map(move |response| check(&response?, rows))
    });
    Ok(load)
}

fn gets_beside_scans(lab: &mut Lab, tikv: &Rc<Tikv>, all: u64) -> anyhow::Result<Line> {
    let gets = loads::kv_get(tikv, 4);
    let client = tikv.client();
    let request = tikv
        .keyspace
        .coprocessor(&lineitem::q1().write_to_bytes()?, [0, all].map(row_key));
    let disturbed = Load::new(format!("{}, beside full scans", gets.name), |timing| {
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let scans = scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    check(&client.coprocessor(&request)?, all)?;
                }
                anyhow::Ok(())
            });
            let sample = (gets.run)(timing);
            is_over.store(true, Ordering::Relaxed);
            scans
                .join()
                .ok()
                .context("the scans have panicked")?
                .and(sample)
        })
    });
    let line = Line::new(
        SCENARIO,
        "p99 of KvGet beside one full scan after another ÷ normal",
    );
    lab.compare(line.target(Target::AtMost(3.0)), &disturbed, &gets, |it| {
        it.latency_us.p99
    })
}

pub(super) fn coprocessor(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let (all, rocks) = (lab.settings.amount(1_000_000), Arc::new(Rocks::open()?));
    let start = || {
        let tikv = Tikv::start_loaded(lab, KEYS)?;
        let rows = (0..all).map(lineitem::row);
        rocks.load(rows.clone())?;
        tikv.write_rows(
            (0..all / 10)
                .map(|it| (index_key(it), vec![b'0']))
                .chain(rows),
        )?;
        tikv.restarted(lab).map(Rc::new)
    };
    let tikv = lab
        .progress
        .during("coprocessor: load the table", start, |_| {
            format!("{all} rows")
        })?;
    crate::procfs::until_compactions_end(&[tikv.pid(), std::process::id()])?;
    // The full scans also fill the caches.
    rocks.iterate(&row_key(0), all)?;
    let mut lines = vec![gets_beside_scans(lab, &tikv, all)?];
    let iterator = Load::new("RocksDB iterator", |timing| {
        let (rocks, rows) = (rocks.clone(), all / 20);
        load::on_thread(timing, move |random| {
            rocks.iterate(&row_key(random.below(all - rows)), rows)
        })
    });
    for (name, plan, rows, goal) in [
        ("COUNT(*)", lineitem::count(), all / 20, 0.75),
        ("TPC-H Q6", lineitem::q6(), all / 20, 0.6),
        ("TPC-H Q1", lineitem::q1(), all / 20, 0.4),
        ("all columns", lineitem::all_columns(), all / 100, 0.45),
    ] {
        let line = Line::new(
            SCENARIO,
            format!("coprocessor rows/s ÷ bare RocksDB iterator: {name}"),
        );
        let ranges = Ranges {
            key: row_key,
            rows,
            all,
        };
        let load = requests(&tikv, name, plan, ranges, 1)?;
        lines.push(lab.compare(
            line.target(Target::AtLeast(goal)),
            &load,
            &iterator,
            Sample::items_per_second,
        )?);
    }
    let ranges = Ranges {
        key: index_key,
        rows: 10,
        all: all / 10,
    };
    let index = requests(&tikv, "index range", lineitem::index_range(), ranges, 64)?;
    let line = Line::new(
        SCENARIO,
        "server CPU of a unary 10-row index range request ÷ KvGet",
    );
    lines.push(lab.compare(
        line.target(Target::AtMost(2.0)),
        &index,
        &loads::kv_get(&tikv, 64),
        Sample::server_cpu_us_per_op,
    )?);
    Ok(lines)
}
