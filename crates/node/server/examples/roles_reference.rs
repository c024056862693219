//! Prints `docs/reference/roles.md`, for `cargo xtask codegen`.

use std::io::Write as _;

fn main() -> std::io::Result<()> {
    std::io::stdout().write_all(server::roles_reference().as_bytes())
}
