//! Statements with large plans or large rows, as TiDB itself pushes them down.

use test_tools::mysql::Connection;

use crate::cluster::Cluster;

/// Returns the rows of `t` that pass a condition, which a store must have evaluated.
fn count_in_store(connection: &mut Connection, condition: &str) -> Result<String, String> {
    let query = format!("select count(*) from t where {condition}");

    let plan = connection.run(&format!("explain {query}"));
    let is_pushed_down = plan.iter().any(|operator| match &operator[..] {
        [name, _rows, task, ..] => name.contains("Selection") && task == "cop[tikv]",
        _ => false,
    });
    assert!(is_pushed_down, "TiDB evaluates {condition:.80} itself");

    match connection.query(&query) {
        Ok(mut rows) => Ok(rows.remove(0).remove(0)),
        Err((_code, message)) => Err(format!("{message:.200}")),
    }
}

#[test]
fn guards_accept_what_tikv_accepts() {
    const DEPTH: usize = 300;

    let Some(mut cluster) = Cluster::start() else {
        return;
    };
    let mut connection = cluster.connect();
    connection.run("create table t (a bigint, name varchar(50))");
    connection.run("insert into t values (-1, 'Ada Łukasz'), (1, '1')");

    let numbers = Vec::from_iter((0..130_000).map(|number| number.to_string()));
    let conditions = [
        r"name regexp '^[\\p{L} ]{1,50}$'".to_owned(),
        format!("a not in ({})", numbers.join(",")),
        format!("{} > 0", ["a"; DEPTH].join(" + ")),
        format!(
            "{}name{} = '1'",
            "replace(".repeat(DEPTH),
            ", 'x', 'y')".repeat(DEPTH)
        ),
    ];

    let counts = conditions.map(|condition| count_in_store(&mut connection, &condition));
    let is_one = |count: &Result<String, String>| count.as_deref() == Ok("1");
    assert!(counts.iter().all(is_one), "{counts:#?}");
}

#[test]
fn deep_document_takes_little_memory_in_the_store() {
    const DEPTH: usize = 40;
    const EXTRA_BYTES_MAX: u64 = 80 << 20;

    let Some(mut cluster) = Cluster::start() else {
        return;
    };
    let mut connection = cluster.connect();

    // Every level matches the path, so the 660 KB of the document give a result of 26 MB.
    let elements = vec![r#"{"k":1}"#; 20_000].join(",");
    let document = format!(
        "{}[{elements}]{}",
        r#"{"a":"#.repeat(DEPTH),
        "}".repeat(DEPTH)
    );
    connection.run("create table t (j json)");
    connection.run(&format!("insert into t values ('{document}')"));

    let peak_before = cluster.store.peak_resident_bytes().unwrap();
    let condition = format!("json_length(j->'$**.a') = {DEPTH}");
    assert_eq!(count_in_store(&mut connection, &condition).unwrap(), "1");

    let extra_bytes = cluster.store.peak_resident_bytes().unwrap() - peak_before;
    assert!(extra_bytes <= EXTRA_BYTES_MAX, "{} MiB", extra_bytes >> 20);
}
