//! Matching of policy patterns with wildcards and variables, within a bounded number of steps.
//!
//! A compiled pattern is UTF-8 with markers, which are bytes that UTF-8 never uses. So the value of a variable can be
//! copied into a pattern, and a `*` in it stays an ordinary character.

use super::context::{ConditionKey, Context, Values};
use std::borrow::Cow;
use std::cell::Cell;

/// `*`
pub(super) const ANY: u8 = 0xFF;
/// `?`
pub(super) const ONE: u8 = 0xFE;
/// Stands on both sides of a variable: the key's number, its suffix, and perhaps [`DEFAULT`] and a text.
pub(super) const VARIABLE: u8 = 0xFD;
pub(super) const DEFAULT: u8 = 0xFC;

/// Most steps of one decision. A step is about one byte compared.
pub const EVALUATION_STEPS_MAX: usize = 1 << 20;
/// What it costs to ask the context for a key.
const LOOKUP_STEPS: usize = 64;

/// The steps that are left. Once there are none, every match fails at once and its result must not be used.
#[derive(Debug)]
pub(crate) struct Budget(Cell<usize>);

impl Budget {
    pub(crate) fn new() -> Self {
        Budget::of(EVALUATION_STEPS_MAX)
    }

    pub(super) fn of(steps: usize) -> Self {
        Budget(Cell::new(steps))
    }

    /// Asks for a key while steps are left, and pays for its values: the context may have had to copy them.
    pub(super) fn look_up<'a>(&self, context: &'a dyn Context, key: &ConditionKey<'_>) -> Option<Values<'a>> {
        self.spend(LOOKUP_STEPS).then_some(())?;
        context.get(key).filter(|values| self.spend(values.as_slice().iter().map(|value| 1 + value.len()).sum()))
    }

    pub(super) fn spend(&self, steps: usize) -> bool {
        self.0.set(self.0.get().saturating_sub(steps));
        !self.is_spent()
    }

    pub(crate) fn left(&self) -> usize {
        self.0.get()
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.0.get() == 0
    }
}

/// Turns `*` and `?` into their markers.
pub(super) fn wildcard(byte: u8) -> u8 {
    match byte {
        b'*' => ANY,
        b'?' => ONE,
        other => other,
    }
}

/// Returns the number of bytes before the first marker.
pub(super) fn literal_bytes(pattern: &[u8]) -> usize {
    pattern.iter().take_while(|byte| **byte < DEFAULT).count()
}

/// Returns the key and the default of each variable, with the text before it. The last text has no variable.
pub(super) fn pieces(pattern: &[u8]) -> impl Iterator<Item = (&[u8], Option<Variable<'_>>)> {
    let mut parts = pattern.split(|byte| *byte == VARIABLE);
    std::iter::from_fn(move || {
        let text = parts.next()?;
        let variable = parts.next().and_then(<[u8]>::split_first).map(|(number, rest)| {
            let (suffix, default) = cut(rest, DEFAULT).map_or((rest, None), |(suffix, text)| (suffix, Some(text)));
            Variable { key: ConditionKey::decode(*number, suffix), default }
        });
        Some((text, variable))
    })
}

pub(super) struct Variable<'a> {
    pub(super) key: ConditionKey<'a>,
    default: Option<&'a [u8]>,
}

/// Replaces variables by their values. Returns nothing if one has neither a single value nor a default.
pub(super) fn expand<'a>(pattern: &'a [u8], context: &dyn Context, budget: &Budget) -> Option<Cow<'a, [u8]>> {
    if !pattern.contains(&VARIABLE) {
        return Some(pattern.into());
    }
    let mut expanded = Vec::with_capacity(pattern.len() + 64);
    for (text, variable) in pieces(pattern) {
        expanded.extend_from_slice(text);
        let Some(variable) = variable else { break };
        let values = budget.look_up(context, &variable.key);
        let values = values.as_ref().map_or(&[][..], |values| values.as_slice());
        expanded.extend_from_slice(if let [value] = values { value.as_bytes() } else { variable.default? });
    }
    Some(expanded.into())
}

/// Matches a whole text. After a mismatch only the latest `*` takes more, so there is no recursion.
pub(super) fn matches(pattern: &[u8], text: &[u8], budget: &Budget) -> bool {
    let after_character = |at: usize| at + (text[at].leading_ones() as usize).max(1);
    let (mut in_pattern, mut in_text, mut retry) = (0, 0, None);
    while budget.spend(1) {
        match (pattern.get(in_pattern), text.get(in_text)) {
            (None, None) => return true,
            (Some(&ANY), _) if in_pattern + 1 == pattern.len() => return true,
            (Some(&ANY), _) => retry = Some((in_pattern, in_text)),
            (Some(_), None) => return false,
            (Some(&ONE), Some(_)) => in_text = after_character(in_text),
            (wanted, found) if wanted == found => in_text += 1,
            _ => {
                let Some((star, from)) = retry else { return false };
                (in_pattern, in_text) = (star, after_character(from));
                continue;
            }
        }
        in_pattern += 1;
    }
    false
}

/// Matches the six parts of an ARN one by one, so that a `*` for the region cannot reach into an object's key.
pub(super) fn matches_arn(mut pattern: &[u8], mut text: &[u8], budget: &Budget) -> bool {
    for _ in 0..5 {
        let Some((wanted, pattern_rest)) = cut(pattern, b':') else { break };
        match cut(text, b':') {
            Some((found, rest)) if matches(wanted, found, budget) => (pattern, text) = (pattern_rest, rest),
            _ => return false,
        }
    }
    matches(pattern, text, budget)
}

fn cut(bytes: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    bytes.iter().position(|byte| *byte == separator).map(|at| (&bytes[..at], &bytes[at + 1..]))
}
