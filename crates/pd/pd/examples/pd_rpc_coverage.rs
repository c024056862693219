//! Prints PD's part of `docs/reference/rpc-coverage.md`, for `cargo xtask codegen`.

use std::io::Write as _;

fn main() -> std::io::Result<()> {
    std::io::stdout().write_all(pd::rpc_table::coverage().as_bytes())
}
