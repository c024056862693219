//! The groups in which `--help` and the reference list the commands.

use std::fmt::Write as _;

use clap::{Command, CommandFactory as _};

use super::Flags;

/// The title of each group, and the names of its commands. Clap has no headings for subcommands.
pub(crate) const GROUPS: &[(&str, &str)] = &[
    (
        "Cluster",
        "status playground init store members drain decommission recover config metrics",
    ),
    ("Migration", "take-over hand-back"),
    ("Data", "raw txn shell watch"),
    (
        "Backups and bulk data",
        "backup log restore undo import export",
    ),
    ("Transactions", "locks explain-key mvcc abort-txn"),
    (
        "Regions",
        "regions region explain-region hot transfer-leader split-region merge-region add-replica \
         remove-replica",
    ),
    (
        "Storage",
        "gc compact consistency-check unsafe-destroy-range",
    ),
    ("Security", "cert access encryption"),
    ("Other", "key timestamp completions help"),
];

/// The longest name of a command, and a gap.
const NAME_COLUMN_WIDTH: usize = 22;

/// Returns the definition of the command line, whose help lists the commands in groups.
pub(crate) fn command() -> Command {
    let command = Flags::command();

    // Clap adds its own `help` only when it parses.
    let help = Command::new("help").about("Print the help of a command");

    let header = *command.get_styles().get_header();
    let literal = *command.get_styles().get_literal();

    let mut list = String::new();
    for (title, names) in GROUPS {
        let _ = writeln!(list, "{header}{title}:{header:#}");

        for name in names.split(' ') {
            let subcommand = command.find_subcommand(name).unwrap_or(&help);
            let about = subcommand.get_about().cloned().unwrap_or_default();

            let _ = write!(
                list,
                "  {literal}{name:NAME_COLUMN_WIDTH$}{literal:#}{about}"
            );
            for alias in subcommand.get_visible_aliases() {
                let _ = write!(list, " [alias: {alias}]");
            }
            list.push('\n');
        }
        list.push('\n');
    }

    command.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n\
         {list}{header}Options:{header:#}\n{{options}}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_visible_command_is_in_exactly_one_group() {
        let mut command = Flags::command();
        command.build();

        let visible = command
            .get_subcommands()
            .filter(|subcommand| !subcommand.is_hide_set());
        let mut defined = Vec::from_iter(visible.map(Command::get_name));
        let mut grouped = Vec::from_iter(GROUPS.iter().flat_map(|(_, names)| names.split(' ')));

        defined.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, defined);
    }

    #[test]
    fn help_lists_the_commands_under_their_titles() {
        let help = command().render_help().to_string();

        assert!(help.contains("\nData:\n  raw                   Read and write raw"));
        assert!(help.contains("[alias: add-peer]\n"));
        assert!(help.contains("\nOptions:\n") && help.contains("--pd <HOST:PORT>"));
    }
}
