//! The store's CPU time for `select count(*) … where`, against that for the simplest filter on the
//! same cached rows.
//!
//! The speed of a shared machine drifts from second to second. So the two requests of a ratio take
//! turns, and each is charged the CPU time that the store has used meanwhile.

use std::time::{Duration, Instant};

use kvproto::coprocessor::Request;
use kvproto::tikvpb::TikvClient;

use super::line::{Line, Target};
use crate::lab::Lab;
use crate::procfs;
use crate::random::Random;
use crate::target::{SqlTable, Tikv};
use crate::window::Timing;

const SCENARIO: &str = "filters";

const TEXT_CHARS: usize = 72;
/// With this many members, a stored document has 4.5 KB.
const DOCUMENT_MEMBERS: usize = 100;

const BINARY_COLLATION: &str = "utf8mb4_bin";
const CASE_INSENSITIVE_COLLATIONS: [&str; 3] = [
    "utf8mb4_general_ci",
    "utf8mb4_unicode_ci",
    "utf8mb4_0900_ai_ci",
];

/// Words of random letters. The last of them is `word` in every hundredth row.
fn text(handle: u64) -> String {
    let bytes = Random::new(handle).bytes(TEXT_CHARS);
    let mut text = String::from_iter(bytes.iter().map(|byte| match byte % 32 {
        letter @ ..26 => char::from(b'a' + letter),
        _ => ' ',
    }));

    if handle.is_multiple_of(100) {
        text.replace_range(TEXT_CHARS - "word".len().., "word");
    }
    text
}

fn document(handle: u64) -> String {
    let text = text(handle);
    let members = (0..DOCUMENT_MEMBERS).map(|number| format!(r#""member {number}": "{text:.24}""#));

    format!(
        r#"'{{"n": {}, {}}}'"#,
        handle % 10,
        Vec::from_iter(members).join(", ")
    )
}

/// A request that scans a whole table.
struct Scan {
    name: String,
    request: Request,
    rows: u64,
}

struct Tables {
    tikv: Tikv,
    texts: SqlTable,
    documents: SqlTable,
}

impl Tables {
    fn load(lab: &Lab) -> anyhow::Result<Tables> {
        let tikv = Tikv::start(&lab.tokio, &lab.env)?;

        let text_rows = lab.settings.amount(50_000);
        let texts = SqlTable::load(&tikv, 1, "c varchar(72)", text_rows, |handle| {
            format!("'{}'", text(handle))
        })?;
        let documents = SqlTable::load(&tikv, 2, "j json", text_rows / 10, document)?;

        // The restart moves the rows into SSTs.
        let tikv = tikv.restarted(&lab.tokio, &lab.env)?;
        procfs::until_compactions_end(&[tikv.pid()])?;
        Ok(Tables {
            tikv,
            texts,
            documents,
        })
    }

    fn scans(&self, table: &SqlTable, name: &str, executors: &[&str]) -> anyhow::Result<Scan> {
        Ok(Scan {
            name: name.to_owned(),
            request: table.count(&self.tikv.keyspace, executors)?,
            rows: table.rows,
        })
    }

    fn filtered(&self, table: &SqlTable, name: &str, condition: &str) -> anyhow::Result<Scan> {
        self.scans(
            table,
            name,
            &["table_scan", &format!("selection {condition}")],
        )
    }

    fn equality(&self, collation: &str) -> anyhow::Result<Scan> {
        let condition = format!("EQString(c, '{}'): bool collate {collation}", text(0));

        self.filtered(&self.texts, &format!("= with {collation}"), &condition)
    }

    fn like(&self, collation: &str) -> anyhow::Result<Scan> {
        let condition = format!("LikeSig(c, '%word%', 92): bool collate {collation}");

        self.filtered(&self.texts, &format!("LIKE with {collation}"), &condition)
    }

    fn cpu_time_of(&self, client: &TikvClient, scan: &Scan) -> anyhow::Result<Duration> {
        let before = procfs::scheduled_time(self.tikv.pid())?;
        SqlTable::check(scan.rows, &client.coprocessor(&scan.request)?)?;

        Ok(procfs::scheduled_time(self.tikv.pid())?.saturating_sub(before))
    }

    /// Alternates between two scans for `window`, and returns the ratio of their CPU times.
    fn cpu_ratio(&self, scan: &Scan, baseline: &Scan, window: Duration) -> anyhow::Result<f64> {
        let client = TikvClient::new(self.tikv.connections.channel(0));
        let began = Instant::now();

        let mut scan_time = Duration::ZERO;
        let mut baseline_time = Duration::ZERO;
        while baseline_time.is_zero() || began.elapsed() < window {
            scan_time += self.cpu_time_of(&client, scan)?;
            baseline_time += self.cpu_time_of(&client, baseline)?;
        }
        Ok(scan_time.div_duration_f64(baseline_time))
    }

    fn compare(
        &self,
        lab: &mut Lab,
        scan: &Scan,
        baseline: &Scan,
        goal: f64,
    ) -> anyhow::Result<Line> {
        let what = format!("store CPU of a scan: {} ÷ {}", scan.name, baseline.name);
        let line = Line::new(SCENARIO, &what).target(Target::AtMost(goal));

        let ratio = lab.repeat(line.target, |lab, round| {
            let Timing { warmup, window } = lab.settings.round_timing(round);
            let measure = || {
                self.cpu_ratio(scan, baseline, warmup)?;
                self.cpu_ratio(scan, baseline, 2 * window)
            };

            let step = format!("{SCENARIO}: {what}, round {round}");
            lab.progress
                .during(&step, measure, |ratio| format!("{ratio:.2}"))
        })?;
        Ok(line.estimate(ratio, ""))
    }
}

pub(super) fn filters(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let tables = Tables::load(lab)?;
    let Tables {
        texts, documents, ..
    } = &tables;

    let member_is_5 = "EQJson(JsonExtractSig(j, '$.n'): json, CastIntAsJson(5): json): bool";
    let path = tables.filtered(documents, "j->'$.n' = 5", member_is_5)?;
    let validity = tables.filtered(documents, "json_valid(j)", "JsonValidJsonSig(j): bool")?;
    let mut lines = vec![tables.compare(lab, &path, &validity, 1.3)?];

    for filter in [Tables::equality, Tables::like] {
        let binary = filter(&tables, BINARY_COLLATION)?;
        for collation in CASE_INSENSITIVE_COLLATIONS {
            lines.push(tables.compare(lab, &filter(&tables, collation)?, &binary, 1.5)?);
        }
    }

    let backward = tables.scans(texts, "backward", &["table_scan desc"])?;
    let forward = tables.scans(texts, "forward", &["table_scan"])?;
    lines.push(tables.compare(lab, &backward, &forward, 1.6)?);
    Ok(lines)
}
