//! Compares the lists with the interfaces that the sources provide, and words each difference.

use std::collections::{BTreeMap, BTreeSet};

use super::{Line, Lists, Mode, Provided, downstream, exhaustive, hidden, list_path};

/// The differences between the lists and the sources.
#[derive(Default)]
pub(super) struct Comparison {
    /// One message for each listed line that no longer holds.
    pub(super) broken: Vec<String>,
    /// The provided lines that no list states.
    pub(super) new: Lists,
    /// The entries of the list `hidden` whose item is gone. They promise nothing.
    obsolete: BTreeSet<String>,
}

impl Comparison {
    pub(super) fn of(listed: &Lists, provided: &Provided) -> Comparison {
        let mut comparison = Comparison::default();
        let mut stated_lines = BTreeSet::new();
        let mut stated_members = BTreeSet::new();

        for (list, lines) in listed {
            let candidates = provided.lines.get(list).map_or(&[][..], Vec::as_slice);
            let by_text: BTreeMap<_, _> =
                candidates.iter().map(|line| (&line.text, line)).collect();

            for line in lines {
                let equivalent = || {
                    let library = list.strip_prefix("crates/")?;
                    candidates.iter().find(|candidate| {
                        provided.aliases.holds(library, line, candidate)
                            || exhaustive::requires_no_more(line, &candidate.text)
                    })
                };

                if let Some(found) = by_text.get(line).copied().or_else(equivalent) {
                    stated_lines.insert((list, &found.text));
                    stated_members.extend(&found.member);
                } else if list == hidden::LIST {
                    comparison.obsolete.insert(line.clone());
                } else {
                    let explanation = explain_break(list, line, candidates);
                    comparison.broken.push(message(list, line, &explanation));
                }
            }
        }

        for (list, lines) in &provided.lines {
            for line in lines.iter().filter(|line| line.listable) {
                let member = line.member.as_ref();
                let is_stated = stated_lines.contains(&(list, &line.text))
                    || member.is_some_and(|member| stated_members.contains(member));

                if !is_stated {
                    let new_lines = comparison.new.entry(list.clone()).or_default();
                    new_lines.insert(line.text.clone());
                }
            }
        }

        comparison
    }

    /// Returns one message for each difference that fails the command in `mode`.
    pub(super) fn problems(&self, mode: Mode) -> Vec<String> {
        // A changed item also has a new line. Advice to list that line would be wrong.
        if !self.broken.is_empty() {
            return self.broken.clone();
        }

        let mut problems = Vec::new();

        for (list, lines) in &self.new {
            for line in lines {
                if let Some(explanation) = explain_new_line(list, line, mode) {
                    problems.push(message(list, line, explanation));
                }
            }
        }

        if mode == Mode::Check {
            let explanation = "is no longer hidden there: run `cargo xtask promises`";
            for entry in &self.obsolete {
                problems.push(message(hidden::LIST, entry, explanation));
            }
        }

        problems
    }

    /// Returns the new contents of each list that differs from the sources.
    pub(super) fn updated_lists(&self, listed: &Lists) -> Lists {
        let mut updated = self.new.clone();
        if !self.obsolete.is_empty() {
            updated.entry(hidden::LIST.to_owned()).or_default();
        }

        for (list, lines) in &mut updated {
            let old_lines = listed.get(list).into_iter().flatten();
            let kept = old_lines.filter(|line| !self.obsolete.contains(*line));
            lines.extend(kept.cloned());
        }

        updated
    }
}

fn message(list: &str, line: &str, explanation: &str) -> String {
    format!("{}: {line}\n    {explanation}", list_path(list))
}

/// Says what to do about a line that is not listed. Returns `None` if the command adds it.
fn explain_new_line(list: &str, line: &str, mode: Mode) -> Option<&'static str> {
    if list == hidden::LIST {
        return Some(
            "is hidden outside `internal`: move it into its crate's `#[doc(hidden)] pub mod \
             internal`, or add this line by hand",
        );
    }

    if exhaustive::freezes_type(line) {
        return Some(
            "could never grow: mark it `#[non_exhaustive]`, move it into `internal`, or add this \
             line by hand",
        );
    }

    match mode {
        Mode::Add => None,
        Mode::Check if list.starts_with("crates/") => Some(
            "is not listed: list it with `cargo xtask promises`, or move it into `internal` if \
             only the workspace needs it",
        ),
        Mode::Check => Some("is not listed: list it with `cargo xtask promises`"),
    }
}

/// Says what has become of a listed line, given the lines that the sources provide for its list.
fn explain_break(list: &str, line: &str, provided: &[Line]) -> String {
    if list == downstream::LIST {
        return "has changed: restore its sources, and make the product compile them".to_owned();
    }

    let texts = provided.iter().map(|line| line.text.as_str());
    if let Some(explanation) = exhaustive::explain_break(line, texts.clone()) {
        return explanation;
    }

    let current_signature = line.split_once(": ").and_then(|(subject, _)| {
        let subject = format!("{subject}: ");
        let signatures = texts.filter_map(|text| text.strip_prefix(&subject));

        // A re-export has two lines, of which `use` says less.
        signatures.min_by_key(|signature| signature.starts_with("use "))
    });

    match current_signature {
        Some(signature) => format!("is now: {signature}"),
        None => "is gone".to_owned(),
    }
}
