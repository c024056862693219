//! What servers and tools do, or refuse, for a user who has not read the manual.

mod clocks;
mod destinations;
mod encryption;
mod key_kinds;
mod start;
mod terminal_text;
mod web_pages;
