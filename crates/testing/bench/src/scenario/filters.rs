//! The store's CPU time for `select count(*) … where`, against that for the simplest filter on the
//! same cached rows.

use std::rc::Rc;

use futures::FutureExt as _;
use kvproto::tikvpb::TikvClient;

use super::line::{Line, Target};
use super::loads;
use crate::lab::{Lab, Load};
use crate::load;
use crate::random::Random;
use crate::sample::Sample;
use crate::target::{SqlTable, Tikv};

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

struct Tables {
    tikv: Rc<Tikv>,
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
        let tikv = Rc::new(tikv.restarted(&lab.tokio, &lab.env)?);
        crate::procfs::until_compactions_end(&[tikv.pid()])?;
        Ok(Tables {
            tikv,
            texts,
            documents,
        })
    }

    /// Scans the whole table, one request at a time.
    fn scans(
        &self,
        table: &SqlTable,
        name: &str,
        executors: &[&str],
    ) -> anyhow::Result<Load<'static>> {
        let tikv = self.tikv.clone();
        let request = table.count(&tikv.keyspace, executors)?;
        let rows = table.rows;

        Ok(Load::new(name.to_owned(), move |timing| {
            let stubs = tikv.connections.stubs(TikvClient::new);
            let request = request.clone();
            let scan = move |number, _: &mut Random| {
                let call = loads::of(&stubs, number).coprocessor_async(&request);
                loads::response(call).map(move |response| SqlTable::check(rows, &response?))
            };

            load::closed_loop(&tikv.connections, 1, timing, Some(tikv.pid()), scan)
        }))
    }

    fn filtered(
        &self,
        table: &SqlTable,
        name: &str,
        condition: &str,
    ) -> anyhow::Result<Load<'static>> {
        self.scans(
            table,
            name,
            &["table_scan", &format!("selection {condition}")],
        )
    }

    fn equality(&self, collation: &str) -> anyhow::Result<Load<'static>> {
        let condition = format!("EQString(c, '{}'): bool collate {collation}", text(0));

        self.filtered(&self.texts, &format!("= with {collation}"), &condition)
    }

    fn like(&self, collation: &str) -> anyhow::Result<Load<'static>> {
        let condition = format!("LikeSig(c, '%word%', 92): bool collate {collation}");

        self.filtered(&self.texts, &format!("LIKE with {collation}"), &condition)
    }
}

fn compare(lab: &mut Lab, load: &Load<'_>, baseline: &Load<'_>, goal: f64) -> anyhow::Result<Line> {
    let what = format!("store CPU of a scan: {} ÷ {}", load.name, baseline.name);
    let line = Line::new(SCENARIO, what).target(Target::AtMost(goal));

    let cpu = |sample: &Sample| sample.server_cpu_us_per_op().unwrap_or(f64::NAN);
    lab.compare(line, load, baseline, cpu)
}

pub(super) fn filters(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let tables = Tables::load(lab)?;
    let Tables {
        texts, documents, ..
    } = &tables;

    let member_is_5 = "EQJson(JsonExtractSig(j, '$.n'): json, CastIntAsJson(5): json): bool";
    let path = tables.filtered(documents, "j->'$.n' = 5", member_is_5)?;
    let validity = tables.filtered(documents, "json_valid(j)", "JsonValidJsonSig(j): bool")?;
    let mut lines = vec![compare(lab, &path, &validity, 1.3)?];

    for filter in [Tables::equality, Tables::like] {
        let binary = filter(&tables, BINARY_COLLATION)?;
        for collation in CASE_INSENSITIVE_COLLATIONS {
            lines.push(compare(lab, &filter(&tables, collation)?, &binary, 1.5)?);
        }
    }

    let backward = tables.scans(texts, "backward", &["table_scan desc"])?;
    let forward = tables.scans(texts, "forward", &["table_scan"])?;
    lines.push(compare(lab, &backward, &forward, 1.6)?);
    Ok(lines)
}
