//! Generates the messages of the core packages.

use kvproto_codegen::{Packages, Result, generate_messages};

fn main() -> Result<()> {
    generate_messages(Packages::Core)
}
