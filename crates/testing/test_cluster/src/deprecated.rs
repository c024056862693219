//! Former names of public methods, kept as hidden aliases.

use crate::{Process, TikvServer};

impl Process {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `resume`")]
    pub fn go_on(&mut self) -> anyhow::Result<()> {
        self.resume()
    }
}

impl TikvServer {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `resume`")]
    pub fn go_on(&mut self) -> anyhow::Result<()> {
        self.resume()
    }
}
