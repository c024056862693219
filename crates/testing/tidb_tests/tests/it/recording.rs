//! Counts the signatures that TiDB pushes down, and writes requests for `coprocessor` to replay.
//!
//! A line is `row KEY VALUE` or `call REQUEST DATA`, in hexadecimal.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::sync::Arc;

use grpcio::{ChannelBuilder, Environment};
use kvproto::coprocessor::Request;
use kvproto::kvrpcpb::ScanRequest;
use kvproto::tikvpb::TikvClient;
use protobuf::Message as _;
use tipb::{DAGRequest, Expr};

use crate::cluster::Cluster;

const PATH: &str = "../../sql/coprocessor/testdata/recorded.txt.gz";
const CALLS_PER_SIGNATURE: usize = 8;

fn add_signatures(expr: &Expr, names: &mut BTreeSet<String>) {
    if expr.get_tp() == tipb::ExprType::ScalarFunc {
        names.insert(format!("{:?}", expr.get_sig()));
    }
    expr.children
        .iter()
        .for_each(|it| add_signatures(&tipb::parse(it).unwrap(), names));
}

fn reads_the_clock(name: &str) -> bool {
    matches!(name, "UUID" | "CastDurationAsTime" | "CastJsonAsTime")
        || name.starts_with("SysDate")
        || name.ends_with("Datetime")
}

pub(crate) struct Recording {
    store: TikvClient,
    /// The tables of the test start here.
    first_key: Vec<u8>,
    pub(crate) signatures: BTreeMap<String, usize>,
    lines: BTreeSet<String>,
}

impl Recording {
    pub(crate) fn new(cluster: &Cluster, first_table_id: i64) -> Recording {
        let (channel, mut first_key) = (
            ChannelBuilder::new(Arc::new(Environment::new(1))),
            vec![b't'],
        );
        codec::number::encode_i64(&mut first_key, first_table_id);
        let store = TikvClient::new(channel.connect(&cluster.store.client_address().to_string()));
        Recording {
            store,
            first_key,
            signatures: BTreeMap::new(),
            lines: BTreeSet::new(),
        }
    }

    /// Takes the requests of the last query. Keeps all, or only those with a rare signature.
    pub(crate) fn take(&mut self, cluster: &Cluster, keeps_all: bool) {
        let requests = std::mem::take(&mut *cluster.requests.lock());
        for mut request in requests {
            let start = &request.ranges[0].start;
            // Some system tables have very large ids.
            if *start < self.first_key || start[..6] != self.first_key[..6] {
                continue;
            }
            let (mut names, mut is_wanted) = (BTreeSet::new(), keeps_all);
            if request.tp == 103 {
                let mut plan = DAGRequest::parse_from_bytes(&request.data).unwrap();
                let exprs = plan.executors.iter().flat_map(|it| {
                    it.get_aggregation()
                        .agg_func
                        .iter()
                        .chain(it.get_selection().get_conditions())
                });
                exprs.for_each(|it| add_signatures(it, &mut names));
                for name in &names {
                    let count = self.signatures.entry(name.clone()).or_default();
                    *count += 1;
                    is_wanted |= *count <= CALLS_PER_SIGNATURE;
                }
                // A replay must depend neither on the time nor on the system's zone files.
                is_wanted &= plan.get_time_zone_name().is_empty()
                    && !names.iter().any(|it| reads_the_clock(it));
                plan.clear_collect_execution_summaries();
                request.data = plan.write_to_bytes().unwrap();
            }
            if is_wanted {
                self.keep(request);
            }
        }
    }

    fn keep(&mut self, sent: Request) {
        let mut request = Request::default();
        (request.tp, request.data, request.ranges) = (sent.tp, sent.data, sent.ranges);
        let encoded = hex::encode(request.write_to_bytes().unwrap());
        (request.context, request.start_ts) = (sent.context, sent.start_ts);
        let response = self.store.coprocessor(&request).unwrap();
        if response.has_region_error() || response.has_locked() {
            return;
        }
        self.lines
            .insert(format!("call {encoded} {}", hex::encode(response.data)));
        for range in request.ranges {
            let mut scan = ScanRequest::default();
            (scan.context, scan.version, scan.limit) =
                (request.context.clone(), request.start_ts, u32::MAX);
            (scan.start_key, scan.end_key) = (range.start, range.end);
            let pairs = self.store.kv_scan(&scan).unwrap().pairs.into_iter();
            self.lines.extend(
                pairs.map(|it| format!("row {} {}", hex::encode(it.key), hex::encode(it.value))),
            );
        }
    }

    pub(crate) fn save(&self) {
        let mut file = flate2::write::GzEncoder::new(
            std::fs::File::create(PATH).unwrap(),
            flate2::Compression::best(),
        );
        self.lines
            .iter()
            .for_each(|line| writeln!(file, "{line}").unwrap());
        file.finish().unwrap();
    }
}
