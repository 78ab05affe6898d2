//! The compiled form of a policy document, and its evaluation. The form is four flat arrays that refer to each other by
//! index.

use super::action::{Action, ActionSet};
use super::condition_operator::{self, Comparison, Operator};
use super::context::{ConditionKey, Context};
use super::pattern::{self, Budget};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Range;

/// What a statement does to the requests that it matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Allows them, unless another statement denies them.
    Allow,
    /// Denies them, whatever other statements say.
    Deny,
}

/// How a name in a `Principal` element applies to the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) enum Reach {
    #[default]
    None,
    /// It names the caller's account, whose identity policies decide who gets the permission.
    Account,
    Caller,
}

/// What a policy is asked.
pub(crate) struct Question<'a> {
    pub(crate) action: Action,
    pub(crate) resource: &'a str,
    pub(crate) context: &'a dyn Context,
    pub(crate) budget: &'a Budget,
}

/// Tells how a principal's name applies to the caller, given what being named would do to it.
pub(crate) type Naming<'a> = &'a dyn Fn(&str, Effect) -> Reach;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Compiled {
    /// The actions of all statements.
    pub(super) actions: ActionSet,
    /// What every resource begins with that some statement can match.
    pub(super) prefix: Box<[u8]>,
    pub(super) statements: Vec<Statement>,
    pub(super) conditions: Vec<Condition>,
    pub(super) strings: Vec<Extent>,
    pub(super) bytes: Vec<u8>,
    pub(super) public: bool,
}

/// A string in `bytes`. It begins where the one before it ends.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) end: u16,
    /// Bytes before the first wildcard or variable.
    pub(super) literal: u16,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Statement {
    pub(super) actions: ActionSet,
    pub(super) effect: Effect,
    pub(super) sid: u16,
    pub(super) principals: Selection,
    pub(super) resources: Selection,
    pub(super) conditions: Range<u16>,
}

/// An element or its `Not` form.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Selection {
    pub(super) strings: Range<u16>,
    pub(super) negated: bool,
}

impl Selection {
    /// Stands for an element that a kind of policy does not have.
    pub(super) const ALL: Selection = Selection { strings: 0..0, negated: true };
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Condition {
    pub(super) operator: Operator,
    pub(super) key: u8,
    pub(super) suffix: u16,
    pub(super) values: Range<u16>,
}

impl Compiled {
    pub(super) fn string(&self, index: u16) -> &[u8] {
        let end = |index: u16| usize::from(self.strings[usize::from(index)].end);
        &self.bytes[index.checked_sub(1).map_or(0, end)..end(index)]
    }

    /// Returns a string that has neither wildcards nor variables.
    pub(super) fn text(&self, index: u16) -> Option<&str> {
        str::from_utf8(self.string(index)).ok()
    }

    pub(super) fn key(&self, condition: &Condition) -> ConditionKey<'_> {
        ConditionKey::decode(condition.key, self.string(condition.suffix))
    }

    pub(super) fn conditions_of(&self, statement: &Statement) -> &[Condition] {
        &self.conditions[statement.conditions.start.into()..statement.conditions.end.into()]
    }

    pub(super) fn shared_prefix(&self) -> Option<&[u8]> {
        let selections = self.statements.iter().map(|statement| &statement.resources);
        if selections.clone().any(|resources| resources.negated) {
            return None;
        }
        let patterns = selections.flat_map(|resources| resources.strings.clone()).map(|index| self.string(index));
        let shared =
            patterns.reduce(|left, right| &left[..left.iter().zip(right).take_while(|(a, b)| a == b).count()])?;
        Some(&shared[..pattern::literal_bytes(shared)])
    }

    /// Says whether a statement matches, and how it names the caller.
    pub(super) fn reach(&self, statement: &Statement, question: &Question<'_>, naming: Naming<'_>) -> Reach {
        let Statement { actions, resources, .. } = statement;
        if !actions.contains(question.action)
            || resources.strings.clone().any(|index| self.is_resource(index, question)) == resources.negated
        {
            return Reach::None;
        }
        let reach = self.names_caller(statement, naming);
        let holds = |condition| self.holds(condition, question);
        if reach != Reach::None && self.conditions_of(statement).iter().all(holds) { reach } else { Reach::None }
    }

    /// Says how the principals of a statement name the caller.
    pub(super) fn names_caller(&self, statement: &Statement, naming: Naming<'_>) -> Reach {
        let mut names = statement.principals.strings.clone().filter_map(|index| self.text(index));
        match statement.principals.negated {
            // To be exempt from a denial is a permission.
            true if names.any(|name| naming(name, Effect::Allow) == Reach::Caller) => Reach::None,
            true => Reach::Caller,
            false => names.map(|name| naming(name, statement.effect)).max().unwrap_or_default(),
        }
    }

    fn is_resource(&self, index: u16, question: &Question<'_>) -> bool {
        let (whole, found) = (self.string(index), question.resource.as_bytes());
        let (literal, rest) = whole.split_at(self.strings[usize::from(index)].literal.into());
        found.starts_with(literal)
            && match rest {
                [] => found.len() == literal.len(),
                [pattern::ANY] => true,
                _ if question.budget.is_spent() => false,
                _ => pattern::expand(whole, question.context, question.budget)
                    .is_some_and(|wanted| pattern::matches_arn(&wanted, found, question.budget)),
            }
    }

    pub(super) fn holds(&self, condition: &Condition, question: &Question<'_>) -> bool {
        let Question { context, budget, .. } = *question;
        let Operator { comparison, negated, for_all, if_absent } = condition.operator;
        let values = budget.look_up(context, &self.key(condition));
        let values = values.as_ref().map_or(&[][..], |values| values.as_slice());
        let passes = |found: &str| {
            let indexes = condition.values.clone().take_while(|_| !budget.is_spent());
            let mut wanted = indexes.filter_map(|index| pattern::expand(self.string(index), context, budget));
            wanted.any(|wanted| comparison.holds(found, &wanted, budget)) != negated
        };
        match values {
            _ if comparison == Comparison::Null => passes(if values.is_empty() { "true" } else { "false" }),
            [] => if_absent,
            _ if for_all => values.iter().all(|value| passes(value)),
            _ => values.iter().any(|value| passes(value)),
        }
    }

    /// Says whether some action of a statement is one that its resources can have, as a bucket or as objects.
    pub(super) fn can_apply(&self, statement: &Statement) -> bool {
        let patterns = || statement.resources.strings.clone().map(|index| self.string(index));
        let has_bucket = patterns().any(|resource| !resource.contains(&b'/'));
        let has_objects = patterns().any(|resource| resource.contains(&b'/') || resource.contains(&pattern::ANY));
        let mut actions = Action::with_prefix(b"s3:").filter(|(action, _)| statement.actions.contains(*action));
        statement.resources.negated
            || actions.any(|(action, _)| if action.is_on_object() { has_objects } else { has_bucket })
    }

    /// Says whether something is allowed to everybody with no condition that fixes who they are, or to networks that
    /// together are wider than one may be.
    pub(super) fn is_public(&self) -> bool {
        let mut networks = BTreeSet::new();
        for statement in self.statements.iter().filter(|statement| statement.effect == Effect::Allow) {
            if statement.principals.strings.clone().any(|index| self.string(index) == b"*") {
                let fixing = self.conditions_of(statement).iter().filter(|condition| self.fixes_callers(condition));
                let narrowest = fixing.min_by_key(|condition| condition.operator.comparison == Comparison::Address);
                let Some(condition) = narrowest else { return true };
                networks.extend(
                    condition.values.clone().filter_map(|index| condition_operator::network(self.text(index)?)),
                );
            }
        }
        let (mut v4, mut v6) = (0u64, 0u128);
        for (address, prefix) in networks {
            match address {
                IpAddr::V4(address) => match (address.octets(), prefix) {
                    ([10 | 127, ..], _) | ([172, 16..32, ..], 12..) | ([192, 168, ..], 16..) => {}
                    _ => v4 += 1 << (32 - prefix),
                },
                IpAddr::V6(address) if address.is_unique_local() => {}
                IpAddr::V6(_) => v6 = v6.saturating_add(1u128.checked_shl(128 - prefix).unwrap_or(u128::MAX)),
            }
        }
        v4 > 1 << (32 - 8) || v6 > 1 << (128 - 32)
    }

    fn fixes_callers(&self, condition: &Condition) -> bool {
        let Operator { comparison, negated, if_absent, .. } = condition.operator;
        let is_fixed = |value: &str| match self.key(condition) {
            ConditionKey::SourceIp if comparison == Comparison::Address => condition_operator::network(value)
                .is_some_and(|(address, prefix)| prefix >= if address.is_ipv4() { 8 } else { 32 }),
            ConditionKey::PrincipalAccount | ConditionKey::PrincipalArn | ConditionKey::UserId => {
                comparison.has_variables() && !value.eq_ignore_ascii_case("anonymous")
            }
            // No request has these. AWS counts them as fixing, so a document from there is not public here either.
            ConditionKey::PrincipalOrgId
            | ConditionKey::SourceAccount
            | ConditionKey::SourceArn
            | ConditionKey::SourceOwner
            | ConditionKey::SourceVpc
            | ConditionKey::SourceVpce => comparison.has_variables(),
            _ => false,
        };
        !negated && !if_absent && condition.values.clone().all(|index| self.text(index).is_some_and(is_fixed))
    }
}
