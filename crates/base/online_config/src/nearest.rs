//! Finds the key that a misspelt or misplaced key of a configuration stands for.

use strsim::damerau_levenshtein;

/// Returns the one of the `known` keys that `unknown` most likely stands for, if any is close. All
/// are full keys, with their sections.
fn nearest_key<'a>(unknown: &str, known: &[&'a str]) -> Option<&'a str> {
    let unknown = unknown.to_lowercase().replace('_', "-");
    let with_edits = |key: &'a str| (damerau_levenshtein(&unknown, key), key);

    // The right name in a wrong section can be many edits away from the full key.
    let misplaced = known
        .iter()
        .copied()
        .filter(|key| name_of(key) == name_of(&unknown))
        .map(with_edits)
        .min();

    let misspelt = || {
        let nearest = known.iter().copied().map(with_edits).min();
        nearest.filter(|(edits, key)| *edits <= key.len().max(unknown.len()) / 3)
    };

    misplaced.or_else(misspelt).map(|(_, key)| key)
}

/// Returns what to tell the user about a key that is not among the `known` ones.
pub fn no_such_key(unknown: &str, known: &[&str]) -> String {
    match nearest_key(unknown, known) {
        Some(meant) => format!("no such key, did you mean {meant}?"),
        None => "no such key".to_owned(),
    }
}

/// Returns a key without its sections.
fn name_of(key: &str) -> &str {
    key.rsplit_once('.').map_or(key, |(_, name)| name)
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    const KNOWN: [&str; 3] = ["disk.data-dir", "web.addr", "web.admin.addr"];

    #[test_case("disk.data-dri" => Some("disk.data-dir"); "misspelt name")]
    #[test_case("DISK.DATA_DIR" => Some("disk.data-dir"); "other notation")]
    #[test_case("data_dir" => Some("disk.data-dir"); "missing section")]
    #[test_case("web.admni.addr" => Some("web.admin.addr"); "misspelt section")]
    #[test_case("something.else" => None; "nothing close")]
    fn meant_key(unknown: &str) -> Option<&'static str> {
        nearest_key(unknown, &KNOWN)
    }
}
