//! Links the C++ runtime as `tikv-server` does.

#[path = "../tikv-server/cxx_runtime.rs"]
mod cxx_runtime;

fn main() {
    cxx_runtime::link_statically();
}
