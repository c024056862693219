//! `/debug/pprof/symbol`: resolves addresses to names, for tools that read unsymbolized profiles.

use std::fmt::Write as _;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use super::{Node, body, error_response};

/// `GET`: reports that symbols are available.
pub(super) async fn count() -> &'static str {
    "num_symbols: 1\n"
}

/// `POST`: takes hexadecimal addresses separated by `+`, and returns a line with the address and
/// the name for each.
pub(super) async fn resolve(State(shared): Node, request: Request) -> Response {
    let bytes = match body(&shared, request).await {
        Ok(bytes) => bytes,
        Err(error_response) => return error_response,
    };
    let text = String::from_utf8_lossy(&bytes).trim().to_owned();
    let lookup = shared
        .runtime
        .spawner
        .spawn_dedicated("symbols", async move { names(&text) });
    match lookup.await {
        Ok(Ok(lines)) => lines.into_response(),
        Ok(Err(error)) => error_response(StatusCode::BAD_REQUEST, error),
        Err(error) => error_response(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

/// Resolves the addresses. This is slow, because it loads the program's symbols.
fn names(text: &str) -> Result<String, String> {
    let mut lines = String::new();
    for one in text.split('+').filter(|one| !one.is_empty()) {
        let digits = one.strip_prefix("0x").unwrap_or(one);
        let address = usize::from_str_radix(digits, 16)
            .map_err(|_| format!("invalid hexadecimal address {one:?}"))?;
        let mut names = Vec::new();
        backtrace::resolve(address as *mut std::ffi::c_void, |symbol| {
            names.extend(symbol.name().map(|name| name.to_string()));
        });
        // Inlined functions come first.
        let name = if names.is_empty() {
            "??".to_owned()
        } else {
            names.join("--")
        };
        // Writing to a String cannot fail.
        let _ = writeln!(lines, "{one}\t{name}");
    }
    backtrace::clear_symbol_cache();
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_have_names() {
        // A stack holds return addresses, so the preceding instruction is what gets resolved.
        let address = names as *const () as usize + 4;
        let lines = names(&format!("0x{address:x}+0x1")).unwrap();
        let lines: Vec<_> = lines.lines().collect();
        assert_eq!(lines.len(), 2);
        assert!(lines[0].contains("names"), "{lines:?}");
        assert_eq!(lines[1], "0x1\t??");
        assert!(names("0xzz").unwrap_err().contains("0xzz"));
    }
}
