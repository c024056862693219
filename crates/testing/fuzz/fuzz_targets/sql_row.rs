//! The libFuzzer entry point of [`fuzz::sql_row`].
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::sql_row(data));
