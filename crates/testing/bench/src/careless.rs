//! The careless clients at their harmful sizes: each case alone, and then all at once.
//!
//! It is not a scenario, because it has one round, and because a missed goal fails the run.

use test_cluster::careless::{Case, HARMFUL_SIZES, Trial};

use crate::{Progress, procfs};

/// Careless clients that run at once against one cluster.
#[derive(Debug)]
pub struct Group {
    /// The name that selects the group.
    pub name: String,
    cases: Vec<(Case, usize)>,
}

/// Returns the groups, in the order in which they run.
pub fn groups() -> Vec<Group> {
    let mut groups = Vec::new();

    for &(case, size) in HARMFUL_SIZES {
        groups.push(Group {
            name: format!("{case:?}"),
            cases: vec![(case, size)],
        });
    }

    groups.push(Group {
        name: "AllAtOnce".to_owned(),
        cases: HARMFUL_SIZES.to_vec(),
    });
    groups
}

impl Group {
    /// Runs the clients against new servers.
    ///
    /// # Errors
    ///
    /// Fails if the servers do not start, or if they reject the data that a case needs.
    pub fn run(&self, progress: Progress) -> anyhow::Result<Trial> {
        procfs::raise_file_limit();

        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build()?;

        let verdict = |trial: &Trial| {
            let is_met = trial.problems().is_empty();
            String::from(if is_met { "met" } else { "MISSED" })
        };
        let run = || runtime.block_on(Trial::run(&self.cases));

        progress.during(&self.name, run, verdict)
    }
}
