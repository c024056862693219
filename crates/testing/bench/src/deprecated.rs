//! Former names of public items, kept as hidden aliases.

use std::io::Result;

#[doc(hidden)]
#[deprecated(note = "renamed to `kill_children_on_signal`")]
pub fn end_children_when_asked() -> Result<()> {
    crate::kill_children_on_signal()
}
