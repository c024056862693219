//! Counts the tests that passed, failed or were skipped, from the output of the test programs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

/// A test that did not run, or not all of it. `test_tools::skip` writes the line for it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Skip {
    /// The program and the name of the test.
    test: String,
    /// What the machine lacks.
    need: String,
    advice: String,
}

impl Skip {
    fn parse(job: &str, line: &str) -> Option<Skip> {
        let (test, reason) = line.strip_prefix("SKIPPED ")?.split_once(": needs ")?;
        let (need, advice) = reason.split_once(": ")?;

        Some(Skip {
            test: format!("{job}: {test}"),
            need: need.to_owned(),
            advice: advice.to_owned(),
        })
    }
}

/// The beginning of the last line of libtest.
const RESULT_LINE: &str = "test result: ";

/// How much of a panic the summary repeats. The log of the program has all of it.
const PANIC_LINES: usize = 4;
const PANIC_LINE_CHARS: usize = 300;

/// Returns the name and the beginning of the panic of each failed test in `output`.
fn failures(job: &str, output: &str) -> Vec<String> {
    let mut failures = Vec::new();

    // libtest prints the captured output of each failed test under `---- NAME stdout ----`.
    for section in output.split("\n---- ").skip(1) {
        let Some((test, captured)) = section.split_once(" stdout ----") else {
            continue;
        };

        let mut failure = format!("== failed: {job}: {test}\n");
        let panic = captured
            .lines()
            .skip_while(|line| !line.contains(" panicked at "));
        for line in panic.take_while(|line| !line.is_empty()).take(PANIC_LINES) {
            let _ = writeln!(failure, "    {line:.PANIC_LINE_CHARS$}");
        }
        failures.push(failure);
    }

    // A program that has crashed names no test.
    if failures.is_empty() {
        failures.push(format!("== failed: {job}\n"));
    }
    failures
}

/// The result of one or more test programs.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Outcome {
    /// libtest counts a skipped test as passed, and so does this number.
    not_failed: usize,
    failed: usize,
    failures: Vec<String>,
    skips: BTreeSet<Skip>,
}

impl Outcome {
    /// Returns the outcome of a program that did not reach its end.
    pub(super) fn failure(reason: &str) -> Outcome {
        Outcome {
            failed: 1,
            failures: vec![format!("== failed: {reason}\n")],
            ..Outcome::default()
        }
    }

    /// Returns how many tests have passed or failed, if libtest has reached its end in `output`.
    pub(super) fn finished_tests(output: &str) -> Option<usize> {
        let counts = output.lines().rfind(|line| line.starts_with(RESULT_LINE))?;

        Some(count_before(counts, " passed") + count_before(counts, " failed"))
    }

    /// Reads the output of the program `job`.
    pub(super) fn parse(job: &str, output: &str, has_succeeded: bool) -> Outcome {
        let mut outcome = Outcome::default();
        let mut is_libtest = false;

        for line in output.lines() {
            outcome.skips.extend(Skip::parse(job, line));

            if let Some(counts) = line.strip_prefix(RESULT_LINE) {
                is_libtest = true;
                outcome.not_failed += count_before(counts, " passed");
                outcome.failed += count_before(counts, " failed");
            }
        }

        if !has_succeeded {
            // The program may have crashed before its result line.
            outcome.failed = outcome.failed.max(1);
            outcome.failures = failures(job, output);
        } else if !is_libtest {
            // An example that checks itself is one test.
            outcome.not_failed = 1;
        }
        outcome
    }

    pub(super) fn add(&mut self, other: Outcome) {
        self.not_failed += other.not_failed;
        self.failed += other.failed;
        self.failures.extend(other.failures);
        self.skips.extend(other.skips);
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failed > 0
    }

    pub(super) fn verdict(&self) -> &'static str {
        if self.has_failed() {
            "FAILED"
        } else if self.skips.len() >= self.not_failed {
            "skipped"
        } else {
            "ok"
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.not_failed + self.failed == 0
    }

    /// Returns the needs for which tests were skipped, except the `expected` ones.
    pub(super) fn unexpected_needs(&self, expected: &BTreeSet<&str>) -> BTreeSet<&str> {
        let needs = self.skips.iter().map(|skip| skip.need.as_str());

        needs.filter(|need| !expected.contains(need)).collect()
    }

    /// Returns the skipped tests under their reasons, the failed ones, and the closing line.
    pub(super) fn summary(&self) -> String {
        let mut by_reason: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        for skip in &self.skips {
            let reason = (&skip.need, &skip.advice);
            by_reason.entry(reason).or_default().push(&skip.test);
        }

        let mut text = String::new();
        for ((need, advice), tests) in &by_reason {
            let _ = writeln!(text, "== skipped without {need}: {advice}");
            for test in tests {
                let _ = writeln!(text, "    {test}");
            }
        }

        // A CI system often shows only the end of the output.
        text.push_str(&self.failures.concat());

        // A test may lack several things.
        let skipped_tests: BTreeSet<_> = by_reason.values().flatten().collect();
        let skipped = skipped_tests.len();
        let passed = self.not_failed.saturating_sub(skipped);

        format!(
            "{text}{passed} passed, {} failed, {skipped} skipped",
            self.failed
        )
    }
}

/// Returns the number that precedes `word` in a result line, as in `ok. 12 passed; 0 failed`.
fn count_before(counts: &str, word: &str) -> usize {
    let before = counts.split_once(word).map_or("", |(before, _)| before);
    let number = before.rsplit(' ').next().unwrap_or_default();

    number.parse().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITH_SKIPS: &str = "\
test soak ...
SKIPPED soak: needs GO_TPC: set it
SKIPPED soak: needs TIDB_SERVER: set it
ok
SKIPPED disk::full: needs mount: run as root
test result: ok. 12 passed; 0 failed; 0 ignored
";

    #[test]
    fn skipped_test_counts_once_and_not_as_passed() {
        let mut outcome = Outcome::parse("a it", WITH_SKIPS, true);
        let failure = "test result: FAILED. 3 passed; 2 failed; 0 ignored";
        outcome.add(Outcome::parse("b unit", failure, false));

        let expected = "\
== skipped without GO_TPC: set it
    a it: soak
== skipped without TIDB_SERVER: set it
    a it: soak
== skipped without mount: run as root
    a it: disk::full
== failed: b unit
13 passed, 2 failed, 2 skipped";
        assert_eq!(outcome.summary(), expected);
    }

    #[test]
    fn summary_repeats_the_panic_of_each_failed_test() {
        let output = "\
failures:

---- disk::full stdout ----
a line of a log

thread 'disk::full' panicked at disk.rs:7:5:
no space

---- latch stdout ----
thread 'latch' panicked at latch.rs:1:1:
first
second
third
fourth
test result: FAILED. 1 passed; 2 failed; 0 ignored";

        let expected = "\
== failed: a it: disk::full
    thread 'disk::full' panicked at disk.rs:7:5:
    no space
== failed: a it: latch
    thread 'latch' panicked at latch.rs:1:1:
    first
    second
    third
1 passed, 2 failed, 0 skipped";
        assert_eq!(Outcome::parse("a it", output, false).summary(), expected);
    }

    #[test]
    fn skip_for_another_need_is_unexpected() {
        let outcome = Outcome::parse("a it", WITH_SKIPS, true);
        let expected = BTreeSet::from(["GO_TPC", "TIDB_SERVER", "MINIO"]);

        assert_eq!(
            outcome.unexpected_needs(&expected),
            BTreeSet::from(["mount"])
        );
    }

    #[test]
    fn program_without_a_result_line_is_one_test() {
        let summary = |has_succeeded| Outcome::parse("a", "output", has_succeeded).summary();

        assert_eq!(summary(true), "1 passed, 0 failed, 0 skipped");
        assert_eq!(
            summary(false),
            "== failed: a\n0 passed, 1 failed, 0 skipped"
        );
    }
}
