//! Generates the messages of the core packages.

use kvproto_codegen::internal::{Packages, Result, generate_messages};

fn main() -> Result<()> {
    generate_messages(Packages::Core)
}
