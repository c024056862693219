//! Reads what `tikv-ctl --json` prints.

use serde_json::{Deserializer, Value};

/// Returns the result of a command, which is the last of its JSON documents.
///
/// The earlier ones show its progress. Whether there are any depends on the speed of the machine.
#[must_use]
pub fn last_document(stdout: &[u8]) -> Option<Value> {
    let documents = Deserializer::from_slice(stdout).into_iter();

    documents.map_while(Result::ok).last()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn progress_before_the_result_is_skipped() {
        let stdout = b"{\"phase\":\"copying\"}\n{\n  \"end-ts\": 7\n}\n";

        assert_eq!(last_document(stdout), Some(json!({"end-ts": 7})));
        assert_eq!(last_document(b""), None);
    }
}
