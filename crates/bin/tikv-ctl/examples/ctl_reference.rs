//! Prints `docs/reference/tikv-ctl.md` from the clap definitions; `cargo xtask codegen` writes the
//! page.

#[allow(dead_code, reason = "only the definitions are used, not parsed values")]
#[path = "../src/flags.rs"]
mod flags;

use std::io::{self, Write};

use clap::{Arg, Command, CommandFactory as _};

const HEAD: &str = "# tikv-ctl

Generated from the command line definition by `cargo xtask codegen`; do not edit.
`tikv-ctl help COMMAND` prints the same help.";

const EXIT_CODES: &str = "## Exit codes

| code | meaning |
|---|---|
| 0 | success; for `status`, the cluster is healthy |
| 1 | the command failed; the error is on standard error |
| 2 | invalid command line |
| 3 | `status`: the cluster is degraded |
| 4 | `status`: the cluster is at risk |
| 5 | `status`: the cluster is down |
| 130 | `decommission` or `drain` was interrupted; the operation continues in the background |";

fn main() -> io::Result<()> {
    let mut tool = flags::Flags::command().disable_help_subcommand(true);
    tool.build();
    let out = &mut io::stdout().lock();
    writeln!(out, "{HEAD}\n\n{}\n", description(&tool))?;
    write_overview(out, &tool)?;
    writeln!(out, "\n## Global options\n\nEvery command accepts these.")?;
    write_arguments(out, tool.get_arguments().filter(|arg| arg.is_global_set()))?;
    writeln!(out, "\n{EXIT_CODES}")?;
    for command in subcommands(&tool) {
        write_command(out, command, "tikv-ctl", "##")?;
    }
    write_shell_commands(out)
}

fn write_overview(out: &mut impl Write, tool: &Command) -> io::Result<()> {
    writeln!(out, "| group | command | purpose |\n|---|---|---|")?;

    for (title, names) in flags::groups::GROUPS {
        let commands = names
            .split(' ')
            .filter_map(|name| tool.find_subcommand(name));

        for (row, command) in commands.enumerate() {
            let group = if row == 0 { title } else { "" };
            let name = command.get_name();
            let about = summary(command);
            writeln!(out, "| {group} | [`{name}`](#tikv-ctl-{name}) | {about} |")?;
        }
    }
    Ok(())
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    let all = command.get_subcommands();
    all.filter(|command| !command.is_hide_set() && command.get_name() != "help")
}

/// Returns the first paragraph of a command's help.
fn summary(command: &Command) -> String {
    let about = command.get_about();
    about.map(ToString::to_string).unwrap_or_default()
}

/// Returns all paragraphs of a command's help, with backslashes escaped for Markdown.
fn description(command: &Command) -> String {
    let long = command.get_long_about().map(ToString::to_string);
    let text = long.unwrap_or_else(|| summary(command));
    text.replace('\\', "\\\\")
}

/// Writes the section of a command and those of its subcommands.
fn write_command(
    out: &mut impl Write,
    command: &Command,
    parent: &str,
    heading: &str,
) -> io::Result<()> {
    let path = format!("{parent} {}", command.get_name());
    writeln!(out, "\n{heading} {path}\n\n{}\n", description(command))?;
    let usage = command.clone().render_usage().to_string();
    let usage = usage.trim_start_matches("Usage: ");
    writeln!(out, "```text\n{usage}\n```")?;
    for alias in command.get_visible_aliases() {
        writeln!(out, "\nAlias: `{alias}`")?;
    }
    let arguments = command.get_arguments();
    write_arguments(
        out,
        arguments.filter(|arg| !arg.is_global_set() && arg.get_id() != "help"),
    )?;
    if let Some(text) = command.get_after_help() {
        writeln!(out, "\n```text\n{text}\n```")?;
    }
    for subcommand in subcommands(command) {
        write_command(out, subcommand, &path, &format!("{heading}#"))?;
    }
    Ok(())
}

/// Writes a table of arguments, or nothing if there are none.
fn write_arguments<'a>(
    out: &mut impl Write,
    arguments: impl Iterator<Item = &'a Arg>,
) -> io::Result<()> {
    for (row, arg) in arguments.enumerate() {
        if row == 0 {
            writeln!(out, "\n| argument | default | description |\n|---|---|---|")?;
        }
        let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
        // A default that is not a literal value is written at the end of the help text.
        let (mut help, default) = match help.split_once(" [default: ") {
            Some((help, default)) => (help.to_owned(), default.trim_end_matches(']').to_owned()),
            None => (help.clone(), default_value(arg)),
        };
        let values = arg.get_possible_values();
        if arg.get_action().takes_values() && !values.is_empty() {
            let names: Vec<_> = values.iter().map(|value| value.get_name()).collect();
            help = format!("{help}: {}", names.join(", "));
        }
        for alias in arg.get_visible_aliases().unwrap_or_default() {
            help = format!("{help} (alias: `--{alias}`)");
        }
        writeln!(out, "| `{arg}` | {default} | {help} |")?;
    }
    Ok(())
}

/// Returns the literal default of an argument as code. Switches and empty defaults have none.
fn default_value(arg: &Arg) -> String {
    match arg.get_default_values() {
        [value] if arg.get_action().takes_values() && !value.is_empty() => {
            format!("`{}`", value.to_string_lossy())
        }
        _ => String::new(),
    }
}

fn write_shell_commands(out: &mut impl Write) -> io::Result<()> {
    let mut shell = flags::data::ShellLine::command();
    shell.build();
    writeln!(out, "\n## Commands of the shell\n")?;
    writeln!(out, "`tikv-ctl shell` reads one of these per line.\n")?;
    writeln!(out, "| command | purpose |\n|---|---|")?;
    for command in subcommands(&shell) {
        let mut usage = command.get_name().to_owned();
        for arg in command.get_arguments().filter(|arg| arg.get_id() != "help") {
            usage = match arg.is_positional() {
                true => format!("{usage} {arg}"),
                false => format!("{usage} [{arg}]"),
            };
        }
        if command.has_subcommands() {
            usage.push_str(" <COMMAND>");
        }
        writeln!(out, "| `{usage}` | {} |", summary(command))?;
    }
    Ok(())
}
