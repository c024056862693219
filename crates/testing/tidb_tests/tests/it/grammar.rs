//! Random SQL from `testdata/grammar.txt`.
//!
//! A line has the name of a rule, a colon, and alternatives with ` | ` between them. Further lines
//! with that name add alternatives. `@name` stands for one of the alternatives of a rule.

use std::collections::BTreeMap;

use runtime::Rng;

pub(crate) struct Grammar {
    rules: BTreeMap<String, Vec<String>>,
    pub(crate) rng: Rng,
}

impl Grammar {
    pub(crate) fn new(seed: u64) -> Grammar {
        let (text, mut rules) = (
            std::fs::read_to_string("testdata/grammar.txt").unwrap(),
            BTreeMap::<_, Vec<_>>::new(),
        );
        for (name, alternatives) in text
            .lines()
            .filter(|it| !it.starts_with('#'))
            .filter_map(|it| it.split_once(": "))
        {
            rules
                .entry(name.to_owned())
                .or_default()
                .extend(alternatives.split(" | ").map(str::to_owned));
        }
        Grammar {
            rules,
            rng: Rng::from_seed(seed),
        }
    }

    pub(crate) fn alternatives(&self, rule: &str) -> &[String] {
        self.rules.get(rule).expect(rule)
    }

    /// Returns a random expansion that has no known difference.
    pub(crate) fn comparable(&self, text: &str) -> String {
        let is_known = |text: &str| {
            self.alternatives("known")
                .iter()
                .any(|it| it.split(" & ").all(|it| text.contains(it)))
        };
        std::iter::repeat_with(|| self.expand(text))
            .find(|it| !is_known(it))
            .unwrap()
    }

    pub(crate) fn expand(&self, text: &str) -> String {
        let Some((before, rest)) = text.split_once('@') else {
            return text.to_owned();
        };
        let (rule, after) = rest.split_at(
            rest.find(|it: char| !it.is_alphabetic())
                .unwrap_or(rest.len()),
        );
        let alternatives = self.alternatives(rule);
        let chosen = &alternatives[self.rng.below(alternatives.len() as u64) as usize];
        format!("{before}{}{}", self.expand(chosen), self.expand(after))
    }
}
