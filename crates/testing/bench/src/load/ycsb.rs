//! The workloads of YCSB, as go-ycsb runs them.

use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::process::Command;

use anyhow::Context as _;
use txn_types::Key;

use super::program::{self, Completed, number_after};

/// The parameters of the 64-bit FNV-1a hash.
const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// The connections to each store, as in TiDB. go-ycsb's own default of 128 would batch nothing.
const CONNECTIONS: usize = 4;

/// The API that the records are written through.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Api {
    Raw,
    Txn,
}

impl Api {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Api::Raw => "raw",
            Api::Txn => "txn",
        }
    }

    /// Returns the boundaries of `count` regions that share the first `records` records evenly.
    ///
    /// They must come from the keys themselves, because the hash does not scatter small numbers:
    /// the keys of the first 15,000 records all start with the digits 62 or 63.
    pub(crate) fn split_keys(self, records: u64, count: usize) -> Vec<Vec<u8>> {
        let mut keys: Vec<String> = (0..records).map(key_of).collect();
        keys.sort_unstable();

        let boundary = |region: usize| {
            let key = keys[keys.len() * region / count].as_bytes();

            match self {
                Api::Raw => key.to_vec(),
                Api::Txn => Key::from_raw(key).into_encoded(),
            }
        };
        (1..count).map(boundary).collect()
    }
}

/// Returns the key under which go-ycsb stores a record.
fn key_of(record: u64) -> String {
    let mut hash = FNV_OFFSET_BASIS;
    for byte in record.to_be_bytes() {
        hash = (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
    }

    format!("usertable:user{}", hash.cast_signed().unsigned_abs())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Workload {
    Load,
    A,
    B,
    C,
    D,
    E,
    F,
}

impl Workload {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Workload::Load => "load",
            Workload::A => "A",
            Workload::B => "B",
            Workload::C => "C",
            Workload::D => "D",
            Workload::E => "E",
            Workload::F => "F",
        }
    }

    /// Returns the properties of go-ycsb's file for the workload, where they differ from the
    /// program's defaults: 95 % reads, 5 % updates and uniformly chosen keys.
    fn properties(self) -> &'static [&'static str] {
        match self {
            Workload::Load | Workload::B => &[],
            Workload::A => &["readproportion=0.5", "updateproportion=0.5"],
            Workload::C => &["readproportion=1", "updateproportion=0"],
            Workload::D => &[
                "updateproportion=0",
                "insertproportion=0.05",
                "requestdistribution=latest",
            ],
            Workload::E => &[
                "readproportion=0",
                "updateproportion=0",
                "scanproportion=0.95",
                "insertproportion=0.05",
                "maxscanlength=1",
            ],
            Workload::F => &[
                "readproportion=0.5",
                "updateproportion=0",
                "readmodifywriteproportion=0.5",
            ],
        }
    }
}

/// go-ycsb on one cluster.
pub(crate) struct Ycsb<'a> {
    pub(crate) program: &'a Path,
    pub(crate) pd: SocketAddr,
    pub(crate) api: Api,
    /// The size of each of the ten fields of a record.
    pub(crate) field_bytes: u64,
}

impl Ycsb<'_> {
    /// Inserts the records with these numbers.
    pub(crate) fn load(&self, records: Range<u64>, threads: u64) -> anyhow::Result<Completed> {
        let count = records.end - records.start;
        let properties = [
            format!("recordcount={}", records.end),
            format!("insertstart={}", records.start),
            format!("insertcount={count}"),
        ];

        self.execute("load", &properties, threads, count)
    }

    /// Runs `ops` operations on the first `records` records.
    pub(crate) fn run(
        &self,
        workload: Workload,
        records: u64,
        threads: u64,
        ops: u64,
    ) -> anyhow::Result<Completed> {
        let mut properties = vec![
            format!("recordcount={records}"),
            format!("operationcount={ops}"),
        ];
        properties.extend(workload.properties().iter().map(ToString::to_string));

        self.execute("run", &properties, threads, ops)
    }

    fn execute(
        &self,
        phase: &str,
        properties: &[String],
        threads: u64,
        ops: u64,
    ) -> anyhow::Result<Completed> {
        let common = [
            format!("tikv.pd={}", self.pd),
            format!("tikv.type={}", self.api.name()),
            format!("tikv.conncount={CONNECTIONS}"),
            format!("threadcount={threads}"),
            format!("fieldlength={}", self.field_bytes),
            // By default its profiler listens on all interfaces.
            "debug.pprof=127.0.0.1:0".to_owned(),
        ];

        let mut command = Command::new(self.program);
        command.args([phase, "tikv"]);
        for property in common.iter().chain(properties) {
            command.args(["-p", property]);
        }

        program::run(&mut command, |output| parse(output, ops))
    }
}

/// Reads the summary, which has a line for each kind of operation and one for its failures.
fn parse(output: &str, requested: u64) -> anyhow::Result<Completed> {
    // The same lines appear every 10 s during the run.
    let (_, summary) = output.split_once("Run finished").context("no summary")?;

    let mut failed = 0;
    for line in summary.lines().filter(|line| line.contains("_ERROR ")) {
        failed += number_after::<u64>(line, "Count:")?;
    }

    let total = summary.lines().find(|line| line.starts_with("TOTAL"));
    let total = total.context("no operation has succeeded")?;

    // The total counts both steps of a read-modify-write.
    let steps: u64 = number_after(total, "Count:")?;
    let succeeded = steps.min(requested.saturating_sub(failed));

    Completed::of(requested, succeeded, number_after(total, " 99th(us):")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn output(failed: u64) -> String {
        format!(
            "TOTAL  - Takes(s): 10.0, Count: 7, 99th(us): 1\n\
             Run finished, takes 11s\n\
             TOTAL  - Takes(s): 11.0, Count: 426, 99th(us): 19327, 99.99th(us): 23935\n\
             UPDATE_ERROR - Takes(s): 11.0, Count: {failed}, 99th(us): 17407\n"
        )
    }

    #[test]
    fn failed_operations_do_not_count() {
        let expected = Completed {
            ops: 291,
            p99_us: 19327.0,
        };
        assert_eq!(parse(&output(9), 300).unwrap(), expected);
    }

    #[test]
    fn run_with_many_failures_or_too_few_operations_has_no_result() {
        for (failed, requested) in [(16, 300), (0, 1000)] {
            let error = parse(&output(failed), requested).unwrap_err();
            assert!(error.to_string().starts_with("only "), "{error}");
        }
    }

    #[test]
    fn first_record_has_the_key_that_ycsb_gives_it() {
        assert_eq!(key_of(0), "usertable:user6284781860667377211");
    }

    #[test]
    fn regions_have_equally_many_records() {
        let split_keys = Api::Raw.split_keys(1200, 12);

        let mut counts = [0; 12];
        for key in (0..1200).map(key_of) {
            let region = split_keys.partition_point(|start| start.as_slice() <= key.as_bytes());
            counts[region] += 1;
        }
        assert_eq!(counts, [100; 12]);
    }
}
