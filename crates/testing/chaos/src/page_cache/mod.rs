//! Power loss for real processes: SIGKILL, then the loss of any subset of the unsynced writes.
//!
//! SIGKILL alone loses nothing, because the kernel keeps the page cache. So a server runs with a
//! preloaded shim (`shim.c`) that records each file's length and content at its last fsync. After
//! the kill, [`PageCache::lose`] gives each file with unsynced writes one [`Loss`].
//!
//! A new file, link or directory may vanish too, until its parent is synced (`entries`). A removal,
//! a truncation, and a rename from or to a durable name count as durable at once.

mod entries;
mod journal;

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use rand::RngExt as _;
use rand::rngs::StdRng;

use journal::Durable;

/// The unit in which the kernel writes a file back.
const PAGE_BYTES: u64 = 4096;

/// What a power loss does to the unsynced part of one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loss {
    /// The file is as it was at its last fsync.
    Everything,
    /// The kernel had written everything back.
    Nothing,
    /// The file is intact up to a random byte.
    Tail,
    /// Each page was written back or not, in any order.
    Pages,
}

/// The unsynced writes below one data directory, across restarts of its server.
pub(crate) struct PageCache {
    shim: PathBuf,
    journal: PathBuf,
    data: PathBuf,
    /// Without the record of unsynced writes, the shim only delays IO.
    pub(crate) tracks_unsynced: bool,
}

impl PageCache {
    /// Compiles the shim into `home`, which must be outside `data`.
    pub(crate) fn new(home: &Path, data: &Path) -> anyhow::Result<PageCache> {
        let (source, shim) = (home.join("shim.c"), home.join("shim.so"));
        fs::write(&source, include_str!("shim.c"))?;
        let mut compiler = Command::new("cc");
        compiler.args(["-O1", "-std=c23", "-shared", "-fPIC"]);
        compiler.args(["-Wall", "-Wextra", "-Wpedantic", "-Werror"]);
        let output = compiler.arg(&source).arg("-o").arg(&shim).output();
        let output = output.context("failed to start cc")?;
        let printed = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "failed to compile: {printed}");
        let journal = home.join("unsynced");
        File::create(&journal)?;
        Ok(PageCache {
            shim,
            journal,
            data: data.to_owned(),
            tracks_unsynced: true,
        })
    }

    /// Makes `command` run with the shim.
    pub(crate) fn track(&self, command: &mut Command) -> std::io::Result<()> {
        // After a mere kill, the entries of the earlier process are still unsynced.
        if !self.listings().exists() {
            entries::record_all(&self.data, &self.listings())?;
        }

        command.envs(self.environment());
        Ok(())
    }

    /// Returns the environment variables that load the shim.
    pub(crate) fn environment(&self) -> Vec<(&'static str, OsString)> {
        let mut variables = vec![
            ("LD_PRELOAD", self.shim.clone().into()),
            ("SLOW_DISK_FLAG", self.slow_flag().into()),
            ("UNEVEN_DISK_FLAG", self.uneven_flag().into()),
        ];
        if self.tracks_unsynced {
            variables.push(("POWER_LOSS_JOURNAL", self.journal.clone().into()));
            variables.push(("POWER_LOSS_LISTINGS", self.listings().into()));
        }
        variables
    }

    /// Returns the compiled shim.
    pub(crate) fn library(&self) -> &Path {
        &self.shim
    }

    fn listings(&self) -> PathBuf {
        self.journal.with_file_name("synced-entries")
    }

    fn slow_flag(&self) -> PathBuf {
        self.journal.with_file_name("slow-disk")
    }

    fn uneven_flag(&self) -> PathBuf {
        self.journal.with_file_name("uneven-disk")
    }

    /// Returns the file whose existence delays every write to RocksDB's WAL by 1 s.
    pub(crate) fn stalled_wal_flag(&self) -> PathBuf {
        self.journal.with_file_name("stalled-wal")
    }

    /// Starts or ends a delay of 200 ms for every fsync.
    pub(crate) fn set_slow(&self, is_slow: bool) -> std::io::Result<()> {
        set_flag(&self.slow_flag(), is_slow)
    }

    /// Starts or ends delays of up to 80 ms for some syncs and positioned writes.
    pub(crate) fn set_uneven(&self, is_uneven: bool) -> std::io::Result<()> {
        set_flag(&self.uneven_flag(), is_uneven)
    }

    /// Counts all files as durable. The process must have exited.
    pub(crate) fn forget(&self) -> std::io::Result<()> {
        if self.listings().exists() {
            fs::remove_dir_all(self.listings())?;
        }

        File::create(&self.journal).map(drop)
    }

    /// Drops or tears unsynced writes, and returns how many bytes were lost. The process must have
    /// exited. Everything that is left counts as durable afterwards.
    pub(crate) fn lose(&self, rng: &mut StdRng) -> anyhow::Result<u64> {
        let losses = [Loss::Everything, Loss::Nothing, Loss::Tail, Loss::Pages];
        self.lose_one_of(&losses, rng)
    }

    /// Drops all unsynced writes, and returns how many bytes were lost.
    pub(crate) fn lose_everything(&self, rng: &mut StdRng) -> anyhow::Result<u64> {
        self.lose_one_of(&[Loss::Everything], rng)
    }

    fn lose_one_of(&self, losses: &[Loss], rng: &mut StdRng) -> anyhow::Result<u64> {
        let mut files = journal::replay(&fs::read(&self.journal)?)?;
        let mut lost = 0;
        for path in files_below(&self.data)? {
            let metadata = path.metadata()?;
            if let Some(durable) = files.remove(&(metadata.dev(), metadata.ino())) {
                let loss = losses[rng.random_range(0..losses.len())];
                lost += apply(loss, &path, &durable, rng)
                    .with_context(|| format!("failed to rewrite {}", path.display()))?;
            }
        }

        self.lose_entries(losses, rng)?;
        self.forget()?;
        Ok(lost)
    }

    fn lose_entries(&self, losses: &[Loss], rng: &mut StdRng) -> std::io::Result<()> {
        // No process has run since the last loss.
        if !self.tracks_unsynced || !self.listings().exists() {
            return Ok(());
        }

        for path in entries::unsynced(&self.data, &self.listings())? {
            let is_lost = losses[rng.random_range(0..losses.len())] == Loss::Everything;

            // It may be gone with its parent.
            if is_lost && path.is_dir() {
                fs::remove_dir_all(path)?;
            } else if is_lost && path.exists() {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

fn set_flag(path: &Path, is_set: bool) -> std::io::Result<()> {
    match is_set {
        true => File::create(path).map(drop),
        false => fs::remove_file(path),
    }
}

/// Rewrites the unsynced part of one file, and returns how many bytes were changed or removed.
fn apply(loss: Loss, path: &Path, durable: &Durable, rng: &mut StdRng) -> anyhow::Result<u64> {
    let file = File::options().read(true).write(true).open(path)?;
    let (start, end) = (durable.first_unsynced(), file.metadata()?.len());
    if start >= end || loss == Loss::Nothing {
        return Ok(0);
    }
    let mut current = vec![0; (end - start) as usize];
    file.read_exact_at(&mut current, start)?;
    let mut result = current.clone();
    durable.revert(start, &mut result);
    let mut keep = |from: u64, to: u64| {
        let range = (from.max(start) - start) as usize..(to.min(end) - start) as usize;
        result[range.clone()].copy_from_slice(&current[range]);
    };
    let length = match loss {
        Loss::Everything | Loss::Nothing => durable.length,
        Loss::Tail => {
            // An overwrite in place does not tear inside a page.
            let point = rng.random_range(start..=end);
            match point > durable.length {
                true => keep(start, point),
                false => keep(start, (point - point % PAGE_BYTES).max(start)),
            }
            point.max(durable.length)
        }
        Loss::Pages => {
            for page in start / PAGE_BYTES..end.div_ceil(PAGE_BYTES) {
                if rng.random_ratio(3, 4) {
                    keep(page * PAGE_BYTES, (page + 1) * PAGE_BYTES);
                }
            }
            end
        }
    };
    let length = length.min(end);
    result.truncate((length - start) as usize);
    file.write_all_at(&result, start)?;
    file.set_len(length)?;
    let changed = result.iter().zip(&current).filter(|(new, old)| new != old);
    Ok(changed.count() as u64 + (end - length))
}

/// Returns the regular files below `directory`, sorted.
pub(crate) fn files_below(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            files.extend(files_below(&entry.path())?);
        } else if kind.is_file() {
            files.push(entry.path());
        }
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng as _;

    use super::*;

    /// A data directory whose file `f` has the durable content `old`.
    struct Subject {
        home: tempfile::TempDir,
        cache: PageCache,
    }

    impl Subject {
        fn new() -> Subject {
            let home = tempfile::tempdir().unwrap();
            let data = home.path().join("data");
            fs::create_dir(&data).unwrap();
            fs::write(data.join("f"), "old").unwrap();
            let cache = PageCache::new(home.path(), &data).unwrap();
            Subject { home, cache }
        }

        /// Runs a shell script with the shim, and returns the content of `f` after one loss.
        /// `add TEXT` appends to `f`, and `put TEXT` overwrites its start.
        fn after(&self, script: &str, loss: Loss, seed: u64) -> Vec<u8> {
            let data = self.home.path().join("data");
            let functions = r#"add() { printf %s "$1" | dd of=f status=none conv=notrunc oflag=append; }
                put() { printf %s "$1" | dd of=f status=none conv=notrunc; }"#;
            let mut shell = Command::new("sh");
            shell.arg("-ec").arg(format!("{functions}\n{script}"));
            self.cache.track(shell.current_dir(&data)).unwrap();
            assert!(shell.status().unwrap().success());
            let mut rng = StdRng::seed_from_u64(seed);
            self.cache.lose_one_of(&[loss], &mut rng).unwrap();
            fs::read(data.join("f")).unwrap()
        }
    }

    #[test]
    fn only_synced_writes_survive_a_total_loss() {
        let subject = Subject::new();
        for (script, expected) in [
            ("add 1", "old"),
            ("add 1; sync f; add 2", "old1"),
            ("put NEWER-AND-LONGER-THAN-ONE-JOURNAL-RECORD", "old1"),
            ("put A; sync -d f; put BC; put DEF", "Ald1"),
            ("add 2; mv f g; sync g; mv g f; add 3", "Ald12"),
            ("rm f; add new", ""),
        ] {
            let found = subject.after(script, Loss::Everything, 0);
            assert_eq!(String::from_utf8_lossy(&found), expected, "{script}");
        }
        assert_eq!(subject.after("add kept", Loss::Nothing, 0), b"kept");
    }

    #[test]
    fn new_entry_survives_only_if_each_directory_above_it_is_synced() {
        for (script, path, survives) in [
            ("cp f g; sync g", "g", false),
            ("cp f g; sync .", "g", true),
            ("ln f g", "g", false),
            ("cp f g; sync .; mv g h", "h", true),
            ("mkdir d; cp f d/g; sync d/g d", "d", false),
            ("mkdir d; cp f d/g; sync d/g .", "d/g", false),
            ("mkdir d; cp f d/g; sync d .", "d/g", true),
        ] {
            let subject = Subject::new();
            subject.after(script, Loss::Everything, 0);

            assert_eq!(subject.cache.data.join(path).exists(), survives, "{script}");
        }
    }

    #[test]
    fn partial_losses_drop_a_tail_or_whole_pages() {
        let subject = Subject::new();
        let page = PAGE_BYTES as usize;
        let script = format!("rm f; add old; sync f; add {}", "x".repeat(3 * page - 3));
        let (mut lengths, mut patterns) = (BTreeSet::new(), BTreeSet::new());
        for seed in 0..20 {
            let tail = subject.after(&script, Loss::Tail, seed);
            assert!(tail.starts_with(b"old") && tail[3..].iter().all(|it| *it == b'x'));
            lengths.insert(tail.len());

            let torn = subject.after(&script, Loss::Pages, seed);
            assert!(torn.starts_with(b"old") && torn.len() == 3 * page);
            let pages = [&torn[3..page], &torn[page..2 * page], &torn[2 * page..]];
            assert!(pages.iter().all(|it| it.iter().all(|byte| *byte == it[0])));
            patterns.insert(pages.map(|it| it[0]));
        }
        assert!(lengths.len() > 10, "{lengths:?}");
        assert!(patterns.contains(b"x\0x"), "{patterns:?}");
    }
}
