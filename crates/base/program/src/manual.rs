//! Man pages and shell completions, generated from the definition of a command line.

use std::io;
use std::path::Path;

use clap::Command;
use clap_complete::{Shell, generate_to};

/// Writes the man pages (`NAME.1`, `NAME-COMMAND.1`) and completions (`NAME.bash`, `_NAME`,
/// `NAME.fish`) of `command` into `directory`, creating the directory if needed.
pub fn write_manual(command: Command, directory: &Path) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    let name = command.get_name().to_owned();
    for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
        generate_to(shell, &mut command.clone(), &name, directory)?;
    }
    clap_mangen::generate_to(command, directory)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use clap::Arg;

    use super::*;

    #[test]
    fn only_commands_listed_in_help_get_a_page() {
        let command = Command::new("tool")
            .arg(Arg::new("depth").long("depth").help("How far to go"))
            .subcommand(Command::new("look").subcommand(Command::new("up")))
            .subcommand(Command::new("secret").hide(true));
        let directory = tempfile::tempdir().unwrap();
        let below = directory.path().join("made");
        write_manual(command, &below).unwrap();
        let names = std::fs::read_dir(&below).unwrap();
        let mut names: Vec<_> = names.map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        let expected = [
            "_tool",
            "tool-look-up.1",
            "tool-look.1",
            "tool.1",
            "tool.bash",
            "tool.fish",
        ];
        assert_eq!(names, expected);
        for name in ["_tool", "tool.1", "tool.bash", "tool.fish"] {
            let text = std::fs::read_to_string(below.join(name)).unwrap();
            assert!(text.contains("depth"), "{name}: {text}");
        }
    }
}
