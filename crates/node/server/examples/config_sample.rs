//! Prints the packaged configuration file; `cargo xtask codegen` writes it to its place.

use std::io::Write as _;

fn main() -> std::io::Result<()> {
    let mut config = server::config::Config::default();
    config.storage.data_dir = "/var/lib/tikv".into();
    std::io::stdout().write_all(server::config::reference::sample(&config).as_bytes())
}
