//! Prints for the user. `println!` panics once the terminal has closed, and the run must then still
//! save its state and stop its servers, so these functions ignore errors.

use std::io::{Write as _, stderr, stdout};

pub(crate) fn print_line(line: &str) {
    let _ = writeln!(stdout(), "{line}");
}

/// Prints a line that begins with the name of the program.
pub(crate) fn notice(text: &str) {
    print_line(&format!("soak: {text}"));
}

pub(crate) fn print_error(error: &anyhow::Error) {
    let _ = writeln!(stderr(), "soak: {error:#}");
}
