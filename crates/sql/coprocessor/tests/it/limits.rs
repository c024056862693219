//! Large statements are accepted, and costly ones are bounded in time and in memory.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use coprocessor::{Job, JobOptions, TurnEnd};
use protobuf::Message as _;
use sql_scripts::{Plan, Table};
use sql_types::Pace;
use tipb::SelectResponse;

use crate::{dag_job, options, pair_of};

/// The default of `storage.max-read-size`.
const DEFAULT_MEMORY_MAX: usize = 512 << 20;

/// A selection with one pushed row, of which the response has only the handle.
fn filter_job(columns: &str, condition: &str, row: &str, memory_max: usize) -> Job {
    let table = Table::parse(&format!("id bigint handle, {columns}"));
    let selection = format!("selection {condition}");
    let plan = Plan::parse(&table, ["table_scan", &selection, "projection id"]);

    let options = JobOptions {
        memory_max,
        ..options()
    };
    let mut job = dag_job(&plan.request, options).unwrap();
    let (key, value) = pair_of(&table, &format!("1, {row}"));
    job.push(&key, &value, 1);
    job
}

/// Returns whether the row has passed, or the error.
fn finish(job: Job) -> Result<bool, String> {
    let response = SelectResponse::parse_from_bytes(&job.finish().unwrap().data).unwrap();

    match response.error.as_ref() {
        Some(error) => Err(error.get_msg().to_owned()),
        None => Ok(!response.chunks.is_empty()),
    }
}

fn passes(columns: &str, condition: &str, row: &str) -> Result<bool, String> {
    finish(filter_job(columns, condition, row, DEFAULT_MEMORY_MAX))
}

fn list(count: usize, item: impl Fn(usize) -> String) -> String {
    Vec::from_iter((0..count).map(item)).join(",")
}

/// Searches an array of arrays for each of their elements, which takes quadratic time.
const CONTAINS_ALL: &str = "JsonContainsSig(a, JsonExtractSig(a, '$[*][0]'): json): bigint";

fn array_of_arrays(length: usize) -> String {
    format!("'[{}]'", list(length, |number| format!("[{number}]")))
}

/// One row each that takes far longer than a time slice: its columns, condition and values.
fn slow_filters() -> Vec<(&'static str, &'static str, String)> {
    let text = "ab".repeat(40_000);

    vec![
        ("a json", CONTAINS_ALL, array_of_arrays(3000)),
        (
            "a text, b text",
            "LikeSig(a, b, 92): bool collate utf8mb4_general_ci",
            format!("'{text}', '%{}_c%'", &text[..4000]),
        ),
        (
            "a text, b text",
            "RegexpLikeSig(a, b): bool collate utf8mb4_bin",
            format!("'{text}', '\\\\pL{{900}}c'"),
        ),
        (
            "a text, b text",
            "RegexpLikeSig(a, b): bool collate utf8mb4_general_ci",
            format!("'a', '{}'", "[ -\u{10ffff}]".repeat(3)),
        ),
        (
            "a text",
            "EQString(Replace(a, 'a', a): text, a): bool collate utf8mb4_unicode_ci",
            format!("'{}'", "a".repeat(12_000)),
        ),
    ]
}

#[test]
fn slow_row_leaves_the_shared_thread_and_stops_when_it_is_cancelled() {
    for (columns, condition, row) in slow_filters() {
        let mut job = filter_job(columns, condition, &row, DEFAULT_MEMORY_MAX);
        job.end_input();

        let shared = Pace::Shared(options().clock);
        let mut ends = std::iter::repeat_with(|| job.run_turn(&shared).unwrap());
        let end = ends.find(|end| *end != TurnEnd::Paused);
        assert_eq!(end, Some(TurnEnd::NeedsOwnThread), "{condition}");

        let cancelled = Pace::OwnThread(options().clock, Arc::new(AtomicBool::new(true)));
        assert_eq!(job.run_turn(&cancelled), Ok(TurnEnd::Paused), "{condition}");
    }
}

#[test]
fn interrupted_batches_have_the_rows_and_warnings_of_whole_ones() {
    let table = Table::parse("id bigint handle, a json");
    let warns = "IntIsNull(IntDivideInt(id, 0): bigint): bool";
    let selection = format!("selection {warns}, {CONTAINS_ALL}");
    let aggregation = format!("hash_aggregation Sum(id): decimal(41,0) by {CONTAINS_ALL}");
    let plan = Plan::parse(&table, ["table_scan", &selection, &aggregation]);

    let mut job = dag_job(&plan.request, options()).unwrap();
    for id in 1..=30 {
        let (key, value) = pair_of(&table, &format!("{id}, {}", array_of_arrays(400)));
        job.push(&key, &value, 1);
    }

    let mut pauses = 0;
    let shared = Pace::Shared(options().clock);
    while job.run_turn(&shared).unwrap() == TurnEnd::Paused {
        pauses += 1;
    }
    assert!(pauses >= 2, "{pauses}");

    let response = SelectResponse::parse_from_bytes(&job.finish().unwrap().data).unwrap();
    assert_eq!(plan.print_rows(&response.chunks), [["465", "1"]]);
    assert_eq!(response.get_warning_count(), 30);
}

/// 40 nested objects around a large array. Each of them matches `$**.a`, which gives 26 MB.
fn deep_document() -> String {
    let array = list(20_000, |_| "{\"k\":1}".to_owned());

    format!("'{}[{array}]{}'", "{\"a\":".repeat(40), "}".repeat(40))
}

const LENGTH_OF_MATCHES: &str =
    "EQInt(JsonLengthSig(JsonExtractSig(a, '$**.a'): json): bigint, 40): bool";

#[test]
fn deep_document_takes_about_the_memory_of_its_result() {
    let job = filter_job(
        "a json",
        LENGTH_OF_MATCHES,
        &deep_document(),
        DEFAULT_MEMORY_MAX,
    );

    let allocations = allocation_counter::measure(|| assert_eq!(finish(job), Ok(true)));
    assert!(allocations.bytes_max < 80 << 20, "{allocations:?}");
}

#[test]
fn result_beyond_the_limit_fails_before_it_is_allocated() {
    const MEMORY_MAX: usize = 8 << 20;
    let text = format!("'{}'", "a".repeat(100_000));
    let many = list(200, |_| "a".to_owned());

    for (columns, condition, row) in [
        ("a json", LENGTH_OF_MATCHES.to_owned(), deep_document()),
        (
            "a json",
            format!("JsonArraySig({many}): json"),
            deep_document(),
        ),
        (
            "a json",
            format!("JsonMergeSig({many}): json"),
            deep_document(),
        ),
        (
            "a bigint",
            "Space(a): text".to_owned(),
            "16000000".to_owned(),
        ),
        ("a text", format!("Concat({many}): text"), text.clone()),
        (
            "a text",
            "Replace(a, 'a', a): text".to_owned(),
            text.clone(),
        ),
        (
            "a text",
            "RegexpReplaceSig(a, 'a', a): text".to_owned(),
            text,
        ),
    ] {
        let job = filter_job(columns, &condition, &row, MEMORY_MAX);

        let allocations = allocation_counter::measure(|| {
            let error = finish(job).unwrap_err();
            assert!(error.contains("storage.max-read-size"), "{error}");
        });
        // A buffer that grows is copied into one of twice its size.
        let bytes_max = 4 * MEMORY_MAX as u64;
        assert!(
            allocations.bytes_max < bytes_max,
            "{condition:.40}: {allocations:?}"
        );
    }
}

#[test]
fn nodes_keep_no_copies_of_a_large_value() {
    let text = format!("'{}'", "a".repeat(1 << 20));

    for term in ["LikeSig(a, '%x%', 92)", "InString(a, 'x', 'y')"] {
        let conditions = list(50, |_| {
            format!("UnaryNotInt({term}: bool collate utf8mb4_general_ci): bool")
        });
        let job = filter_job("a text", &conditions, &text, DEFAULT_MEMORY_MAX);

        let allocations = allocation_counter::measure(|| assert_eq!(finish(job), Ok(true)));
        assert!(allocations.bytes_max < 16 << 20, "{term}: {allocations:?}");
    }
}

#[test]
fn groups_take_no_more_memory_in_one_turn_than_the_job_has_announced() {
    const UNANNOUNCED_BYTES_MAX: u64 = 16 << 20;
    let table = Table::parse("id bigint handle");
    let constant = format!("'{}'", "a".repeat(1 << 20));

    for executor in [
        format!("hash_aggregation Max({constant}): text by id"),
        format!("hash_aggregation by id, {constant}"),
        format!("top_n 100 by {constant}, id"),
    ] {
        let plan = Plan::parse(&table, ["table_scan", &executor]);
        let mut job = dag_job(&plan.request, options()).unwrap();
        for id in 0..32 {
            let (key, value) = pair_of(&table, &id.to_string());
            job.push(&key, &value, 1);
        }

        let shared = Pace::Shared(options().clock);
        let allocations = allocation_counter::measure(|| {
            let end = job.run_turn(&shared).unwrap();
            assert!(matches!(end, TurnEnd::Paused | TurnEnd::NeedsOwnThread));
        });
        assert!(
            allocations.bytes_max < UNANNOUNCED_BYTES_MAX,
            "{executor:.30}"
        );
    }
}

#[test]
fn groups_of_a_long_match_are_replaced() {
    let text = format!("'{}'", "a".repeat(5 << 20));
    let replaced = r"RegexpReplaceSig(a, '(\\pL+) ?(\\pL*) ?(\\pL*)', '\\1'): text";

    assert_eq!(
        passes("a text", &format!("EQString(a, {replaced}): bool"), &text),
        Ok(true)
    );
}

#[test]
fn long_list_after_not_in_is_accepted() {
    let numbers = list(130_000, |number| number.to_string());
    let condition = format!("UnaryNotInt(InInt(a, {numbers}): bool): bool");

    assert_eq!(passes("a bigint", &condition, "129999"), Ok(false));
    assert_eq!(passes("a bigint", &condition, "130000"), Ok(true));
}

/// Each form has its own frames, which must fit the stack of a thread.
#[test]
fn nesting_that_tikv_accepts_is_accepted() {
    const DEPTH: usize = 1000;

    for (columns, row, opening, closing) in [
        ("a bigint", "1", "PlusInt(", ", a): bigint"),
        ("a bigint", "1", "IfInt(a, ", ", 0): bigint"),
        ("a text", "'1'", "Replace(", ", 'x', 'y'): text"),
    ] {
        let condition = format!("{}a{}", opening.repeat(DEPTH), closing.repeat(DEPTH));

        // Only the parser of the notation needs the larger stack.
        let builder = std::thread::Builder::new().stack_size(64 << 20);
        let parse = move || filter_job(columns, &condition, row, DEFAULT_MEMORY_MAX);
        #[expect(
            clippy::disallowed_methods,
            reason = "only a thread can have such a stack"
        )]
        let job = builder.spawn(parse).unwrap().join().unwrap();
        assert_eq!(finish(job), Ok(true), "{opening}");
    }
}
