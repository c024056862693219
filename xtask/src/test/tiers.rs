//! Reads `xtask/test-tiers.toml`: which tests only `--full` runs, and what a test weighs.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use toml::{Table, Value};

pub(super) const FILE: &str = "xtask/test-tiers.toml";

/// The rules of each test program, by its name.
#[derive(Default)]
pub(super) struct Tiers {
    programs: BTreeMap<String, Rules>,
}

/// Each rule is for the tests whose name begins with its prefix.
#[derive(Default)]
struct Rules {
    full: Vec<String>,
    /// Exceptions from `full`.
    gate: Vec<String>,
    /// The tests that start the last release. Only `--full` runs them.
    upgrades: Vec<String>,
    weights: BTreeMap<String, usize>,
}

impl Tiers {
    pub(super) fn parse(text: &str) -> anyhow::Result<Tiers> {
        let mut tiers = Tiers::default();

        for (program, table) in text.parse::<Table>()? {
            let rules = Rules::parse(table).with_context(|| format!("in [\"{program}\"]"))?;
            tiers.programs.insert(program, rules);
        }
        Ok(tiers)
    }

    /// Returns the names of the programs that have rules.
    pub(super) fn programs(&self) -> impl Iterator<Item = &str> {
        self.programs.keys().map(String::as_str)
    }

    pub(super) fn is_in_gate(&self, program: &str, test: &str) -> bool {
        let Some(rules) = self.programs.get(program) else {
            return true;
        };

        let is_left_out = has_prefix(test, &rules.full) || has_prefix(test, &rules.upgrades);
        !is_left_out || has_prefix(test, &rules.gate)
    }

    pub(super) fn is_upgrade(&self, program: &str, test: &str) -> bool {
        let rules = self.programs.get(program);

        rules.is_some_and(|rules| has_prefix(test, &rules.upgrades))
    }

    /// Returns the weight of the longest matching prefix, if there is one.
    pub(super) fn weight(&self, program: &str, test: &str) -> Option<usize> {
        let mut weights = self.programs.get(program)?.weights.iter();

        // Of two prefixes of one name, the longer one sorts last.
        let (_, weight) = weights.rfind(|(prefix, _)| test.starts_with(*prefix))?;
        Some(*weight)
    }

    /// Fails if a rule of `program` matches none of its tests. Otherwise a renamed test would
    /// change its tier unnoticed.
    pub(super) fn check(&self, program: &str, tests: &[String]) -> anyhow::Result<()> {
        let Some(rules) = self.programs.get(program) else {
            return Ok(());
        };

        let of_tiers = rules.full.iter().chain(&rules.gate).chain(&rules.upgrades);
        for prefix in of_tiers.chain(rules.weights.keys()) {
            if !tests.iter().any(|test| test.starts_with(prefix)) {
                bail!("{FILE}: no test of `{program}` begins with `{prefix}`");
            }
        }
        Ok(())
    }
}

fn has_prefix(test: &str, prefixes: &[String]) -> bool {
    prefixes.iter().any(|prefix| test.starts_with(prefix))
}

impl Rules {
    fn parse(table: Value) -> anyhow::Result<Rules> {
        let mut rules = Rules::default();

        for (key, value) in table.try_into::<Table>()? {
            match key.as_str() {
                "full" => rules.full = value.try_into()?,
                "gate" => rules.gate = value.try_into()?,
                "upgrades" => rules.upgrades = value.try_into()?,
                "weights" => rules.weights = value.try_into()?,
                _ => bail!("unknown key `{key}`: expected `full`, `gate`, `upgrades` or `weights`"),
            }
        }
        Ok(rules)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: &str = r#"
        ["kv it"]
        full = ["crash::"]
        gate = ["crash::many"]
        weights = { "" = 30, "crash::many" = 200 }
    "#;

    #[test]
    fn rules_apply_by_prefix_and_only_to_their_program() {
        let tiers = Tiers::parse(RULES).unwrap();

        assert!(!tiers.is_in_gate("kv it", "crash::one"));
        assert!(tiers.is_in_gate("kv it", "crash::many_kills"));
        assert!(tiers.is_in_gate("kv it", "after::crash::one"));
        assert!(tiers.is_in_gate("kv unit", "crash::one"));

        assert_eq!(tiers.weight("kv it", "crash::one"), Some(30));
        assert_eq!(tiers.weight("kv it", "crash::many_kills"), Some(200));
        assert_eq!(tiers.weight("kv unit", "crash::one"), None);
    }

    #[test]
    fn rule_without_effect_is_an_error() {
        let tiers = Tiers::parse(RULES).unwrap();
        tiers.check("kv it", &["crash::many".to_owned()]).unwrap();

        let error = tiers.check("kv it", &["crash::one".to_owned()]);
        assert!(error.unwrap_err().to_string().contains("`crash::many`"));
        assert!(Tiers::parse(&RULES.replace("full", "ful")).is_err());
    }
}
