//! A workload that ingests SSTs: `tikv-ctl import` loads one small file of new keys after another.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use anyhow::ensure;
use parking_lot::Mutex;
use test_cluster::binaries;
use tokio::task::{JoinSet, spawn_blocking};

use crate::cluster::Cluster;

const PREFIX: &str = "import/";
const PAIRS: usize = 10;

/// The numbers of the imports that have succeeded.
#[derive(Clone, Default)]
pub(crate) struct Imports(Arc<Mutex<Vec<usize>>>);

/// Returns the lines of a file as `export` writes them. The values go to both column families.
fn lines(import: usize) -> impl Iterator<Item = String> {
    (0..PAIRS).map(move |pair| {
        let value = format!("{import}.").repeat(1 + 40 * pair);
        format!(r#"{{"key":"{PREFIX}{import}/{pair}","value":"{value}"}}"#)
    })
}

impl Imports {
    /// Adds the importing task to `tasks`. An import may fail because of a fault.
    pub(crate) fn start(
        &self,
        (cluster, home): (&Cluster, &Path),
        tasks: &mut JoinSet<()>,
    ) -> anyhow::Result<()> {
        let (ctl, pd) = (binaries::tikv_ctl()?, cluster.pd_endpoints().join(","));
        let (file, done) = (home.join("import.jsonl"), self.clone());
        tasks.spawn(async move {
            for import in 0..usize::MAX {
                let (mut command, file) = (Command::new(&ctl), file.clone());
                command.args(["--pd", &pd, "--timeout", "1s", "import"]);
                let run = move || {
                    std::fs::write(&file, Vec::from_iter(lines(import)).join("\n"))?;
                    command.arg(file).output()
                };
                if matches!(spawn_blocking(run).await, Ok(Ok(it)) if it.status.success()) {
                    done.0.lock().push(import);
                }
            }
        });
        Ok(())
    }

    pub(crate) fn succeeded(&self) -> u64 {
        self.0.lock().len() as u64
    }

    /// Fails unless the leaders have every pair of every import that has succeeded.
    pub(crate) fn verify(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let expected = Vec::from_iter(self.0.lock().iter().copied().flat_map(lines));
        let export = ["export", "-", "--format", "jsonl", "--prefix", PREFIX];
        let found = String::from_utf8(cluster.ctl_checked(&export)?)?;
        let found = BTreeSet::from_iter(found.lines());
        let lost = expected.iter().find(|it| !found.contains(it.as_str()));
        ensure!(lost.is_none(), "an imported pair is lost: {lost:?}");
        Ok(())
    }
}
