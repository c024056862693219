//! Reads the text of a configuration file. This module knows no configuration key.

use std::path::Path;
use std::{fs, io};

/// Reads a file in UTF-8, without the byte-order mark that editors on Windows put first.
pub fn read_text(path: &Path) -> io::Result<String> {
    let text = String::from_utf8(fs::read(path)?).map_err(|error| {
        let message = format!("{error}; save the file as UTF-8");

        io::Error::new(io::ErrorKind::InvalidData, message)
    })?;

    Ok(text.trim_start_matches('\u{feff}').to_owned())
}
