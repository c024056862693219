//! Compiles `proto/*.proto` into Rust messages under `OUT_DIR`: `protox` parses, and
//! `protobuf-codegen` writes the code.
#![doc = include_str!("../README.md")]

use std::error::Error;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

use protobuf::Message as _;
use protobuf::descriptor::{FileDescriptorProto, FileDescriptorSet};
use protobuf_codegen::Customize;

/// The result of a build script.
pub type Result<T> = std::result::Result<T, Box<dyn Error>>;

const PROTO_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/proto");

/// Parsed because others import it, but never generated: its Rust types are those of raft-rs.
const TYPES_FROM_RAFT: &str = "eraftpb";

/// The packages that the transaction layer needs, with all that they import.
const CORE: [&str; 10] = [
    "apipb",
    "deadlock",
    "disk_usage",
    "encryptionpb",
    "errorpb",
    "kvrpcpb",
    "metapb",
    "raft_serverpb",
    "resource_manager",
    "tracepb",
];

/// The packages that the workspace uses, which are compiled once for all callers. The functions of
/// the others are `#[inline]`, so only a crate that calls them compiles them. The list affects
/// nothing but build times.
const PRECOMPILED: [&str; 14] = [
    "deadlock",
    "errorpb",
    "etcdserverpb",
    "healthpb",
    "keyspacepb",
    "kvrpcpb",
    "meta_storagepb",
    "metapb",
    "mvccpb",
    "pdpb",
    "raft_cmdpb",
    "raft_serverpb",
    "resource_manager",
    "tikvpb",
];

/// The packages that one crate generates.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Packages {
    /// Those of `kvproto_core`.
    Core,
    /// Those of `kvproto_messages`.
    Rest,
}

/// All schema files, parsed.
pub struct Schema {
    encoded: Vec<u8>,
    descriptors: FileDescriptorSet,
}

impl Schema {
    /// Parses the schema, and makes cargo run the build script again when it changes.
    #[allow(clippy::print_stdout, reason = "cargo reads a build script's output")]
    pub fn parse() -> Result<Schema> {
        println!("cargo:rerun-if-changed={PROTO_DIR}");

        let mut files = Vec::new();
        for entry in fs::read_dir(PROTO_DIR)? {
            let path = entry?.path();
            if path.extension().is_some_and(|ext| ext == "proto") {
                files.push(path);
            }
        }
        files.sort();

        let mut compiler = protox::Compiler::new([Path::new(PROTO_DIR)])?;
        compiler.include_imports(true).open_files(&files)?;
        let encoded = compiler.encode_file_descriptor_set();

        Ok(Schema {
            descriptors: FileDescriptorSet::parse_from_bytes(&encoded)?,
            encoded,
        })
    }

    /// Returns the schema as an encoded `google.protobuf.FileDescriptorSet`.
    pub fn encoded(&self) -> &[u8] {
        &self.encoded
    }

    /// Returns the descriptor of each file.
    pub fn files(&self) -> &[FileDescriptorProto] {
        &self.descriptors.file
    }

    /// Returns the names of the Rust modules, which are those of the files.
    pub fn modules(&self) -> impl Iterator<Item = &str> {
        self.files()
            .iter()
            .map(|file| file.get_name().trim_end_matches(".proto"))
            .filter(|module| *module != TYPES_FROM_RAFT)
    }
}

/// Writes the messages of `packages`, and a `modules.rs` that declares their modules.
pub fn generate_messages(packages: Packages) -> Result<()> {
    let schema = Schema::parse()?;
    let files: Vec<String> = schema
        .modules()
        .filter(|module| CORE.contains(module) == (packages == Packages::Core))
        .map(|module| format!("{module}.proto"))
        .collect();

    let mut modules = Modules::default();
    for file in protobuf_codegen::r#gen(schema.files(), &files, &Customize::default()) {
        let module = file.name.trim_end_matches(".rs");
        modules.add(module, &String::from_utf8(file.content)?)?;
    }
    modules.finish()
}

/// The generated modules of one crate.
#[derive(Default)]
pub struct Modules {
    declarations: String,
}

impl Modules {
    /// Writes the file of a module.
    pub fn add(&mut self, module: &str, code: &str) -> Result<()> {
        let mut code = with_inline_accessors(code);
        if !PRECOMPILED.contains(&module) {
            code = with_inline_functions(&code);
        }

        let path = out_dir()?.join(format!("{module}.rs"));
        fs::write(&path, code)?;
        writeln!(self.declarations, "#[path = {path:?}]\npub mod {module};")?;
        Ok(())
    }

    /// Writes `modules.rs`.
    pub fn finish(self) -> Result<()> {
        fs::write(out_dir()?.join("modules.rs"), self.declarations)?;
        Ok(())
    }
}

/// Returns the directory for the output of the running build script.
pub fn out_dir() -> Result<PathBuf> {
    Ok(env::var("OUT_DIR")?.into())
}

/// Marks the field accessors of the messages and the methods of the clients `#[inline]`. There are
/// thousands, and most are never called, so a caller compiles only those that it uses.
fn with_inline_accessors(code: &str) -> String {
    code.replace("\n    pub fn ", "\n    #[inline]\n    pub fn ")
}

/// Marks all other functions `#[inline]`, for a package that is not [`PRECOMPILED`].
fn with_inline_functions(code: &str) -> String {
    code.replace("\n    fn ", "\n    #[inline]\n    fn ")
        .replace("\nfn register_", "\n#[inline]\nfn register_")
}
