//! Commands that read, write and watch keys.

pub(crate) mod operations;
pub(crate) mod shell;
pub(crate) mod watch;
