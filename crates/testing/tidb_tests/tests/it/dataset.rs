//! Random rows for a table, against which a test compares what the table holds later.

use std::path::Path;

use runtime::Rng;

use test_tools::mysql::Rows;

/// The definition of a table that takes a [`Dataset`].
pub(crate) const COLUMNS: &str = "(id int primary key, k int, v varchar(400), key (k))";

/// A store keeps a row of up to 255 bytes in the write column family, and a longer row in the
/// default one. With two hexadecimal digits for each random byte, both kinds occur.
const RANDOM_BYTES_MAX: u64 = 200;

pub(crate) struct Dataset {
    /// Ordered by `id`.
    rows: Rows,
}

impl Dataset {
    pub(crate) fn generate(seed: u64, row_count: usize) -> Dataset {
        let rng = Rng::from_seed(seed);

        let mut rows = Rows::new();
        for id in 1..=row_count {
            let k = rng.below(1000);
            let mut random_bytes = vec![0; 1 + rng.below(RANDOM_BYTES_MAX) as usize];
            rng.fill(&mut random_bytes);
            rows.push(vec![
                id.to_string(),
                k.to_string(),
                hex::encode(random_bytes),
            ]);
        }

        Dataset { rows }
    }

    /// Writes the rows to a CSV file in `directory`, and returns the statement that imports it.
    pub(crate) fn prepare_import(&self, table: &str, directory: &Path) -> String {
        let lines = Vec::from_iter(self.rows.iter().map(|row| row.join(",")));
        let file = directory.join(format!("{table}.csv"));
        std::fs::write(&file, lines.join("\n")).unwrap();

        format!("import into {table} from '{}'", file.display())
    }

    /// Returns the statement that inserts the rows in one transaction.
    pub(crate) fn insert_statement(&self, table: &str) -> String {
        let tuples = Vec::from_iter(
            self.rows
                .iter()
                .map(|row| format!("('{}')", row.join("','"))),
        );

        format!("insert into {table} values {}", tuples.join(","))
    }

    /// Fails unless `found` is exactly these rows, ordered by `id`.
    #[track_caller]
    pub(crate) fn assert_matches(&self, table: &str, found: &Rows) {
        for (found_row, loaded_row) in found.iter().zip(&self.rows) {
            assert_eq!(found_row, loaded_row, "a row of {table}");
        }

        assert_eq!(found.len(), self.rows.len(), "the row count of {table}");
    }
}

/// Returns the query whose result [`Dataset::assert_matches`] takes.
pub(crate) fn select_all(table: &str) -> String {
    format!("select id, k, v from {table} order by id")
}
