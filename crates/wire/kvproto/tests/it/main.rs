//! Protocol tests: the schema equals the reference schema, and no message overflows the stack.
//!
//! `tests/facts/*.tsv` is the reference schema of TiKV and PD, one file per protobuf package;
//! `schema` explains the format.

#![allow(
    clippy::unwrap_used,
    reason = "tests may unwrap, also outside their own functions"
)]

mod agreement;
mod bounded;
mod defaults;
mod difference;
mod recursion;
mod schema;

use protobuf::Message as _;
use protobuf::descriptor::{DescriptorProto, FileDescriptorSet};

/// Our descriptors, as the build script made them.
fn ours() -> FileDescriptorSet {
    FileDescriptorSet::parse_from_bytes(kvproto::FILE_DESCRIPTOR_SET).unwrap()
}

/// Returns the message `name` (`package.Outer.Inner`) of `set` for mutation.
fn message<'a>(set: &'a mut FileDescriptorSet, name: &str) -> &'a mut DescriptorProto {
    let file = set
        .file
        .iter_mut()
        .find(|file| {
            let package = file.get_package();
            name.strip_prefix(package)
                .is_some_and(|rest| rest.starts_with('.'))
        })
        .unwrap_or_else(|| panic!("no package of {name}"));
    let mut parts = name[file.get_package().len() + 1..].split('.');
    let outer = parts.next().unwrap();
    let mut found = file
        .message_type
        .iter_mut()
        .find(|m| m.get_name() == outer)
        .unwrap();
    for inner in parts {
        found = found
            .nested_type
            .iter_mut()
            .find(|m| m.get_name() == inner)
            .unwrap();
    }
    found
}
