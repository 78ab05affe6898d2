//! Evaluates a policy for all objects below a prefix at once, for configurations that export them.
//!
//! An Allow counts if it matches every such object, and a Deny if it could match any. In doubt, access is refused.

use super::Policy;
use super::compiled::{Compiled, Condition, Effect, Naming, Question, Reach, Statement};
use super::context::ConditionKey;
use super::pattern;

impl Policy {
    /// Calls `found` with each statement that counts for all ARNs that begin with the question's and with none of `except`.
    pub(crate) fn evaluate_for_all(
        &self,
        question: &Question<'_>,
        except: &[String],
        naming: Naming<'_>,
        mut found: impl FnMut(usize, Effect, Reach),
    ) {
        for (index, statement) in self.0.statements.iter().enumerate() {
            let holds = |condition| self.0.counts(condition, statement.effect, question);
            if statement.actions.contains(question.action)
                && self.0.selects(statement, question, except)
                && self.0.conditions_of(statement).iter().all(holds)
                && let reach @ (Reach::Account | Reach::Caller) = self.0.names_caller(statement, naming)
            {
                found(index, statement.effect, reach);
            }
        }
    }
}

impl Compiled {
    fn selects(&self, statement: &Statement, question: &Question<'_>, except: &[String]) -> bool {
        let (prefix, budget, negated) = (question.resource.as_bytes(), question.budget, statement.resources.negated);
        let expand = |index| pattern::expand(self.string(index), question.context, budget);
        let mut patterns = statement.resources.strings.clone().filter_map(expand);
        let covers_all =
            |wanted: &[u8]| wanted.ends_with(&[pattern::ANY]) && pattern::matches_arn(wanted, prefix, budget);
        let covers_some = |wanted: &[u8]| {
            let literal = &wanted[..pattern::literal_bytes(wanted)];
            // A key can go on as the pattern does once some start of the pattern has matched the prefix.
            let goes_on = |end: usize| pattern::matches_arn(&wanted[..end], prefix, budget);
            !except.iter().any(|other| literal.starts_with(other.as_bytes()))
                && (literal.starts_with(prefix)
                    || prefix.starts_with(literal) && (literal.len() + 1..=wanted.len()).any(goes_on))
        };
        let is_named = match (statement.effect == Effect::Allow) != negated {
            true => patterns.any(|wanted| covers_all(&wanted)),
            false => patterns.any(|wanted| covers_some(&wanted)),
        };
        is_named != negated
    }

    fn counts(&self, condition: &Condition, effect: Effect, question: &Question<'_>) -> bool {
        let key = self.key(condition);
        let varies = matches!(key, ConditionKey::ExistingObjectTag(_) | ConditionKey::VersionId);
        match varies && question.context.get(&key).is_none() {
            true => effect == Effect::Deny,
            false => self.holds(condition, question),
        }
    }
}
