//! Servers whose directories have every kind of file, and the answers that they owe to clients.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;
use test_cluster::Wait;
use test_tools::damage::{Damage, OffsetCounts, files_by_kind};

use crate::encryption;
use crate::operations::preload::{BAD_SECTOR, Library};
use crate::operations::site::Site;

/// The machine whose files are damaged.
pub(super) const DAMAGED: usize = 0;

/// Several Raft log files, and quick reports of corruption.
const CONFIG: &str = "raft-engine.target-file-size = '64KiB'\n\
    raftstore.pd-store-heartbeat-tick-interval = '300ms'\n\
    rocksdb.scrub-interval = '500ms'\n";

/// The second size goes to a blob file.
const VALUE_BYTES: [usize; 2] = [5 << 10, 40 << 10];

const OFFSET_COUNTS: OffsetCounts = OffsetCounts {
    flips: 3,
    others: 2,
};

const READS: [&str; 2] = [
    "--timeout 2s --json raw scan row rox",
    "--timeout 2s --json txn scan account accounu",
];

/// A setting of PD, which holds the number of the last round of writes.
const SETTING: &str = "leader-schedule-limit";

const WAIT_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Files {
    Plain,
    Encrypted,
}

/// The program whose files are damaged, and its cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Victim {
    OnlyServer,
    OneOfThreeServers,
    /// The only voter of a PD group, which has one store.
    PdServer,
}

/// The right ways for a start on a damaged directory to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    /// The server has exited with an error, and has changed no byte.
    Rejected,
    Serving,
}

/// The right results of all reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reads {
    AllRight,
    SomeFailed,
}

pub(super) struct UsedSite {
    pub(super) site: Site,
    victim: Victim,
    rounds: u64,
    /// The output of each of [`READS`] after the last round.
    answers: [String; 2],
    /// Keeps another file from getting the inode of the one with the bad sector.
    file_with_bad_sector: Option<File>,
    bad_sector: Library,
    scratch: TempDir,
    _keys: encryption::Site,
}

impl UsedSite {
    /// Starts a cluster whose data is in SSTs, blob files, the WAL and the log.
    pub(super) fn start(victim: Victim, files: Files) -> UsedSite {
        let mut site = match victim {
            Victim::OnlyServer => Site::new(0, 1),
            Victim::OneOfThreeServers => Site::new(0, 3),
            Victim::PdServer => Site::new(2, 1),
        };

        let keys = encryption::Site::with_master_key();
        for machine in &mut site.machines {
            if !machine.is_pd {
                machine.config += CONFIG;
            }
            if files == Files::Encrypted {
                machine.config += &keys.config("master.key");
            }
        }

        match victim {
            Victim::OnlyServer => site.start_serving(DAMAGED, ""),
            Victim::OneOfThreeServers => site.start_joined(3),
            Victim::PdServer => start_with_separate_pd(&mut site),
        }
        site.until_first_split();

        let mut used = UsedSite {
            site,
            victim,
            rounds: 0,
            answers: Default::default(),
            file_with_bad_sector: None,
            bad_sector: Library::compile(BAD_SECTOR),
            scratch: TempDir::with_prefix("tikv-sweep-").unwrap(),
            _keys: keys,
        };

        // The restart flushes both databases.
        used.write_round();
        used.site.kill(DAMAGED);
        used.restart();

        used.write_round();
        used.site.run("compact");
        used.save_older_copy();
        used.write_round();
        used
    }

    pub(super) fn dir(&self) -> &Path {
        &self.site.machines[DAMAGED].dir
    }

    fn older_copy(&self) -> PathBuf {
        self.scratch.path().join("older")
    }

    /// Copies the files of the running server, each as it is at some moment.
    pub(super) fn save_older_copy(&self) {
        Image::of(self.dir()).write_to(&self.older_copy());
    }

    /// Starts the server without a bad sector, and waits for a healthy cluster.
    pub(super) fn restart(&mut self) {
        self.site.machines[DAMAGED].environment.clear();
        self.site.restart(DAMAGED);

        self.site.until("the start", || self.is_serving());

        // A single store is always at risk.
        if self.victim == Victim::OneOfThreeServers {
            self.site.until_healthy();
        }
    }

    fn is_serving(&self) -> bool {
        let machine = &self.site.machines[DAMAGED];

        let (code, _) = match machine.is_pd {
            true => self.site.http(&machine.pd, "GET /pd/api/v1/config", ""),
            false => self.site.http(&machine.status, "GET /ready?local", ""),
        };
        code == 200
    }

    /// Adds raw and transactional keys, and changes PD's metadata.
    pub(super) fn write_round(&mut self) {
        self.rounds += 1;
        let round = self.rounds;
        let mut rng = StdRng::seed_from_u64(round);

        for bytes in VALUE_BYTES {
            let value: String = (0..bytes).map(|_| rng.random_range('a'..='z')).collect();
            self.site
                .run(&format!("raw put row{round}-{bytes} {value}"));
        }
        self.site.run(&format!("txn put account{round} {round}"));

        let setting = serde_json::json!({ SETTING: round });
        self.site.api("POST /config", &setting);

        let answers = READS.map(|command| self.site.run(command));
        for (answer, earlier) in answers.iter().zip(&self.answers) {
            assert!(answer.len() > earlier.len(), "the reads miss the writes");
        }
        self.answers = answers;
    }

    pub(super) fn damages_of(&self, file: &Path) -> Vec<Damage> {
        let older_copies = [self.older_copy().join(file)];

        Damage::all_of(&self.dir().join(file), &older_copies, OFFSET_COUNTS)
    }

    /// Damages a file of the stopped server, and starts it.
    pub(super) fn start_with(&mut self, file: &Path, damage: &Damage) -> Result<Start, String> {
        self.apply(&self.dir().join(file), damage);
        let before = Image::of(self.dir());
        self.site.restart(DAMAGED);

        let start = self.wait_for("the start", |used| {
            let process = used.site.machines[DAMAGED].process();
            if process.exit_status().unwrap().is_some() {
                return Ok(Some(Start::Rejected));
            }

            Ok(used.is_serving().then_some(Start::Serving))
        })?;

        if start == Start::Rejected {
            let (code, log) = self.site.exit(DAMAGED);
            let error = log
                .lines()
                .rfind(|line| line.contains("[ERROR]") || line.starts_with("pd-server: "));

            if code != Some(1) || error.is_none() {
                return Err(format!("the server has crashed: {error:?}"));
            }
            if let Some(changed) = before.first_difference(&Image::of(self.dir())) {
                return Err(format!("{changed:?} has changed before {error:?}"));
            }
        }
        Ok(start)
    }

    fn apply(&mut self, path: &Path, damage: &Damage) {
        let mut environment = Vec::new();

        if let Some(offset) = damage.apply(path) {
            let file = self.file_with_bad_sector.insert(File::open(path).unwrap());
            let metadata = file.metadata().unwrap();
            let sector = format!("{} {} {offset}", metadata.dev(), metadata.ino());

            environment.push(("BAD_SECTOR", sector));
            environment.push(self.bad_sector.variable());
        }
        self.site.machines[DAMAGED].environment = environment;
    }

    /// Fails if a read returns a wrong answer, or if the server has exited.
    pub(super) fn read(&mut self) -> Result<Reads, String> {
        let process = self.site.machines[DAMAGED].process();
        if let Some(status) = process.exit_status().unwrap() {
            let complaints = process.complaints();
            return Err(format!("the server ended with {status}: {complaints:?}"));
        }

        let mut reads = Reads::AllRight;
        for (command, answer) in READS.iter().zip(&self.answers) {
            match self.site.ctl(command) {
                (0, output) if output == *answer => {}
                (0, _) => return Err(format!("wrong answer to {command}")),
                _ => reads = Reads::SomeFailed,
            }
        }

        let pd = &self.site.machines[DAMAGED].pd;
        let (200, body) = self.site.http(pd, "GET /pd/api/v1/config/schedule", "") else {
            return Ok(Reads::SomeFailed);
        };

        let settings: serde_json::Value = serde_json::from_str(&body).unwrap();
        if settings[SETTING] != self.rounds {
            return Err(format!("PD has lost its setting: {}", settings[SETTING]));
        }
        Ok(reads)
    }

    /// Polls until `poll` has a result. It does not panic, so that a sweep lists all its failures.
    pub(super) fn wait_for<T>(
        &mut self,
        what: &str,
        poll: impl Fn(&mut UsedSite) -> Result<Option<T>, String>,
    ) -> Result<T, String> {
        let mut wait = Wait::up_to(WAIT_MAX);

        while !wait.is_over() {
            if let Some(result) = poll(self)? {
                return Ok(result);
            }
            self.site.runtime.block_on(wait.until_next_poll());
        }

        let (_, status) = self.site.ctl("status");
        Err(format!("timed out waiting for {what}: {status}"))
    }
}

/// PD has a Raft log only once another member has joined. The second of two does not vote.
fn start_with_separate_pd(site: &mut Site) {
    let [learner, store] = [1, 2];
    let pd = site.machines[DAMAGED].pd.clone();

    site.start(DAMAGED, "");
    site.start(learner, &format!("--join http://{pd}"));
    site.until_logged(learner, "PD server started");
    site.kill(learner);

    site.start_serving(store, &format!("--pd-endpoints {pd}"));
}

/// The content of each file below a directory, by its relative path. Lock files are left out.
pub(super) struct Image(BTreeMap<PathBuf, Vec<u8>>);

impl Image {
    pub(super) fn of(dir: &Path) -> Image {
        let relative = |path: PathBuf| path.strip_prefix(dir).unwrap().to_owned();
        let files = encryption::image(dir).into_iter();

        Image(files.map(|(path, bytes)| (relative(path), bytes)).collect())
    }

    /// Replaces all that `dir` holds.
    pub(super) fn write_to(&self, dir: &Path) {
        if dir.exists() {
            fs::remove_dir_all(dir).unwrap();
        }

        for (file, content) in &self.0 {
            let path = dir.join(file);

            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
    }

    /// The newest file of each kind comes last.
    pub(super) fn files_by_kind(&self) -> BTreeMap<String, Vec<PathBuf>> {
        files_by_kind(self.0.keys().cloned().collect())
    }

    fn first_difference(&self, other: &Image) -> Option<PathBuf> {
        let mut files = self.0.keys().chain(other.0.keys());

        files
            .find(|file| self.0.get(*file) != other.0.get(*file))
            .cloned()
    }
}
