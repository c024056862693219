//! Every kind of file of a killed server, with every damage.
//!
//! The server must either exit and change no byte, or return only right answers and errors. After
//! an error `status` must report the corruption, and a cluster of three must heal.
//!
//! The files come from a listing of the directory, so a new kind of file joins by itself. The
//! sweeps of `engine_rocks` and `raft_log_engine` try many more offsets in their own files.

mod used_site;

use std::mem::discriminant;
use std::path::Path;

use test_case::test_matrix;
use test_tools::damage::Damage;

use self::used_site::{DAMAGED, Files, Image, Reads, Start, UsedSite, Victim};
use super::unapplied_log::{lose_memtables, save_engine};

/// A file that is not the newest of its kind gets one in so many of its damages.
const OLDER_FILE_STEP: usize = 2;

#[derive(Default)]
struct Outcomes {
    starts: Vec<Start>,
    failures: Vec<String>,
}

impl Outcomes {
    fn record(&mut self, file: &Path, damage: &Damage, outcome: Result<Start, String>) {
        let line = format!("{}, {damage:?}: {outcome:?}", file.display());
        println!("{line}");

        match outcome {
            Ok(start) => self.starts.push(start),
            Err(_) => self.failures.push(line),
        }
    }

    fn assert_all_right(&self) {
        assert!(self.failures.is_empty(), "{}", self.failures.join("\n"));

        assert!(self.starts.contains(&Start::Rejected));
        assert!(self.starts.contains(&Start::Serving));
    }
}

#[test_matrix([Files::Plain, Files::Encrypted])]
fn single_server_rejects_or_reports_each_damage(files: Files) {
    let mut used = UsedSite::start(Victim::OnlyServer, files);

    // Only the Raft log has the last round.
    used.site.kill(DAMAGED);
    save_engine(&used.site, DAMAGED);
    used.restart();
    used.write_round();
    used.site.kill(DAMAGED);
    lose_memtables(&used.site, DAMAGED);

    sweep_alone(used);
}

#[test_matrix([Files::Plain, Files::Encrypted])]
fn pd_server_rejects_or_reports_each_damage(files: Files) {
    let mut used = UsedSite::start(Victim::PdServer, files);
    used.site.kill(DAMAGED);

    sweep_alone(used);
}

/// Starts the killed server with each damage, always from the same files.
fn sweep_alone(mut used: UsedSite) {
    let intact = Image::of(used.dir());
    let mut outcomes = Outcomes::default();

    for files in intact.files_by_kind().values() {
        for (age, file) in files.iter().rev().enumerate() {
            let step = if age == 0 { 1 } else { OLDER_FILE_STEP };

            for damage in used.damages_of(file).iter().step_by(step) {
                outcomes.record(file, damage, damage_alone(&mut used, file, damage));

                used.site.kill(DAMAGED);
                intact.write_to(used.dir());
            }
        }
    }
    outcomes.assert_all_right();
}

fn damage_alone(used: &mut UsedSite, file: &Path, damage: &Damage) -> Result<Start, String> {
    if used.start_with(file, damage)? == Start::Rejected {
        return Ok(Start::Rejected);
    }

    used.wait_for("right answers, or a report", |used| {
        let is_settled =
            used.read()? == Reads::AllRight || used.site.ctl("status").1.contains("corrupt");

        Ok(is_settled.then_some(Start::Serving))
    })
}

#[test_matrix([Files::Plain, Files::Encrypted])]
fn cluster_heals_each_damage_or_names_the_step(files: Files) {
    let mut used = UsedSite::start(Victim::OneOfThreeServers, files);
    used.site.kill(DAMAGED);

    let mut outcomes = Outcomes::default();
    for kind in Image::of(used.dir()).files_by_kind().keys() {
        let mut tried = Vec::new();

        // The cluster moves on, so each damage is chosen from the files that the server has now.
        loop {
            let intact = Image::of(used.dir());
            let mut files = intact.files_by_kind().remove(kind).unwrap_or_default();
            let Some(file) = files.pop() else {
                break;
            };
            let Some(damage) = next_damage(used.damages_of(&file), &tried) else {
                break;
            };

            let outcome = damage_in_cluster(&mut used, &file, &damage);
            used.site.kill(DAMAGED);
            if outcome != Ok(Start::Serving) {
                intact.write_to(used.dir());
            }

            outcomes.record(&file, &damage, outcome);
            tried.push(damage);
        }
    }
    outcomes.assert_all_right();

    // No rejection was due to what an earlier damage had left.
    used.restart();
}

/// Returns a damage of another type than those in `tried`, from the middle of its file.
fn next_damage(mut damages: Vec<Damage>, tried: &[Damage]) -> Option<Damage> {
    for earlier in tried {
        damages.retain(|damage| discriminant(damage) != discriminant(earlier));
    }

    let next_type = discriminant(damages.first()?);
    damages.retain(|damage| discriminant(damage) == next_type);

    // The last one is at the last byte.
    Some(damages.swap_remove(damages.len().saturating_sub(2)))
}

fn damage_in_cluster(used: &mut UsedSite, file: &Path, damage: &Damage) -> Result<Start, String> {
    if used.start_with(file, damage)? == Start::Rejected {
        return used.wait_for("the step that replaces the server", |used| {
            let (_, status) = used.site.ctl("status");

            Ok(status.contains("decommission").then_some(Start::Rejected))
        });
    }

    // The check below writes to the logs, so this copy is older than the next intact image.
    used.save_older_copy();

    used.wait_for("a healed cluster", |used| {
        let is_healed = used.read()? == Reads::AllRight
            && used.site.ctl("consistency-check").0 == 0
            && used.site.ctl("status").0 == 0;

        Ok(is_healed.then_some(Start::Serving))
    })
}
