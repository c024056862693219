//! A table like `lineitem` of TPC-H with one index, and the plans that TiDB pushes down for it.

use kvproto::coprocessor::Request;
use protobuf::Message as _;
use sql_types::field_type::tp::{DATE, DECIMAL, LONGLONG, VARCHAR};
use sql_types::{Decimal, Time};
use tipb::{ColumnInfo, DAGRequest, EncodeType, ExecType, Expr, ExprType, ScalarFuncSig as Sig};

use super::Keyspace;
use crate::random::Random;

/// The type of each column, whose id is its position.
#[rustfmt::skip]
const TYPES: [u8; 16] = [
    LONGLONG, LONGLONG, LONGLONG, LONGLONG, DECIMAL, DECIMAL, DECIMAL, DECIMAL,
    VARCHAR, VARCHAR, DATE, DATE, DATE, VARCHAR, VARCHAR, VARCHAR,
];
const UTF8MB4_BIN: i32 = -46;

fn int(value: u64) -> [u8; 8] {
    (value ^ 1 << 63).to_be_bytes()
}

fn cents(value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    Decimal::new(value.into(), 2).encode(15, &mut bytes);
    bytes
}

/// Returns the packed first day of a month, counted from January 1992.
fn month(number: u64) -> u64 {
    Time::new([
        1992 + number as i64 / 12,
        1 + number as i64 % 12,
        1,
        0,
        0,
        0,
    ])
    .unwrap_or_default()
    .packed()
}

pub(crate) fn row_key(number: u64) -> Vec<u8> {
    [&b"t"[..], &int(1), b"_r", &int(number)].concat()
}

pub(crate) fn index_key(number: u64) -> Vec<u8> {
    [
        &b"t"[..],
        &int(1),
        b"_i",
        &int(1),
        &[3],
        &int(number),
        &[3],
        &int(number),
    ]
    .concat()
}

/// Returns a key, and a row in format 2.
pub(crate) fn row(number: u64) -> (Vec<u8>, Vec<u8>) {
    let (mut random, mut cells) = (Random::new(number), Vec::new());
    cells.extend(
        [6_000_000, 200_000, 10_000, 7].map(|it| (random.below(it) as u32).to_le_bytes().to_vec()),
    );
    cells.extend([5000, 10_000_000, 11, 9].map(|it| cents(random.below(it))));
    cells.extend([3, 2].map(|it| vec![b'A' + random.below(it) as u8]));
    cells.extend([84; 3].map(|it| month(random.below(it)).to_le_bytes().to_vec()));
    cells.extend([12, 4, 27].map(|it| random.bytes(it).iter().map(|it| b'a' + it % 26).collect()));
    let (mut value, mut end) = (
        Vec::from_iter([0x80, 0, 16, 0, 0, 0].into_iter().chain(0..16)),
        0,
    );
    for cell in &cells {
        end += cell.len() as u16;
        value.extend(end.to_le_bytes());
    }
    (row_key(number), [value, cells.concat()].concat())
}

fn node(kind: ExprType, tp: u8, value: &[u8], args: &[&Expr]) -> Expr {
    let mut expr = Expr::default();
    expr.set_tp(kind);
    expr.set_val(value.to_vec().into());
    expr.mut_field_type().set_tp(tp.into());
    expr.mut_field_type().set_collate(UTF8MB4_BIN);
    expr.children = args
        .iter()
        .flat_map(|it| it.write_to_bytes())
        .map(Into::into)
        .collect();
    expr
}

fn call(sig: Sig, tp: u8, args: [&Expr; 2]) -> Expr {
    let mut expr = node(ExprType::ScalarFunc, tp, &[], &args);
    expr.set_sig(sig);
    expr
}

fn column(id: usize) -> ColumnInfo {
    let mut column = ColumnInfo::default();
    column.set_column_id(id as i64);
    column.set_tp(TYPES[id].into());
    column
}

/// Returns a table scan, and references to its columns.
fn scan<const N: usize>(ids: [usize; N]) -> (DAGRequest, [Expr; N]) {
    let mut plan = DAGRequest::default();
    plan.set_encode_type(EncodeType::TypeChunk);
    plan.set_collect_execution_summaries(true);
    plan.output_offsets = (0..N as u32).collect();
    plan.executors.push_default().mut_tbl_scan().columns = ids.into_iter().map(column).collect();
    (
        plan,
        std::array::from_fn(|at| node(ExprType::ColumnRef, TYPES[ids[at]], &int(at as u64), &[])),
    )
}

fn filter(plan: &mut DAGRequest, conditions: &[(&Expr, Sig, Expr)]) {
    let executor = plan.executors.push_default();
    executor.set_tp(ExecType::TypeSelection);
    executor.mut_selection().conditions = conditions
        .iter()
        .map(|(a, sig, b)| call(*sig, LONGLONG, [a, b]))
        .collect();
}

fn aggregate(mut plan: DAGRequest, sums: &[&Expr], counts: &[&Expr], keys: &[Expr]) -> DAGRequest {
    plan.output_offsets = (0..).take(sums.len() + counts.len() + keys.len()).collect();
    let sums = sums
        .iter()
        .map(|it| node(ExprType::Sum, DECIMAL, &[], &[it]));
    let counts = counts
        .iter()
        .map(|it| node(ExprType::Count, LONGLONG, &[], &[it]));
    let executor = plan.executors.push_default();
    executor.set_tp(ExecType::TypeAggregation);
    executor.mut_aggregation().agg_func = sums.chain(counts).collect();
    executor.mut_aggregation().group_by = keys.into();
    plan
}

fn amount(value: u64) -> Expr {
    node(ExprType::MysqlDecimal, DECIMAL, &cents(value), &[])
}

fn date(number: u64) -> Expr {
    node(ExprType::MysqlTime, DATE, &month(number).to_be_bytes(), &[])
}

pub(crate) fn all_columns() -> DAGRequest {
    scan::<16>(std::array::from_fn(|id| id)).0
}

pub(crate) fn count() -> DAGRequest {
    let (mut plan, _) = scan([0]);
    plan.executors[0].mut_tbl_scan().columns[0].set_pk_handle(true);
    aggregate(
        plan,
        &[],
        &[&node(ExprType::Int64, LONGLONG, &int(1), &[])],
        &[],
    )
}

pub(crate) fn q6() -> DAGRequest {
    let (mut plan, [quantity, price, discount, shipped]) = scan([4, 5, 6, 10]);
    let conditions = [
        (&shipped, Sig::GETime, date(24)),
        (&shipped, Sig::LTTime, date(36)),
        (&discount, Sig::GEDecimal, amount(5)),
        (&discount, Sig::LEDecimal, amount(7)),
        (&quantity, Sig::LTDecimal, amount(2400)),
    ];
    filter(&mut plan, &conditions);
    aggregate(
        plan,
        &[&call(Sig::MultiplyDecimal, DECIMAL, [&price, &discount])],
        &[],
        &[],
    )
}

pub(crate) fn q1() -> DAGRequest {
    let (mut plan, [quantity, price, discount, tax, flag, status, shipped]) =
        scan([4, 5, 6, 7, 8, 9, 10]);
    filter(&mut plan, &[(&shipped, Sig::LETime, date(81))]);
    let one = amount(100);
    let scaled = |value, sig, by| {
        call(
            Sig::MultiplyDecimal,
            DECIMAL,
            [value, &call(sig, DECIMAL, [&one, by])],
        )
    };
    let net = scaled(&price, Sig::MinusDecimal, &discount);
    let sums = [
        &quantity,
        &price,
        &net,
        &scaled(&net, Sig::PlusDecimal, &tax),
        &quantity,
        &price,
        &discount,
    ];
    aggregate(
        plan,
        &sums,
        &[&quantity, &price, &discount, &one],
        &[flag, status],
    )
}

pub(crate) fn index_range() -> DAGRequest {
    let (mut plan, _) = scan([0, 1]);
    let executor = &mut plan.executors[0];
    executor.set_tp(ExecType::TypeIndexScan);
    executor.mut_idx_scan().columns = executor.take_tbl_scan().columns;
    executor.mut_idx_scan().columns[1].set_pk_handle(true);
    plan
}

impl Keyspace {
    pub(crate) fn coprocessor(&self, plan: &[u8], [start, end]: [Vec<u8>; 2]) -> Request {
        let mut request = Request::default();
        request.set_context(self.context());
        (request.tp, request.data, request.start_ts) =
            (coprocessor::DAG, plan.to_vec(), self.timestamp());
        let range = request.ranges.push_default();
        (range.start, range.end) = (start, end);
        request
    }
}
