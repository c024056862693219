//! Prints `docs/reference/openapi.json`.

#![allow(clippy::print_stdout, reason = "the output is the document")]

fn main() {
    println!("{:#}", http_api::openapi_document());
}
