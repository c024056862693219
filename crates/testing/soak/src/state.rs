//! What a run keeps in its directory, so that it can stop and go on.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use runtime::Rng;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cluster::LogBackup;
use crate::flags::Settings;
use crate::load::Problems;
use crate::monitor::{Sample, Summary, Totals};
use crate::plan::Step;

const LOCK: &str = "lock";
const STATE: &str = "state.json";
const PROBLEMS: &str = "problems.json";
const SAMPLES: &str = "samples.jsonl";

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct State {
    pub(crate) settings: Settings,
    /// It determines the values, and identifies the run in the cluster.
    pub(crate) seed: u64,
    /// Whether the cluster has the key with that seed.
    pub(crate) has_claimed_prefix: bool,
    /// The steps that have ended, in their order.
    pub(crate) finished: Vec<(Step, Summary)>,
    pub(crate) totals: Totals,
    pub(crate) log_backup: LogBackup,
    /// Whether the program was ever killed before it had saved its ledger. The run then cannot
    /// tell a row that the cluster has lost from one that a forgotten write has deleted.
    pub(crate) was_killed: bool,
    /// The problems have a file of their own, which is also written during a step.
    #[serde(skip)]
    pub(crate) problems: Problems,
}

impl State {
    pub(crate) fn new(settings: Settings) -> State {
        State {
            settings,
            seed: Rng::from_os().u64(),
            has_claimed_prefix: false,
            finished: Vec::new(),
            totals: Totals::default(),
            log_backup: LogBackup::default(),
            was_killed: false,
            problems: Problems::default(),
        }
    }

    pub(crate) fn summary(&self, wanted: Step) -> Option<&Summary> {
        let mut finished = self.finished.iter();

        finished.find_map(|(step, summary)| (*step == wanted).then_some(summary))
    }

    /// Returns the operations per second of the last step that has saturated the cluster.
    pub(crate) fn peak_rate(&self) -> Option<f64> {
        let peak = self.summary(Step::Peak).or(self.summary(Step::FirstPeak));

        peak.map(Summary::rate)
    }
}

/// The directory of a run. No other run uses it while this exists.
pub(crate) struct Directory {
    root: PathBuf,
    _lock: File,
}

impl Directory {
    /// Creates the directory if it is missing. Fails if it has other files than those of a run.
    pub(crate) fn lock(path: &Path) -> anyhow::Result<Directory> {
        let shown = path.display();
        fs::create_dir_all(path).with_context(|| format!("failed to create {shown}"))?;
        let root = fs::canonicalize(path)?;

        // A run removes some of its subdirectories, so they must all be its own.
        let is_empty =
            fs::read_dir(&root)?.all(|entry| entry.is_ok_and(|entry| entry.file_name() == LOCK));
        ensure!(
            is_empty || root.join(STATE).exists(),
            "{shown} has other files: pass an empty directory as --dir"
        );

        let lock = File::create(root.join(LOCK))?;
        ensure!(lock.try_lock().is_ok(), "another run is using {shown}");

        Ok(Directory { root, _lock: lock })
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Returns the state of the run in this directory, or of a new one.
    pub(crate) fn open_state(&self, settings: &Settings) -> anyhow::Result<State> {
        let Some(mut state) = self.read_json::<State>(STATE)? else {
            let state = State::new(settings.clone());
            self.save_state(&state)?;
            return Ok(state);
        };
        state.problems = self.read_json(PROBLEMS)?.unwrap_or_default();

        // A wrong destination shows only when the log starts, after the fill.
        if state.summary(Step::StartLog).is_none() {
            state.settings.given.log_destination = settings.given.log_destination.clone();
        }

        // Before its claim, the run has written nothing, so the user can correct any flag.
        if state.has_claimed_prefix {
            check_same_settings(&state.settings, settings)?;
        }
        state.settings = settings.clone();
        Ok(state)
    }

    pub(crate) fn save_state(&self, state: &State) -> anyhow::Result<()> {
        self.replace(STATE, &serde_json::to_vec_pretty(state)?)
    }

    pub(crate) fn save_problems(&self, problems: &Problems) -> anyhow::Result<()> {
        self.replace(PROBLEMS, &serde_json::to_vec_pretty(problems)?)
    }

    pub(crate) fn add_sample(&self, sample: &Sample) -> anyhow::Result<()> {
        // The line break comes first, so that it also ends a line that a kill has cut short.
        let line = format!("\n{}", serde_json::to_string(sample)?);

        let mut file = File::options()
            .create(true)
            .append(true)
            .open(self.path(SAMPLES))?;
        Ok(file.write_all(line.as_bytes())?)
    }

    pub(crate) fn samples(&self) -> anyhow::Result<Vec<Sample>> {
        let bytes = self.read(SAMPLES)?.unwrap_or_default();
        let lines = bytes.split(|byte| *byte == b'\n');

        Ok(Vec::from_iter(
            lines.filter_map(|line| serde_json::from_slice(line).ok()),
        ))
    }

    /// Returns `None` if the file does not exist.
    pub(crate) fn read(&self, name: &str) -> anyhow::Result<Option<Vec<u8>>> {
        match fs::read(self.path(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            bytes => Ok(Some(
                bytes.with_context(|| format!("failed to read {name}"))?,
            )),
        }
    }

    fn read_json<T: DeserializeOwned>(&self, name: &str) -> anyhow::Result<Option<T>> {
        let Some(json) = self.read(name)? else {
            return Ok(None);
        };

        let parsed = serde_json::from_slice(&json)
            .with_context(|| format!("failed to parse {}", self.path(name).display()))?;
        Ok(Some(parsed))
    }

    /// Writes a file atomically.
    pub(crate) fn replace(&self, name: &str, bytes: &[u8]) -> anyhow::Result<()> {
        let staged = self.path(&format!("{name}.staged"));

        let write = || {
            let mut file = File::create(&staged)?;
            file.write_all(bytes)?;
            file.sync_all()?;

            fs::rename(&staged, self.path(name))
        };
        write().with_context(|| format!("failed to write {}", self.path(name).display()))
    }
}

/// Removes a directory that may be missing.
pub(crate) fn remove_directory(path: &Path) -> anyhow::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result.with_context(|| format!("failed to remove {}", path.display())),
    }
}

fn check_same_settings(stored: &Settings, given: &Settings) -> anyhow::Result<()> {
    let stored = serde_json::to_value(stored)?;
    let given = serde_json::to_value(given)?;

    for (flag, value) in stored.as_object().into_iter().flatten() {
        ensure!(
            given[flag] == *value,
            "the run in this directory has --{flag} {value}, and not {}: repeat its flags to go \
             on, or pass another --dir",
            given[flag]
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_goes_on_only_with_its_own_flags() {
        let home = tempfile::tempdir().unwrap();
        let directory = Directory::lock(home.path()).unwrap();

        let mut state = directory.open_state(&Settings::of(&[])).unwrap();
        state.has_claimed_prefix = true;
        directory.save_state(&state).unwrap();

        let same = directory.open_state(&Settings::of(&["--data", "8192MiB"]));
        assert_eq!(same.unwrap().seed, state.seed);

        let other = directory.open_state(&Settings::of(&["--memory", "2GiB"]));
        assert!(other.unwrap_err().to_string().contains("--memory"));
    }

    #[test]
    fn log_destination_can_change_until_the_log_has_started() {
        let home = tempfile::tempdir().unwrap();
        let directory = Directory::lock(home.path()).unwrap();
        let open = |destination| {
            directory.open_state(&Settings::of(&[
                "--pd=a:1",
                "--log-destination",
                destination,
            ]))
        };

        let mut state = open("/wrong").unwrap();
        state.has_claimed_prefix = true;
        directory.save_state(&state).unwrap();

        let mut state = open("/right").unwrap();
        state.finished.push((Step::StartLog, Summary::default()));
        directory.save_state(&state).unwrap();

        assert!(open("/right").is_ok());
        assert!(open("/wrong").is_err());
    }

    #[test]
    fn directory_with_other_files_or_another_run_is_refused() {
        let home = tempfile::tempdir().unwrap();

        let first = Directory::lock(home.path()).unwrap();
        assert!(Directory::lock(home.path()).is_err());
        drop(first);

        fs::create_dir(home.path().join("backup")).unwrap();
        assert!(Directory::lock(home.path()).is_err());
    }
}
