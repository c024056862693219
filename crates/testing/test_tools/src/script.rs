//! Golden scripts: commands and their expected output in text files that are easy to review.
//!
//! A block is one or more command lines, a line `----`, and the output of the commands. An empty
//! line ends the block. Lines that start with `#` are comments. With `BLESS=1` in the environment,
//! the expected output is rewritten.
//!
//! A command is a name followed by flags and `name=value` arguments.

use std::cell::RefCell;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

/// The arguments of one command line. The script fails if the test does not read all of them.
pub struct Args<'a> {
    /// The name of the command.
    pub command: &'a str,
    args: Vec<(&'a str, &'a str)>,
    used: RefCell<Vec<&'a str>>,
}

impl<'a> Args<'a> {
    fn parse(line: &'a str) -> Self {
        let mut words = line.split_whitespace();
        let command = words.next().unwrap();
        let args = words
            .map(|word| word.split_once('=').unwrap_or((word, "")))
            .collect();
        Self {
            command,
            args,
            used: RefCell::default(),
        }
    }

    /// Returns the value of an argument, which is empty for a flag.
    pub fn get(&self, name: &'a str) -> Option<&'a str> {
        self.used.borrow_mut().push(name);
        self.args
            .iter()
            .find(|(found, _)| *found == name)
            .map(|(_, value)| *value)
    }

    /// Returns whether the argument is present.
    pub fn flag(&self, name: &'a str) -> bool {
        self.get(name).is_some()
    }

    /// Returns the value of a required argument. Panics if it is missing.
    pub fn need(&self, name: &'a str) -> &'a str {
        self.get(name)
            .unwrap_or_else(|| panic!("{} needs {name}=", self.command))
    }

    /// Parses an argument as a number; `max` is `u64::MAX`.
    pub fn number(&self, name: &'a str) -> Option<u64> {
        self.get(name).map(|text| match text {
            "max" => u64::MAX,
            text => text
                .parse()
                .unwrap_or_else(|_| panic!("{name}={text} is not a number")),
        })
    }

    /// Parses an argument as a comma-separated list of numbers.
    pub fn numbers(&self, name: &'a str) -> Vec<u64> {
        let list = self.get(name).unwrap_or_default();
        list.split(',')
            .filter(|text| !text.is_empty())
            .map(|text| text.parse().unwrap())
            .collect()
    }

    fn check_all_used(&self) {
        let used = self.used.borrow();
        for (name, _) in &self.args {
            assert!(used.contains(name), "{} does not know {name}", self.command);
        }
    }
}

/// Runs all scripts in `directory` and panics where the output differs from the expected output.
/// `begin` is called once per script and returns the closure that executes a command and returns
/// its output.
pub fn check<World>(directory: impl AsRef<Path>, begin: impl Fn() -> World)
where
    World: FnMut(&Args<'_>) -> String,
{
    let bless = std::env::var_os("BLESS").is_some();
    let paths = scripts(directory.as_ref());
    assert!(!paths.is_empty(), "the scripts are missing");
    for path in paths {
        let expected = std::fs::read_to_string(&path).unwrap();
        let actual = play(&expected, begin());
        if bless {
            std::fs::write(&path, actual).unwrap();
            continue;
        }
        let differs = expected
            .lines()
            .zip(actual.lines())
            .enumerate()
            .find(|(_, (e, a))| e != a);
        if let Some((line, (expected, actual))) = differs {
            panic!(
                "{}:{}\n  expected {expected}\n  got      {actual}",
                path.display(),
                line + 1
            );
        }
        assert_eq!(expected, actual, "{}", path.display());
    }
}

fn scripts(directory: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = std::fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
        .collect();
    paths.sort();
    paths
}

fn play(text: &str, mut run: impl FnMut(&Args<'_>) -> String) -> String {
    let mut out = String::new();
    for block in text
        .split("\n\n")
        .map(str::trim)
        .filter(|block| !block.is_empty())
    {
        if !out.is_empty() {
            out.push('\n');
        }
        let input: Vec<_> = block.lines().take_while(|line| *line != "----").collect();
        let commands = input.iter().filter(|line| !line.starts_with('#'));
        let mut output = String::new();
        for line in commands.clone() {
            let args = Args::parse(line);
            output.push_str(&run(&args));
            args.check_all_used();
        }
        for line in &input {
            writeln!(out, "{line}").unwrap();
        }
        if commands.count() > 0 {
            let printed = if output.is_empty() { "ok\n" } else { &output };
            writeln!(out, "----\n{}", printed.trim_end()).unwrap();
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outputs_are_written_under_their_commands() {
        let mut sum = 0;
        let printed = play("# Sums.\n\nadd n=1\nadd n=2 quiet\n----\nold\n", |args| {
            sum += args.number("n").unwrap();
            match args.flag("quiet") {
                true => String::new(),
                false => format!("{sum}\n"),
            }
        });
        assert_eq!(printed, "# Sums.\n\nadd n=1\nadd n=2 quiet\n----\n1\n");
    }
}
