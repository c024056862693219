//! What servers and tools do, or refuse, under their default settings.

mod clocks;
mod destinations;
mod encryption;
mod key_kinds;
mod start;
mod terminal_text;
mod unix_users;
mod web_pages;
