//! The runbooks, and their commands as the manual prints them.

const FAILURES: &str = include_str!("../../../../../../docs/operate/failures.md");
const RECOVERY: &str = include_str!("../../../../../../docs/operate/recovery.md");

/// A failure, and the chapter of the manual that an operator follows after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::combined) enum Runbook {
    MostServersLost,
    AllPdDataLost,
    MostStoresLost,
    MostPdMembersLost,
    /// Two servers are restored from copies, and the third is current.
    MostServersFromCopies,
    /// Two servers are restored from copies, and give up their PD data. Then the third is lost.
    OnlyCopiesLeft,
    ServerLost,
    Restart,
    OneUnreachable,
    TwoUnreachable,
    FullDisk,
    CorruptReplica,
    CorruptSst,
    StartedByMistake,
    CorruptDocument,
}

impl Runbook {
    pub(in crate::combined) const ALL: [Runbook; 15] = [
        Runbook::MostServersLost,
        Runbook::AllPdDataLost,
        Runbook::MostStoresLost,
        Runbook::MostPdMembersLost,
        Runbook::MostServersFromCopies,
        Runbook::OnlyCopiesLeft,
        Runbook::ServerLost,
        Runbook::Restart,
        Runbook::OneUnreachable,
        Runbook::TwoUnreachable,
        Runbook::FullDisk,
        Runbook::CorruptReplica,
        Runbook::CorruptSst,
        Runbook::StartedByMistake,
        Runbook::CorruptDocument,
    ];

    /// Consecutive seeds take the runbooks in turn.
    pub(in crate::combined) fn of_seed(seed: u64) -> Runbook {
        Runbook::ALL[(seed % Runbook::ALL.len() as u64) as usize]
    }

    pub(in crate::combined) fn servers(self) -> usize {
        match self {
            // Two stores can then be lost with only one PD member.
            Runbook::MostStoresLost => 4,
            _ => 3,
        }
    }

    fn title(self) -> &'static str {
        match self {
            Runbook::MostServersLost | Runbook::MostServersFromCopies => "Most servers are lost",
            Runbook::AllPdDataLost | Runbook::OnlyCopiesLeft => "All PD data is lost",
            Runbook::MostStoresLost => "Most stores are lost",
            Runbook::MostPdMembersLost => "Most PD members are lost",
            Runbook::ServerLost => "A server is permanently lost",
            Runbook::Restart => "A server has to be restarted",
            Runbook::OneUnreachable => "A server is unreachable",
            Runbook::TwoUnreachable => "Two of three servers are unreachable",
            Runbook::FullDisk => "A disk is full",
            Runbook::CorruptReplica => "A replica is corrupt",
            Runbook::CorruptSst => "An SST is corrupt",
            Runbook::StartedByMistake => "A server is started by mistake",
            Runbook::CorruptDocument => "A stored document does not parse",
        }
    }

    /// Returns the arguments of each command line of `program` in the chapter.
    pub(super) fn commands(self, program: &str) -> Vec<&'static str> {
        let (_, text) = chapters()
            .find(|(title, _)| *title == self.title())
            .expect("the manual has the chapter");

        let blocks = text.split("```sh\n").skip(1);
        blocks
            .flat_map(|block| block.lines().take_while(|line| *line != "```"))
            .filter_map(|line| line.strip_prefix(program))
            .map(str::trim)
            .collect()
    }
}

/// Returns the title and the text of each chapter and subchapter.
fn chapters() -> impl Iterator<Item = (&'static str, &'static str)> {
    [FAILURES, RECOVERY]
        .into_iter()
        .flat_map(|page| page.split("\n##").skip(1))
        .filter_map(|chapter| chapter.trim_start_matches(['#', ' ']).split_once('\n'))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const WITHOUT_A_DRILL: [&str; 5] = [
        // Their steps are those of other chapters: a replacement, a recovery, a restart.
        "A region has lost writes",
        "A replica or a merge is stuck",
        "The network has latency spikes",
        // The operator does nothing to a server.
        "Clocks are skewed",
        "Ids and timestamps",
    ];

    #[test]
    fn every_chapter_with_steps_of_its_own_has_a_drill() {
        let drilled = Runbook::ALL.map(Runbook::title);
        let known = BTreeSet::from_iter(drilled.into_iter().chain(WITHOUT_A_DRILL));

        assert_eq!(known, chapters().map(|(title, _)| title).collect());
    }

    #[test]
    fn commands_come_from_the_code_blocks_of_one_chapter() {
        assert_eq!(
            Runbook::Restart.commands("tikv-ctl"),
            ["drain ADDRESS", "drain --end ADDRESS"]
        );
    }
}
