//! Recognizes a misspelt or misplaced security key in a configuration file.
//!
//! Other unknown keys are only warnings. Ignoring one of these would switch a guard off.

/// `[securty]`, `cert-allowed-cns` and `cert_allowed_cn` are within this many edits.
const EDITS_MAX: usize = 3;

const ENCRYPTION_SECTION: &str = "security.encryption.";

/// Returns the one of the `guarded` keys that the `unknown` key probably stands for. All are full
/// keys, with their sections.
pub fn near_miss<'a>(unknown: &str, guarded: &[&'a str]) -> Option<&'a str> {
    let unknown = unknown.to_lowercase().replace('_', "-");

    // The value of a key may be a table, as in `security.encryption.masterkey.type`.
    let ends = unknown.match_indices('.').map(|(end, _)| end);
    let candidates = Vec::from_iter(ends.chain([unknown.len()]).map(|end| &unknown[..end]));

    let edits_to = |key: &str| {
        let edits = |candidate: &&str| strsim::damerau_levenshtein(candidate, key);
        candidates.iter().map(edits).min().unwrap_or(usize::MAX)
    };
    let misspelt = guarded
        .iter()
        .map(|key| (edits_to(key), *key))
        .filter(|(edits, _)| *edits <= EDITS_MAX)
        .min();

    let has_same_name = |key: &&str| {
        let name = key.rsplit('.').next().unwrap_or(key);
        unknown.split('.').any(|part| part == name)
    };
    let misplaced = || guarded.iter().copied().find(has_same_name);

    misspelt
        .map(|(_, key)| key)
        .or_else(misplaced)
        .or_else(|| nearest_encryption_key(&unknown, guarded))
}

/// No unknown key of this section is harmless: `method = "aes256-ctr"` would leave the data plain.
fn nearest_encryption_key<'a>(unknown: &str, guarded: &[&'a str]) -> Option<&'a str> {
    let name = unknown.strip_prefix(ENCRYPTION_SECTION)?;

    let of_section = guarded
        .iter()
        .filter(|key| key.starts_with(ENCRYPTION_SECTION));
    let distance = |key: &&&str| {
        (
            !key.contains(name),
            strsim::damerau_levenshtein(unknown, key),
        )
    };
    of_section.min_by_key(distance).copied()
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    const GUARDED: [&str; 6] = [
        "security.encryption.data-encryption-method",
        "security.ca-path",
        "security.cert-allowed-cn",
        "security.cert-allowed-san",
        "security.encryption.master-key",
        "backup.allowed-storage",
    ];

    #[test_case("securty.ca-path" => Some("security.ca-path"))]
    #[test_case("SECURITY.CA_PATH" => Some("security.ca-path"))]
    #[test_case("security.cert-allowed-cns" => Some("security.cert-allowed-cn"))]
    #[test_case("security.cert-allowed-sans" => Some("security.cert-allowed-san"))]
    #[test_case("security.encryption.masterkey.type" => Some("security.encryption.master-key"))]
    #[test_case("encryption.master-key.path" => Some("security.encryption.master-key"))]
    #[test_case("backup.allowed_storage" => Some("backup.allowed-storage"))]
    #[test_case("security.encryption.method" => Some("security.encryption.data-encryption-method"))]
    #[test_case("ca-path" => Some("security.ca-path"))]
    #[test_case("server.cert-allowed-cn" => Some("security.cert-allowed-cn"))]
    #[test_case("security.override-ssl-target" => None)]
    #[test_case("backup.num-thread" => None)]
    fn meant_key(unknown: &str) -> Option<&'static str> {
        near_miss(unknown, &GUARDED)
    }
}
