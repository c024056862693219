//! Random SQL from `testdata/grammar.txt`.
//!
//! A line has the name of a rule, a colon, and alternatives with ` | ` between them. Further lines
//! with that name add alternatives. `@name` stands for one of the alternatives of a rule, and
//! `@~name` for one that is a string literal and may be mutated.

use std::collections::BTreeMap;

use runtime::Rng;

use crate::mutation::mutate_literal;

pub(crate) struct Grammar {
    rules: BTreeMap<String, Vec<String>>,
    pub(crate) rng: Rng,
}

impl Grammar {
    pub(crate) fn new(seed: u64) -> Grammar {
        let text = std::fs::read_to_string("testdata/grammar.txt").unwrap();
        let lines = text.lines().filter(|line| !line.starts_with('#'));

        let mut rules = BTreeMap::<String, Vec<String>>::new();
        for (name, alternatives) in lines.filter_map(|line| line.split_once(": ")) {
            let rule = rules.entry(name.to_owned()).or_default();
            rule.extend(alternatives.split(" | ").map(str::to_owned));
        }

        Grammar {
            rules,
            rng: Rng::from_seed(seed),
        }
    }

    pub(crate) fn alternatives(&self, rule: &str) -> &[String] {
        self.rules.get(rule).expect(rule)
    }

    fn has_known_difference(&self, sql: &str) -> bool {
        let mut differences = self.alternatives("known").iter();

        differences.any(|parts| parts.split(" & ").all(|part| sql.contains(part)))
    }

    /// Returns a random expansion that has no known difference.
    pub(crate) fn comparable(&self, text: &str) -> String {
        loop {
            let sql = self.expand(text);
            if !self.has_known_difference(&sql) {
                return sql;
            }
        }
    }

    pub(crate) fn expand(&self, text: &str) -> String {
        let Some((before, reference)) = text.split_once('@') else {
            return text.to_owned();
        };
        let may_mutate = reference.starts_with('~');
        let reference = reference.trim_start_matches('~');
        let name_end = reference.find(|next: char| !next.is_alphabetic());
        let (rule, after) = reference.split_at(name_end.unwrap_or(reference.len()));

        let alternatives = self.alternatives(rule);
        let chosen = &alternatives[self.rng.below(alternatives.len() as u64) as usize];
        let mut expansion = self.expand(chosen);
        if may_mutate && self.rng.chance(1, 2) {
            expansion = mutate_literal(&expansion, &self.rng);
        }

        format!("{before}{expansion}{}", self.expand(after))
    }
}
