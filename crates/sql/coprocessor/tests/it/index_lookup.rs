//! The `IndexLookUp` executor of TiDB 8.5.5.

use sql_scripts::{Plan, Table};
use tipb::{DAGRequest, ExecType, Executor};

use crate::{Pair, select};

const LOOKUP_POSITION: usize = 3;

fn index_side() -> Plan {
    let index = Table::parse("k bigint, id bigint handle");

    Plan::parse(&index, ["index_scan", "selection GTInt(k, 10): bool"])
}

/// The plan of `select /*+ index_lookup_pushdown(t, k) */ * from t where k > 10 and v > 0`.
fn lookup_request() -> DAGRequest {
    let table = Table::parse("id bigint handle, k bigint, v bigint");
    let mut request = Plan::parse(&table, ["table_scan", "selection GTInt(v, 0): bool"]).request;

    let mut lookup = Executor::default();
    lookup.set_tp(ExecType::TypeIndexLookUp);
    lookup.mut_index_lookup().index_handle_offsets = vec![1];
    request.executors.insert(1, lookup);
    let table_side = std::mem::replace(&mut request.executors, index_side().request.executors);
    request.executors.extend(table_side);
    request.executors[1].set_parent_idx(LOOKUP_POSITION as u32);

    let channel = request.intermediate_output_channels.push_default();
    channel.set_executor_idx(LOOKUP_POSITION as u32);
    channel.output_offsets = vec![0, 1];
    request
}

fn index_entry(k: u8, handle: u8) -> Pair {
    let key = format!(
        "74800000000000002d5f698000000000000001\
         0380000000000000{k:02x}0380000000000000{handle:02x}"
    );

    (hex::decode(key).unwrap(), b"0".to_vec())
}

#[test]
fn matching_entries_are_handed_back_for_tidb_to_look_up() {
    let entries = [index_entry(5, 1), index_entry(20, 3), index_entry(30, 2)];
    let response = select(&lookup_request(), &entries).unwrap();

    assert!(response.chunks.is_empty() && !response.has_error());
    let [output] = response.get_intermediate_outputs() else {
        panic!("{response:?}");
    };
    assert_eq!(
        index_side().print_rows(&output.chunks),
        [["20", "3"], ["30", "2"]]
    );
}

#[test]
fn empty_range_still_has_its_intermediate_output() {
    let response = select(&lookup_request(), &[]).unwrap();

    assert_eq!(response.intermediate_outputs.len(), 1);
}

#[test]
fn malformed_lookup_is_rejected_with_its_cause() {
    let rejection = |damage: fn(&mut DAGRequest)| {
        let mut request = lookup_request();
        damage(&mut request);
        select(&request, &[]).unwrap_err().to_string()
    };

    let error = rejection(|request| request.intermediate_output_channels.clear());
    assert!(error.contains("needs one intermediate output"), "{error}");

    let error = rejection(|request| request.executors[1].clear_parent_idx());
    assert!(error.contains("must be 3, not 2"), "{error}");

    let error = rejection(|request| request.executors[2].set_tp(ExecType::TypeLimit));
    assert!(
        error.contains("must follow an index scan and a table scan"),
        "{error}"
    );
}
