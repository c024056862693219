//! Links the compiler's libstdc++ statically. The build scripts of both servers include this file.
//!
//! RocksDB needs the libstdc++ of the compiler that built it. If that compiler is newer than the
//! distribution's, the machines that install a package do not have it.

use std::path::{Path, PathBuf};
use std::{env, fs};

const ARCHIVE: &str = "libstdc++.a";

/// Does nothing if the compiler has no static library. The program then links the shared one.
pub(crate) fn link_statically() {
    let Some(archive) = find_archive() else {
        return;
    };

    // Our dependencies ask for `-lstdc++`. The linker searches this directory before the
    // compiler's, which has the shared library too.
    let out_directory = env::var_os("OUT_DIR").expect("cargo sets OUT_DIR");
    let directory = Path::new(&out_directory).join("cxx_runtime");

    // `fs::copy` would keep the mode of a read-only archive, and the next run could not replace it.
    let contents = fs::read(&archive).expect("the archive is readable");

    fs::create_dir_all(&directory).expect("OUT_DIR is writable");
    fs::write(directory.join(ARCHIVE), contents).expect("OUT_DIR is writable");

    println!("cargo::rerun-if-changed={}", archive.display());
    println!("cargo::rustc-link-search=native={}", directory.display());

    // The system's gRPC loads the system's libstdc++, and must not get parts of ours instead.
    println!("cargo::rustc-link-arg=-Wl,--exclude-libs,{ARCHIVE}");
}

fn find_archive() -> Option<PathBuf> {
    let mut compiler = cc::Build::new().cpp(true).get_compiler().to_command();
    compiler.arg(format!("-print-file-name={ARCHIVE}"));

    let output = compiler.output().ok()?;
    let path = PathBuf::from(String::from_utf8(output.stdout).ok()?.trim());

    // A compiler without the file prints only its name.
    path.is_absolute().then_some(path)
}
