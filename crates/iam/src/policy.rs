//! The policy language of AWS IAM. A document is understood completely or refused: docs/policies.md has the grammar.

mod action;
mod compiled;
mod compiler;
mod condition_operator;
mod context;
mod for_all;
mod json;
mod pattern;

pub use action::Action;
pub use compiled::Effect;
pub use compiler::{POLICY_BYTES_MAX, PolicyError, PolicyKind};
pub use condition_operator::{condition_operators, is_in_network, network};
pub use context::{CONDITION_KEYS, ConditionKey, Context, MapContext, SESSION_CLAIMS, Values};
pub use pattern::EVALUATION_STEPS_MAX;

pub(crate) use compiled::{Naming, Question, Reach};
pub(crate) use compiler::CANONICAL_USER;
pub(crate) use pattern::Budget;

use compiled::Compiled;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A compiled document. Clones share it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy(Arc<Compiled>);

impl Policy {
    /// Checks and compiles a document.
    pub fn parse(document: &str, kind: PolicyKind) -> Result<Policy, PolicyError> {
        compiler::compile(document, kind).map(|compiled| Policy(Arc::new(compiled)))
    }

    /// Returns what stands in for a stored document of any kind that cannot be read: it denies everything to everybody.
    pub fn deny_all() -> Policy {
        let document = r#"{"Statement":{"Sid":"UnreadablePolicy","Effect":"Deny","Action":"*","Resource":"*"}}"#;
        Policy::parse(document, PolicyKind::Identity).expect("the document is valid")
    }

    /// Says whether this bucket policy is public, as S3's public access block defines it.
    pub fn is_public(&self) -> bool {
        self.0.public
    }

    /// Says whether any statement allows something.
    pub fn allows_anything(&self) -> bool {
        self.0.statements.iter().any(|statement| statement.effect == Effect::Allow)
    }

    /// Checks that every resource can be this bucket or an object in it, and that no denial is without effect because it
    /// has actions on objects and only the bucket as its resource, or the reverse.
    pub fn check_bucket(&self, name: &str) -> Result<(), PolicyError> {
        let budget = Budget::new();
        let mut resources = self.0.statements.iter().flat_map(|statement| statement.resources.strings.clone());
        let is_inside = |index| {
            let path = self.0.string(index).strip_prefix(crate::arn::S3_PREFIX.as_bytes());
            let bucket = path.and_then(|path| path.split(|byte| *byte == b'/').next());
            bucket.is_some_and(|bucket| pattern::matches(bucket, name.as_bytes(), &budget))
        };
        if !resources.all(is_inside) {
            return Err(PolicyError::about("Policy has invalid resource, outside the bucket", name));
        }
        if self.0.statements.iter().any(|statement| statement.effect == Effect::Deny && !self.0.can_apply(statement)) {
            return Err(PolicyError::Malformed("Action does not apply to any resource(s) in statement".into()));
        }
        Ok(())
    }

    /// Returns the names of the keys that conditions and variables refer to.
    pub fn context_keys(&self) -> BTreeSet<String> {
        let variables = pattern::pieces(&self.0.bytes).filter_map(|(_, variable)| Some(variable?.key));
        let conditions = self.0.conditions.iter().map(|condition| self.0.key(condition));
        conditions.chain(variables).map(|key| key.to_string()).collect()
    }

    /// Returns the bytes of memory that the policy occupies.
    pub fn memory_bytes(&self) -> usize {
        let Compiled { statements, conditions, strings, bytes, prefix, .. } = &*self.0;
        let arrays = size_of_val(&statements[..]) + size_of_val(&conditions[..]) + size_of_val(&strings[..]);
        size_of::<Compiled>() + arrays + bytes.len() + prefix.len()
    }

    /// Returns the names in `Principal` and `NotPrincipal` elements.
    pub(crate) fn principals(&self) -> impl Iterator<Item = &str> {
        let indexes = self.0.statements.iter().flat_map(|statement| statement.principals.strings.clone());
        indexes.filter_map(|index| self.0.text(index))
    }

    pub(crate) fn sid(&self, statement: usize) -> Option<&str> {
        self.0.text(self.0.statements[statement].sid).filter(|sid| !sid.is_empty())
    }

    /// Calls `found` with the index of each statement that matches.
    pub(crate) fn evaluate(
        &self,
        question: &Question<'_>,
        naming: Naming<'_>,
        mut found: impl FnMut(usize, Effect, Reach),
    ) {
        if !self.0.actions.contains(question.action) || !question.resource.as_bytes().starts_with(&self.0.prefix) {
            return;
        }
        for (index, statement) in self.0.statements.iter().enumerate().take_while(|_| !question.budget.is_spent()) {
            match self.0.reach(statement, question, naming) {
                Reach::None => {}
                reach => found(index, statement.effect, reach),
            }
        }
    }
}
