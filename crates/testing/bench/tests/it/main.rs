//! Tests of the public API: the report as a golden file, signal handling, and a smoke run of the
//! loads.

mod growth;
mod interrupt;
mod report;
mod smoke;

/// The lock memory scenario reads jemalloc's statistics, as in the binary.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;
