//! What must never happen in a run, and how often it has.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::console;
use crate::state::Directory;

/// So many problems of each kind are saved at once, printed, and described in the report.
const DESCRIBED_MAX: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Problem {
    WrongValue,
    OutOfMemory,
    /// A server has exited by itself, for another reason than its memory limit.
    Exit,
    /// The watch has ended, or has not caught up.
    Watch,
    /// The log backup has left out commits, has a gap, or ends before the run.
    LogDefect,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Problems {
    counts: BTreeMap<Problem, u64>,
    pub(crate) descriptions: Vec<String>,
}

impl Problems {
    pub(crate) fn add(&mut self, problem: Problem, description: String) {
        let count = self.counts.entry(problem).or_default();
        *count += 1;

        if *count <= DESCRIBED_MAX {
            self.descriptions.push(description);
        }
    }

    pub(crate) fn count(&self, problem: Problem) -> u64 {
        self.counts.get(&problem).copied().unwrap_or(0)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }
}

/// Collects the problems of all tasks, and keeps them on disk, where a kill cannot erase them.
pub(crate) struct ProblemLog {
    directory: Arc<Directory>,
    problems: Mutex<Problems>,
}

impl ProblemLog {
    pub(crate) fn new(directory: Arc<Directory>, problems: Problems) -> ProblemLog {
        ProblemLog {
            directory,
            problems: Mutex::new(problems),
        }
    }

    pub(crate) fn report(&self, problem: Problem, description: &str) {
        let mut problems = self.problems.lock();
        problems.add(problem, description.to_owned());

        // Millions of rows may be wrong. The rest of them is saved at the end of the step.
        if problems.count(problem) > DESCRIBED_MAX {
            return;
        }

        // If the disk keeps failing, the save at the end of the step ends the run.
        if let Err(error) = self.directory.save_problems(&problems) {
            console::print_error(&error);
        }
        console::notice(&format!("PROBLEM: {description}"));
    }

    pub(crate) fn count(&self, problem: Problem) -> u64 {
        self.problems.lock().count(problem)
    }

    /// Saves all problems, and returns them.
    pub(crate) fn save(&self) -> anyhow::Result<Problems> {
        let problems = self.problems.lock();
        self.directory.save_problems(&problems)?;

        Ok(problems.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::Settings;

    #[test]
    fn problem_is_on_disk_before_its_step_ends() {
        let home = tempfile::tempdir().unwrap();
        let directory = Arc::new(Directory::lock(home.path()).unwrap());
        let state = directory.open_state(&Settings::of(&[])).unwrap();

        let log = ProblemLog::new(Arc::clone(&directory), state.problems);
        log.report(Problem::WrongValue, "a row is lost");

        let reopened = directory.open_state(&Settings::of(&[])).unwrap();
        assert_eq!(reopened.problems.count(Problem::WrongValue), 1);
        assert_eq!(reopened.problems.descriptions, ["a row is lost"]);
    }
}
