//! Generates the messages that `kvproto_core` lacks.

use kvproto_codegen::{Packages, Result, generate_messages};

fn main() -> Result<()> {
    generate_messages(Packages::Rest)
}
