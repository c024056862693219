//! Searches with a regular expression, under a meter.
//!
//! A search can cost the product of the lengths of the pattern and the text, and the `regex` crate
//! cannot be interrupted. So this steps that crate's lazy DFA itself: forwards to the end of a
//! match, and backwards to its start.

use std::fmt::Display;
use std::ops::Range;

use regex_automata::hybrid::LazyStateID;
use regex_automata::hybrid::dfa::{self, DFA};
use regex_automata::nfa::thompson::pikevm::{self, PikeVM};
use regex_automata::nfa::thompson::{self, NFA, WhichCaptures};
use regex_automata::util::captures::Captures;
use regex_automata::{Anchored, Input, MatchKind};
use regex_syntax::hir::Hir;
use sql_types::{Error, Meter, Result, code};

use super::costs::{folded_chars, positions};
use super::go_syntax::translate;

/// The limit of a compiled pattern. TiKV's is 10 MiB.
const COMPILED_BYTES_MAX: usize = 32 << 20;
/// A pattern that takes this much memory, parsed or compiled, is ready within a time slice.
const QUICK_BYTES_MAX: usize = 128 << 10;
/// The limit for the length of a match times the positions of its pattern, where a replacement
/// refers to a group. That search cannot be interrupted.
const GROUP_STEPS_MAX: usize = 1 << 32;
const QUICK_GROUP_STEPS_MAX: usize = 1 << 16;
const GROUP_STEP_WORK: usize = 16;

/// The limit for the characters whose case is folded. That cannot be interrupted either.
const FOLDED_CHARS_MAX: usize = 1 << 32;
const QUICK_FOLDED_CHARS_MAX: usize = 1 << 16;
const FOLDED_CHAR_WORK: usize = 8;
/// The work of compiling, for each byte of the automaton.
const COMPILED_BYTE_WORK: usize = 8;

/// About the memory of a parsed pattern for each of its bytes, and for each `\p`.
const PARSED_BYTES_PER_BYTE: usize = 128;
const PARSED_BYTES_PER_CLASS: usize = 16 << 10;

/// A DFA keeps this many bytes of states, and more for a large pattern. Each of its states is a set
/// of states of the NFA, and a search that keeps computing the same ones is a thousand times
/// slower.
const DFA_BYTES: usize = 1 << 20;
const DFA_BYTES_PER_NFA_BYTE: usize = 16;
const DFA_BYTES_MAX: usize = 2 * COMPILED_BYTES_MAX;

/// The work of following a known transition. Computing a new one may visit every state of the NFA.
const STEP_WORK: usize = 2;
const NEW_STEP_WORK: usize = 2048;
const NFA_STATE_WORK: usize = 4;

pub(super) fn failed(reason: impl Display) -> Error {
    Error::sql(code::REGEXP, format!("Got error '{reason}' from regexp"))
}

/// The flags with which a pattern begins.
#[derive(Clone, Copy, Default)]
pub(super) struct Flags {
    pub(super) ignores_case: bool,
    pub(super) is_multi_line: bool,
    pub(super) dot_matches_newline: bool,
}

fn parse(pattern: &str, flags: Flags, meter: &mut Meter) -> Result<Hir> {
    let unicode_classes = pattern.matches(r"\p").count() + pattern.matches(r"\P").count();
    let bytes = pattern.len() * PARSED_BYTES_PER_BYTE + unicode_classes * PARSED_BYTES_PER_CLASS;
    meter.reserve(bytes)?;
    if bytes > QUICK_BYTES_MAX {
        meter.begin_long_call()?;
    }

    // The full message of an error would quote the translated pattern.
    let translated = translate(pattern).map_err(failed)?;
    let ast = regex_syntax::ast::parse::Parser::new().parse(&translated);
    let ast = ast.map_err(|error| failed(error.kind()))?;
    meter.work(bytes)?;

    let folded_chars = folded_chars(&ast, flags.ignores_case);
    if folded_chars > FOLDED_CHARS_MAX {
        return Err(failed(format_args!(
            "the classes of a pattern that ignores case exceed the size limit of {FOLDED_CHARS_MAX} \
             characters"
        )));
    }
    if folded_chars > QUICK_FOLDED_CHARS_MAX {
        meter.begin_long_call()?;
    }

    let mut translator = regex_syntax::hir::translate::TranslatorBuilder::new()
        .case_insensitive(flags.ignores_case)
        .multi_line(flags.is_multi_line)
        .dot_matches_new_line(flags.dot_matches_newline)
        .build();
    let hir = translator.translate(&translated, &ast);
    meter.work(folded_chars * FOLDED_CHAR_WORK)?;

    hir.map_err(|error| failed(error.kind()))
}

/// Compiles with a limit that grows, so that a small pattern needs no thread of its own and
/// reserves little memory.
fn compile(hir: &Hir, config: thompson::Config, meter: &mut Meter) -> Result<NFA> {
    let mut limit = QUICK_BYTES_MAX;

    loop {
        // The compiler holds the automaton twice.
        meter.check_size(2 * limit)?;

        let config = config.clone().nfa_size_limit(Some(limit));
        match NFA::compiler().configure(config).build_from_hir(hir) {
            Ok(nfa) => {
                meter.work(COMPILED_BYTE_WORK * nfa.memory_usage())?;
                return Ok(nfa);
            }
            Err(error) if error.size_limit().is_none() => return Err(failed(error)),
            Err(_) if limit >= COMPILED_BYTES_MAX => {
                return Err(failed(format_args!(
                    "the compiled pattern exceeds the size limit of {} MiB",
                    COMPILED_BYTES_MAX >> 20
                )));
            }
            Err(_) => {
                meter.begin_long_call()?;
                limit = COMPILED_BYTES_MAX.min(8 * limit);
            }
        }
    }
}

/// A lazy DFA with the states that it has computed.
struct Automaton {
    dfa: DFA,
    cache: dfa::Cache,
}

impl Automaton {
    fn new(nfa: NFA, match_kind: MatchKind) -> Result<Automaton> {
        let capacity = DFA_BYTES + DFA_BYTES_PER_NFA_BYTE * nfa.memory_usage();
        let config = DFA::config()
            .match_kind(match_kind)
            .cache_capacity(capacity.min(DFA_BYTES_MAX))
            .skip_cache_capacity_check(true);
        let dfa = DFA::builder()
            .configure(config)
            .build_from_nfa(nfa)
            .map_err(failed)?;

        let cache = dfa.create_cache();
        Ok(Automaton { dfa, cache })
    }

    fn memory(&self) -> usize {
        self.dfa.get_nfa().memory_usage() + self.cache.memory_usage()
    }

    /// Follows a byte, or the end of the text. The state tells of a match one step after its end.
    #[inline]
    fn step(
        &mut self,
        state: LazyStateID,
        byte: Option<u8>,
        meter: &mut Meter,
    ) -> Result<LazyStateID> {
        meter.work(STEP_WORK)?;
        let Some(byte) = byte else {
            return self
                .dfa
                .next_eoi_state(&mut self.cache, state)
                .map_err(failed);
        };

        if !state.is_tagged() {
            let next = self.dfa.next_state_untagged(&self.cache, state, byte);
            if !next.is_unknown() {
                return Ok(next);
            }
        }

        let cached_bytes = self.cache.memory_usage();
        let next = self.dfa.next_state(&mut self.cache, state, byte);
        if !state.is_tagged() || self.cache.memory_usage() != cached_bytes {
            meter.work(NEW_STEP_WORK + NFA_STATE_WORK * self.dfa.get_nfa().states().len())?;
        }
        next.map_err(failed)
    }
}

/// Where a forward search may stop.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Until {
    AnyMatch,
    EndOfMatch,
}

/// A compiled pattern. It prepares what only some functions need at their first call.
pub(super) struct Regex {
    hir: Hir,
    positions: usize,
    forward: Automaton,
    backward: Option<Automaton>,
    groups: Option<(PikeVM, pikevm::Cache)>,
}

impl Regex {
    /// It reserves the memory of the parsed pattern, but not [`Regex::automata_bytes`].
    pub(super) fn new(pattern: &str, flags: Flags, meter: &mut Meter) -> Result<Regex> {
        let hir = parse(pattern, flags, meter)?;
        let nfa = compile(&hir, NFA::config(), meter)?;

        Ok(Regex {
            positions: positions(&hir),
            hir,
            forward: Automaton::new(nfa, MatchKind::LeftmostFirst)?,
            backward: None,
            groups: None,
        })
    }

    /// Returns the memory of its automata, which grows with each search up to a bound.
    pub(super) fn automata_bytes(&self) -> usize {
        let backward = self.backward.as_ref().map_or(0, Automaton::memory);
        let groups = self.groups.as_ref();

        self.forward.memory() + backward + groups.map_or(0, |(_, cache)| cache.memory_usage())
    }

    /// Returns the number of groups, including the whole match.
    pub(super) fn group_count(&self) -> usize {
        self.hir.properties().explicit_captures_len() + 1
    }

    pub(super) fn is_match(&mut self, text: &str, meter: &mut Meter) -> Result<bool> {
        Ok(self.find_end(text, 0, Until::AnyMatch, meter)?.is_some())
    }

    /// Returns the first match at or after `from`.
    pub(super) fn find(
        &mut self,
        text: &str,
        from: usize,
        meter: &mut Meter,
    ) -> Result<Option<Range<usize>>> {
        let Some(end) = self.find_end(text, from, Until::EndOfMatch, meter)? else {
            return Ok(None);
        };

        let start = self.find_start(text, from..end, meter)?;
        Ok(Some(start..end))
    }

    fn find_end(
        &mut self,
        text: &str,
        mut from: usize,
        until: Until,
        meter: &mut Meter,
    ) -> Result<Option<usize>> {
        loop {
            // `\B` also holds between the bytes of a character, where Go does not look.
            match self.find_end_at_any_byte(text.as_bytes(), from, until, meter)? {
                Some(end) if !text.is_char_boundary(end) => from = text.ceil_char_boundary(end),
                found => return Ok(found),
            }
        }
    }

    fn find_end_at_any_byte(
        &mut self,
        text: &[u8],
        from: usize,
        until: Until,
        meter: &mut Meter,
    ) -> Result<Option<usize>> {
        let Automaton { dfa, cache } = &mut self.forward;
        let input = Input::new(text).range(from..);
        let mut state = dfa.start_state_forward(cache, &input).map_err(failed)?;

        let mut end = None;
        for offset in from..=text.len() {
            state = self.forward.step(state, text.get(offset).copied(), meter)?;
            if state.is_match() {
                end = Some(offset);
            }
            if state.is_dead() || (end.is_some() && until == Until::AnyMatch) {
                break;
            }
        }
        Ok(end)
    }

    /// Returns the earliest start within `span` of a match that ends with it.
    fn find_start(&mut self, text: &str, span: Range<usize>, meter: &mut Meter) -> Result<usize> {
        let backward = match &mut self.backward {
            Some(backward) => backward,
            none => {
                let config = NFA::config()
                    .reverse(true)
                    .which_captures(WhichCaptures::None);
                let nfa = compile(&self.hir, config, meter)?;
                none.insert(Automaton::new(nfa, MatchKind::All)?)
            }
        };

        let input = Input::new(text).span(span.clone()).anchored(Anchored::Yes);
        let mut state = backward
            .dfa
            .start_state_reverse(&mut backward.cache, &input)
            .map_err(failed)?;

        let mut start = span.end;
        for offset in (span.start..=span.end).rev() {
            let byte_before = offset.checked_sub(1).map(|before| text.as_bytes()[before]);
            state = backward.step(state, byte_before, meter)?;
            if state.is_match() {
                start = offset;
            }
            if state.is_dead() {
                break;
            }
        }
        Ok(start)
    }

    /// Returns the groups of a match that [`Regex::find`] has returned.
    pub(super) fn groups(
        &mut self,
        text: &str,
        found: Range<usize>,
        meter: &mut Meter,
    ) -> Result<Captures> {
        let nfa = self.forward.dfa.get_nfa();
        let steps = self.positions.saturating_mul(found.len() + 1);
        if steps > GROUP_STEPS_MAX {
            return Err(failed(format_args!(
                "a match times its pattern exceeds the size limit of {GROUP_STEPS_MAX} for replacing \
                 with groups"
            )));
        }
        if steps > QUICK_GROUP_STEPS_MAX {
            meter.begin_long_call()?;
        }
        meter.work(steps * GROUP_STEP_WORK)?;

        let (vm, cache) = match &mut self.groups {
            Some(groups) => groups,
            none => {
                // The search has two sets of states, each with the bounds of every group.
                let bounds = 2 * nfa.states().len() * nfa.group_info().slot_len();
                meter.check_size(bounds * size_of::<usize>())?;

                let vm = PikeVM::new_from_nfa(nfa.clone()).map_err(failed)?;
                let cache = vm.create_cache();
                none.insert((vm, cache))
            }
        };

        let mut groups = vm.create_captures();
        let input = Input::new(text).span(found).anchored(Anchored::Yes);
        vm.search(cache, &input, &mut groups);
        Ok(groups)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PATTERN: &str = r"((a|é|\.|\^|\$|\\b|\\B|\(a\|é\?\)|\[\^a\])(\*|\+\?|\?|\|)?){1,4}";

    proptest! {
        #[test]
        fn matches_are_those_of_the_regex_crate(pattern in PATTERN, text in "[aé \n]{0,6}") {
            let meter = &mut Meter::new(usize::MAX);
            let mut regex = Regex::new(&pattern, Flags::default(), meter).unwrap();
            let reference = regex::Regex::new(&translate(&pattern).unwrap()).unwrap();

            for from in (0..=text.len()).filter(|from| text.is_char_boundary(*from)) {
                let expected = reference.find_at(&text, from).map(|found| found.range());
                prop_assert_eq!(regex.find(&text, from, meter).unwrap(), expected);
            }
        }
    }
}
