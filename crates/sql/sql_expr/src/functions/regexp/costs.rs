//! Estimates the calls into the regex libraries that cannot be interrupted.

use std::convert::Infallible;

use regex_syntax::ast::{self, Ast, ClassSetItem, Flag};
use regex_syntax::hir::{Hir, HirKind};

const ALL_CHARS: usize = char::MAX as usize;

struct FoldedChars {
    ignores_case: bool,
    class_chars: usize,
}

impl ast::Visitor for FoldedChars {
    type Output = usize;
    type Err = Infallible;

    fn visit_pre(&mut self, node: &Ast) -> Result<(), Infallible> {
        let flags = match node {
            Ast::Flags(set) => Some(&set.flags),
            Ast::Group(group) => group.flags(),
            _ => None,
        };
        self.ignores_case |=
            flags.and_then(|flags| flags.flag_state(Flag::CaseInsensitive)) == Some(true);

        if matches!(node, Ast::ClassUnicode(_)) {
            self.class_chars += ALL_CHARS;
        }
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), Infallible> {
        self.class_chars += match item {
            ClassSetItem::Range(range) => range.end.c as usize - range.start.c as usize,
            ClassSetItem::Unicode(_) => ALL_CHARS,
            ClassSetItem::Bracketed(inner) if inner.negated => ALL_CHARS,
            ClassSetItem::Ascii(class) if class.negated => ALL_CHARS,
            _ => 1,
        };
        Ok(())
    }

    fn finish(self) -> Result<usize, Infallible> {
        Ok(if self.ignores_case {
            self.class_chars
        } else {
            0
        })
    }
}

/// Returns at most how many characters the parser visits to make the classes ignore case. It visits
/// each one of a range, which for the widest takes 10 ms.
pub(super) fn folded_chars(pattern: &Ast, ignores_case: bool) -> usize {
    let visitor = FoldedChars {
        ignores_case,
        class_chars: 0,
    };

    let Ok(count) = ast::visit(pattern, visitor);
    count
}

/// Returns about the number of places in a pattern at which a search can be at once. A class is one
/// place, however many states it has.
pub(super) fn positions(pattern: &Hir) -> usize {
    let inner = pattern.kind().subs().iter().map(positions);
    let inner = inner.fold(0, usize::saturating_add);

    match pattern.kind() {
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Repetition(repetition) => {
            let copies = repetition.max.unwrap_or(repetition.min).max(1);
            inner.saturating_add(1).saturating_mul(copies as usize)
        }
        _ => inner.saturating_add(1),
    }
}
