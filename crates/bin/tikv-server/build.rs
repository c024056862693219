//! Prepares the C++ parts of the program: its runtime, and the settings of the system's abseil.

mod cxx_runtime;

fn main() {
    cxx_runtime::link_statically();
    compile_abseil_settings();
}

/// Compiles `src/abseil.cc` if the program links the system's gRPC. See `src/abseil.rs`.
fn compile_abseil_settings() {
    println!("cargo::rustc-check-cfg=cfg(system_abseil)");
    println!("cargo::rerun-if-changed=src/abseil.cc");
    println!("cargo::rerun-if-env-changed=GRPCIO_SYS_USE_PKG_CONFIG");

    let uses_system_grpc = std::env::var("GRPCIO_SYS_USE_PKG_CONFIG").is_ok_and(|flag| flag == "1");
    if !uses_system_grpc {
        return;
    }

    // Without abseil's headers the program is correct, and a little slower.
    let mut search = pkg_config::Config::new();
    let Ok(abseil) = search.cargo_metadata(false).probe("absl_synchronization") else {
        return;
    };

    cc::Build::new()
        .cpp(true)
        .std("c++23")
        // Abseil 2022 includes <ciso646>, which warns since C++20.
        .flag("-Wno-cpp")
        .includes(&abseil.include_paths)
        .file("src/abseil.cc")
        .compile("abseil_settings");

    for directory in &abseil.link_paths {
        println!("cargo::rustc-link-search=native={}", directory.display());
    }
    println!("cargo::rustc-link-lib=absl_synchronization");
    println!("cargo::rustc-cfg=system_abseil");
}
