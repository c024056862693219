//! Formats an error with its causes.

use std::error::Error;

/// Returns the messages of `error` and its sources, separated by colons. A source that an outer
/// message quotes is not repeated.
pub fn with_causes(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |it| (*it).source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{0}")]
    struct Layer(&'static str, #[source] Option<Box<Layer>>);

    #[test]
    fn each_cause_appears_once() {
        let inner = Layer("PD: rejected", Some(Box::new(Layer("rejected", None))));
        let outer = Layer("cannot start", Some(Box::new(inner)));
        assert_eq!(with_causes(&outer), "cannot start: PD: rejected");
    }
}
