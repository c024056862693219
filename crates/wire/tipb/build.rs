//! Compiles `proto/*.proto` into Rust messages under `OUT_DIR`, without reflection.

use std::error::Error;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::{env, fs};

use protobuf::Message as _;
use protobuf::descriptor::FileDescriptorSet;
use protobuf_codegen::Customize;

const MODULES: [&str; 5] = ["analyze", "checksum", "executor", "expression", "select"];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let (out_dir, mut modules) = (PathBuf::from(env::var("OUT_DIR")?), String::new());
    for module in MODULES {
        let (name, mut compiler) = (format!("{module}.proto"), protox::Compiler::new(["proto"])?);
        compiler.include_imports(true).open_file(&name)?;
        let set = FileDescriptorSet::parse_from_bytes(&compiler.encode_file_descriptor_set())?;
        let options = Customize {
            lite_runtime: Some(true),
            // The children of an expression are slices of the request, not copies.
            carllerche_bytes_for_bytes: Some(module == "expression"),
            ..Customize::default()
        };
        for file in protobuf_codegen::r#gen(&set.file, &[name], &options) {
            let path = out_dir.join(&file.name);
            fs::write(&path, file.content)?;
            writeln!(
                modules,
                "#[path = {path:?}]\nmod {module};\npub use {module}::*;"
            )?;
        }
    }
    Ok(fs::write(out_dir.join("modules.rs"), modules)?)
}
