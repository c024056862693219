//! Compiles RocksDB and Snappy once per machine, outside cargo.
//!
//! The build script of `librocksdb-sys` compiles 343 files one by one, and again for every profile
//! and feature set. This module compiles the same sources with the same defines into a cache that
//! all clones share, and the build script then only links them.
//!
//! - Debug builds have a library of their own, which compiles in less than half of the time. Cargo
//!   has one environment for all profiles, so `librocksdb-sys` gets an empty `librocksdb.a`, and
//!   the build script of `engine_rocks` links the library for its profile.
//! - Sources are compiled in unity batches, so the compiler parses the headers once per batch.
//! - The cache directory is named after a hash of the recipe: versions, compiler and flags.
//! - A finished object file or archive gets its name by a rename, so an interrupted build resumes.
//! - A file lock lets two builds on one machine share the work instead of racing.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, bail, ensure};
use cargo_metadata::Metadata;

use super::resources;
use crate::compile::Profile;
use crate::process::{self, ask};

/// Source files per batch. The compiler needs about 1.5 GiB for one batch.
const BATCH_FILES: usize = 48;

/// The same for a debug build. Headers and templates are a larger part of its time, so it has
/// fewer batches, of about 2 GiB each.
const DEBUG_BATCH_FILES: usize = 75;

/// `-Og` compiles as fast as `-O0`, because it emits a third of the code. At that level GCC cannot
/// inline what xxHash demands by default.
const DEBUG_FLAGS: &[&str] = &["-Og", "-DXXH_NO_INLINE_HINTS=1"];

/// Room for the objects, the archive and the temporary files of the compiler.
const SPACE_BYTES: u64 = resources::GIB / 2;

/// The names of the libraries. `crates/engine/engine_rocks/build.rs` has those of RocksDB too.
const RELEASE_LIBRARY: &str = "rocksdb_release";
const DEBUG_LIBRARY: &str = "rocksdb_debug";
const EMPTY_LIBRARY: &str = "rocksdb";
const SNAPPY_LIBRARY: &str = "snappy";

/// The features of `librocksdb-sys` that [`FLAGS`] implements, or that do not affect the C++ code.
const KNOWN_FEATURES: [&str; 8] = [
    "bindgen-runtime",
    "default",
    "lz4",
    "lz4-sys",
    "snappy",
    "static",
    "zstd",
    "zstd-sys",
];

/// The flags and defines that the build script of `librocksdb-sys` uses on Linux, with two changes.
/// The optimisation level is that of RocksDB's own Makefile. And the code is for programs, not for
/// shared libraries: with `-fPIC`, GCC inlines no function that another library could replace.
const FLAGS: &str = "-O2 -std=c++20 -fPIE -ffunction-sections -fdata-sections -w -include cstdint \
    -DNDEBUG=1 -DSNAPPY=1 -DLZ4=1 -DZSTD=1 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DOS_LINUX \
    -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX -DROCKSDB_SCHED_GETCPU_PRESENT \
    -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT";

/// Optional parts of RocksDB that `engine_rocks` does not call. The C API refers to them, but the
/// linker drops those functions. If a new call fails to link, remove its part from this list.
const OMITTED: [&str; 21] = [
    "db/repair.cc",
    "table/sst_file_dumper.cc",
    "tools/",
    "utilities/agg_merge/",
    "utilities/backup/",
    "utilities/blob_db/",
    "utilities/cache_dump_load",
    "utilities/cassandra/",
    "utilities/debug.cc",
    "utilities/env_mirror.cc",
    "utilities/fault_injection_",
    "utilities/option_change_migration/",
    "utilities/persistent_cache/",
    "utilities/secondary_index/",
    "utilities/simulator_cache/",
    "utilities/sorted_run_builder/",
    "utilities/transactions/lock/",
    "utilities/transactions/optimistic_",
    "utilities/transactions/pessimistic_",
    "utilities/transactions/transaction_",
    "utilities/transactions/write_",
];

/// The sources that each step of an iterator runs through. They form one batch, so that the
/// compiler can inline across them.
const ITERATOR_SOURCES: [&str; 13] = [
    "monitoring/perf_context.cc",
    "monitoring/perf_level.cc",
    "util/coding.cc",
    "util/comparator.cc",
    "db/dbformat.cc",
    "db/wide/read_path_blob_resolver.cc",
    "db/db_iter.cc",
    "db/arena_wrapped_db_iter.cc",
    "db/version_set.cc",
    "table/iterator.cc",
    "table/merging_iterator.cc",
    "table/block_based/block.cc",
    "table/block_based/block_based_table_iterator.cc",
];

/// Flags for the batch of [`ITERATOR_SOURCES`]. By default, GCC stops inlining early in so large a
/// file. With these limits a step takes a sixth less time. Other batches would only compile
/// more slowly.
const ITERATOR_FLAGS: &[&str] = &[
    "-O3",
    "--param=inline-unit-growth=300",
    "--param=large-function-growth=400",
    "--param=max-inline-insns-auto=100",
    "--param=max-inline-insns-single=400",
];

/// This source calls an interface that an [omitted](OMITTED) part implements. GCC would guess that
/// implementation and call it directly, so the linker could not drop it. The source is therefore a
/// batch of its own, with [`NO_GUESSED_CALLS`].
const SNAPSHOT_CHECKER_SOURCE: &str = "utilities/transactions/snapshot_checker.cc";

const NO_GUESSED_CALLS: &[&str] = &["-fno-devirtualize-speculatively"];

/// Everything that determines the compiled libraries.
pub(super) struct Recipe {
    version: String,
    /// The versions of LZ4 and Zstandard. RocksDB is compiled against their headers.
    compression_versions: [String; 2],
    /// The first line of `c++ --version`.
    compiler: String,
    flags: Vec<String>,
    includes: Vec<PathBuf>,
    batches: Vec<Batch>,
}

/// One translation unit.
#[derive(Debug, PartialEq, Eq)]
struct Batch {
    library: &'static str,
    /// Paths from the root of `librocksdb-sys`.
    sources: Vec<String>,
    /// They follow the flags of the recipe.
    flags: &'static [&'static str],
}

impl Recipe {
    /// Returns the recipe for this machine, or `None` where the build script has to compile
    /// RocksDB: on systems other than 64-bit little-endian Linux.
    pub(super) fn of(metadata: &Metadata) -> anyhow::Result<Option<Recipe>> {
        let supported = cfg!(all(
            target_os = "linux",
            target_pointer_width = "64",
            target_endian = "little"
        ));
        if !supported {
            return Ok(None);
        }
        let package = |name: &str| {
            let found = metadata.packages.iter().find(|it| it.name == name);
            found.with_context(|| format!("{name} is not a dependency"))
        };
        let root = |name: &str| {
            anyhow::Ok(
                package(name)?
                    .manifest_path
                    .as_std_path()
                    .with_file_name(""),
            )
        };
        let binding = package("librocksdb-sys")?;
        let nodes = metadata.resolve.iter().flat_map(|resolve| &resolve.nodes);
        let features = nodes.filter(|node| node.id == binding.id);
        for feature in features.flat_map(|node| &node.features) {
            ensure!(
                KNOWN_FEATURES.contains(&feature.as_str()),
                "add the defines of the librocksdb-sys feature `{feature}` to {}",
                file!()
            );
        }
        let sources = root("librocksdb-sys")?;
        let list = sources.join("rocksdb_lib_sources.txt");
        let list = fs::read_to_string(&list)
            .with_context(|| format!("failed to read {}", list.display()))?;
        for source in ITERATOR_SOURCES
            .into_iter()
            .chain([SNAPSHOT_CHECKER_SOURCE])
        {
            ensure!(
                list.split_whitespace().any(|path| path == source),
                "RocksDB no longer has {source}: update the list in {}",
                file!()
            );
        }

        let compiler = ask(Command::new("c++").arg("--version")).context("failed to run c++")?;
        let flags = FLAGS
            .split_whitespace()
            .chain(crc32c_flags().iter().copied());
        let gtest = "rocksdb/third-party/gtest-1.8.1/fused-src";
        let own = ["rocksdb/include", "rocksdb", gtest, "snappy", "."];
        let mut includes = Vec::from(own.map(|directory| sources.join(directory)));
        includes.push(root("lz4-sys")?.join("liblz4/lib"));
        includes.push(root("zstd-sys")?.join("zstd/lib"));
        Ok(Some(Recipe {
            version: binding.version.to_string(),
            compression_versions: [
                package("lz4-sys")?.version.to_string(),
                package("zstd-sys")?.version.to_string(),
            ],
            compiler: compiler.lines().next().unwrap_or_default().to_owned(),
            flags: flags.map(str::to_owned).collect(),
            includes,
            batches: batches(&list),
        }))
    }

    /// Returns the directory below `cache` for the libraries of this recipe.
    pub(super) fn directory(&self, cache: &Path) -> PathBuf {
        let text = format!(
            "{} {:?} {:?} {:?}",
            self.compiler, self.compression_versions, self.flags, self.batches
        );

        // FNV-1a: the name must not change with the Rust version, as that of `DefaultHasher` may.
        let hash = text.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        cache.join(format!("rocksdb-{}-{hash:016x}", self.version))
    }

    /// Compiles the libraries for `profile` into `directory`, unless they are there.
    pub(super) fn build(&self, directory: &Path, profile: Profile) -> anyhow::Result<()> {
        let (library, cpu_minutes) = match profile {
            Profile::Dev => (DEBUG_LIBRARY, 3),
            Profile::Release => (RELEASE_LIBRARY, 8),
        };

        // A debug build can link the release library too.
        let exists = |library| archive(directory, library).is_file();
        let is_built = || exists(library) || exists(RELEASE_LIBRARY);
        if is_built() {
            return Ok(());
        }

        resources::ensure_space(directory, SPACE_BYTES, "XDG_CACHE_HOME")?;
        fs::create_dir_all(directory)
            .with_context(|| format!("failed to create {}", directory.display()))?;
        let lock = File::create(directory.join("lock"))?;
        if lock.try_lock().is_err() {
            println!("setup: waiting for another process that is compiling RocksDB");
            lock.lock()?;
        }
        if is_built() {
            return Ok(());
        }

        println!(
            "setup: compiling RocksDB into {}, once per machine ({})",
            directory.display(),
            resources::estimate(cpu_minutes)
        );

        // RocksDB comes last, because its archive marks the build as complete.
        for library in [EMPTY_LIBRARY, SNAPPY_LIBRARY, library] {
            if !exists(library) {
                self.build_library(directory, library)?;
            }
        }
        Ok(())
    }

    fn build_library(&self, directory: &Path, library: &str) -> anyhow::Result<()> {
        let objects = directory.join(library);
        fs::create_dir_all(&objects)?;

        let mut numbers = Vec::from_iter(0..self.batches.len());
        numbers.retain(|number| self.batches[*number].library == library);

        let compiled = AtomicUsize::new(0);
        let results = process::in_parallel(&numbers, resources::jobs(), |number| {
            self.compile(&objects, *number)?;

            let compiled = compiled.fetch_add(1, Ordering::Relaxed) + 1;
            println!("setup: {library}: part {compiled} of {}", numbers.len());
            anyhow::Ok(())
        });
        results.into_iter().collect::<anyhow::Result<()>>()?;

        // `ar` would add to what an interrupted run has left.
        let partial = archive(&objects, library);
        if partial.exists() {
            fs::remove_file(&partial)?;
        }

        let members = numbers.iter().map(|number| object(&objects, *number));
        process::read(Command::new("ar").arg("crs").arg(&partial).args(members))?;
        File::open(&partial)?.sync_all()?;
        fs::rename(&partial, archive(directory, library))?;

        Ok(fs::remove_dir_all(&objects)?)
    }

    fn compile(&self, objects: &Path, number: usize) -> anyhow::Result<()> {
        let object = object(objects, number);
        if object.is_file() {
            return Ok(());
        }
        let (source, partial) = (object.with_extension("cc"), object.with_extension("tmp"));
        let lines = self.batches[number].sources.iter();
        let text: String = lines.map(|path| format!("#include \"{path}\"\n")).collect();
        fs::write(&source, text)?;
        let mut compiler = Command::new("c++");
        compiler.args(&self.flags).args(self.batches[number].flags);
        for include in &self.includes {
            compiler.arg("-I").arg(include);
        }
        compiler.arg("-c").arg(&source).arg("-o").arg(&partial);
        if process::read(&mut compiler).is_err() {
            bail!(
                "failed to compile {}. With ROCKSDB_COMPILE=1 in the environment, cargo compiles \
                 RocksDB file by file instead",
                source.display()
            );
        }
        File::open(&partial)?.sync_all()?;
        Ok(fs::rename(partial, object)?)
    }
}

fn archive(directory: &Path, library: &str) -> PathBuf {
    directory.join(format!("lib{library}.a"))
}

fn object(objects: &Path, number: usize) -> PathBuf {
    objects.join(format!("batch-{number}.o"))
}

/// Splits the source list of `librocksdb-sys` into batches, and adds those of Snappy.
fn batches(list: &str) -> Vec<Batch> {
    let from_root = |path: &&str| match *path {
        // RocksDB generates this file; the binding ships it.
        "util/build_version.cc" => "build_version.cc".to_owned(),
        _ => format!("rocksdb/{path}"),
    };
    let rocksdb_batch = |library, paths: &[&str], flags| Batch {
        library,
        sources: paths.iter().map(from_root).collect(),
        flags,
    };

    let mut needed = Vec::from_iter(list.split_whitespace());
    needed.retain(|path| !OMITTED.iter().any(|omitted| path.starts_with(omitted)));

    let (iterator_paths, other_paths): (Vec<&str>, Vec<&str>) = needed
        .iter()
        .partition(|path| ITERATOR_SOURCES.contains(path));

    let (checker_paths, other_paths): (Vec<&str>, Vec<&str>) = other_paths
        .iter()
        .partition(|path| **path == SNAPSHOT_CHECKER_SOURCE);

    let mut batches = vec![
        rocksdb_batch(RELEASE_LIBRARY, &iterator_paths, ITERATOR_FLAGS),
        rocksdb_batch(RELEASE_LIBRARY, &checker_paths, NO_GUESSED_CALLS),
    ];
    for paths in other_paths.chunks(BATCH_FILES) {
        batches.push(rocksdb_batch(RELEASE_LIBRARY, paths, &[]));
    }
    for paths in needed.chunks(DEBUG_BATCH_FILES) {
        batches.push(rocksdb_batch(DEBUG_LIBRARY, paths, DEBUG_FLAGS));
    }
    for name in ["snappy", "snappy-sinksource", "snappy-c"] {
        batches.push(Batch {
            library: SNAPPY_LIBRARY,
            sources: vec![format!("snappy/{name}.cc")],
            flags: &[],
        });
    }
    batches
}

/// Returns the flags that enable hardware CRC32C, if this CPU has it.
fn crc32c_flags() -> &'static [&'static str] {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("sse4.2") && is_x86_feature_detected!("pclmulqdq") {
        return &["-msse4.2", "-mpclmul"];
    }
    #[cfg(target_arch = "aarch64")]
    if std::arch::is_aarch64_feature_detected!("crc")
        && std::arch::is_aarch64_feature_detected!("aes")
    {
        return &["-march=armv8-a+crc+aes+crypto"];
    }
    &[]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recipe(sources: &Path, list: &str) -> Recipe {
        Recipe {
            version: "1.0".to_owned(),
            compression_versions: ["1.9".to_owned(), "1.5".to_owned()],
            compiler: "c++ 12".to_owned(),
            flags: vec!["-O0".to_owned()],
            includes: vec![sources.to_owned()],
            batches: batches(list),
        }
    }

    #[test]
    fn every_needed_source_is_in_exactly_one_batch() {
        let names = (0..100).map(|number| format!("db/{number}.cc\n"));
        let list: String = names
            .chain([format!("{SNAPSHOT_CHECKER_SOURCE}\n")])
            .chain(["tools/a.cc db/db_iter.cc util/build_version.cc".into()])
            .collect();
        let batches = batches(&list);
        assert_eq!(batches[0].sources, ["rocksdb/db/db_iter.cc"]);

        for (library, limit) in [
            (RELEASE_LIBRARY, BATCH_FILES),
            (DEBUG_LIBRARY, DEBUG_BATCH_FILES),
        ] {
            let mut sources = Vec::new();
            for batch in batches.iter().filter(|batch| batch.library == library) {
                assert!(batch.sources.len() <= limit);
                sources.extend(batch.sources.iter().map(String::as_str));
            }

            assert_eq!(sources.len(), 103);
            assert!(sources.contains(&"rocksdb/db/99.cc"));
            assert_eq!(sources[102], "build_version.cc");
        }
    }

    #[test]
    fn compiler_flags_and_sources_select_the_cache_directory_but_paths_do_not() {
        let directory = |change: fn(&mut Recipe)| {
            let mut recipe = recipe(Path::new("/a"), "a.cc");
            change(&mut recipe);
            recipe.directory(Path::new("/cache"))
        };
        let plain = directory(|_| {});
        assert_eq!(directory(|it| it.includes.push("/b".into())), plain);
        assert_ne!(directory(|it| it.compiler.push('1')), plain);
        assert_ne!(directory(|it| it.flags.push("-msse4.2".into())), plain);
        assert_ne!(directory(|it| it.version.push('1')), plain);
        assert_ne!(directory(|it| it.compression_versions[1].push('1')), plain);
        assert_ne!(directory(|it| it.batches = batches("b.cc")), plain);
    }

    #[test]
    fn failed_build_resumes_and_finished_build_compiles_nothing() {
        let root = std::env::temp_dir().join(format!("xtask-rocksdb-{}", std::process::id()));
        let write = |path: &str, text: &str| {
            fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            fs::write(root.join(path), text).unwrap();
        };
        write("rocksdb/a.cc", "int a() { return 1; }");
        write("snappy/snappy.cc", "int b() { return 1; }");
        write("snappy/snappy-sinksource.cc", "int c() { return 1; }");
        write("snappy/snappy-c.cc", "#error this test expects an error");
        let recipe = recipe(&root, "a.cc");
        let directory = recipe.directory(&root);
        let error = recipe.build(&directory, Profile::Dev).unwrap_err();
        assert!(error.to_string().contains("ROCKSDB_COMPILE=1"), "{error}");
        assert!(!archive(&directory, DEBUG_LIBRARY).exists());

        write("snappy/snappy-c.cc", "int d() { return 1; }");
        write("snappy/snappy.cc", "#error compiled a second time");
        recipe.build(&directory, Profile::Dev).unwrap();
        assert!(archive(&directory, SNAPPY_LIBRARY).is_file());
        assert!(!archive(&directory, RELEASE_LIBRARY).exists());

        recipe.build(&directory, Profile::Release).unwrap();
        assert!(archive(&directory, RELEASE_LIBRARY).is_file());

        // The release library serves both profiles.
        write("rocksdb/a.cc", "#error compiled a second time");
        fs::remove_file(archive(&directory, DEBUG_LIBRARY)).unwrap();
        recipe.build(&directory, Profile::Dev).unwrap();
        recipe.build(&directory, Profile::Release).unwrap();

        fs::remove_dir_all(root).unwrap();
    }
}
