//! Policy evaluation for one request: finds the policies that apply to the request, and evaluates each of them.

use super::request::{Denial, Layer, Matched, Resource};
use crate::directory::{Directory, Entry};
use crate::managed::managed_policy;
use crate::policy::{Action, Budget, Context, Effect, Naming, Policy, Question, Reach};
use crate::principal::Resolved;
use plinth_protocol::iam::{Permissions, ResourcePolicy};
use std::borrow::Cow;

/// The kind and the name of what has a policy.
type Holder<'a> = (&'static str, &'a str);

/// One request on its way through the policies. Each method says what a layer allows, and notes what it denies.
pub(super) struct Evaluation<'a> {
    pub(super) directory: &'a Directory,
    pub(super) caller: &'a Resolved<'a>,
    pub(super) action: Action,
    pub(super) resource: Resource<'a>,
    pub(super) context: &'a dyn Context,
    pub(super) matched: Option<&'a mut Vec<Matched>>,
    pub(super) budget: &'a Budget,
    /// Made when the first policy needs it.
    pub(super) arn: Option<Cow<'a, str>>,
    pub(super) denied: Option<Layer>,
}

impl Evaluation<'_> {
    fn ask(&mut self, layer: Layer, holder: Holder<'_>, name: &str, policy: &Policy, naming: Naming<'_>) -> Reach {
        let resource = self.arn.get_or_insert_with(|| self.resource.arn(self.directory));
        let question = Question { action: self.action, resource, context: self.context, budget: self.budget };
        let mut allowed = Reach::None;
        let found = |index, effect, reach| {
            match effect {
                Effect::Allow => allowed = allowed.max(reach),
                Effect::Deny => self.denied = self.denied.or(Some(layer)),
            }
            if let Some(matched) = &mut self.matched {
                let (holder_kind, holder, sid) = (holder.0, holder.1.to_owned(), policy.sid(index).map(str::to_owned));
                matched.push(Matched { layer, holder_kind, holder, policy: name.to_owned(), index, sid, effect });
            }
        };
        match self.resource {
            Resource::Objects { bucket, except, .. } => {
                let except: Vec<String> =
                    except.iter().map(|prefix| crate::arn::object(&bucket.name, prefix)).collect();
                policy.evaluate_for_all(&question, &except, naming, found);
            }
            _ => policy.evaluate(&question, naming, found),
        }
        allowed
    }

    fn allows(&mut self, layer: Layer, holder: Holder<'_>, name: &str, policy: &Policy) -> bool {
        self.ask(layer, holder, name, policy, &|_, _| Reach::None) != Reach::None
    }

    fn any_managed_allows(&mut self, layer: Layer, holder: Holder<'_>, arns: &[String]) -> bool {
        let mut allowed = false;
        for arn in arns {
            match self.caller.account.and_then(|account| managed_policy(account, arn)?.policy.as_ref()) {
                Some(policy) => allowed |= self.allows(layer, holder, arn, policy),
                // A session can outlive its policy, which may have had a denial.
                None => self.denied = self.denied.or(Some(layer)),
            }
        }
        allowed
    }

    fn entity_allows<T>(&mut self, holder: Holder<'_>, entry: &Entry<T>, permissions: &Permissions) -> bool {
        let mut allowed = self.any_managed_allows(Layer::Identity, holder, &permissions.attached);
        for (name, policy) in &entry.inline {
            allowed |= self.allows(Layer::Identity, holder, name, policy);
        }
        allowed
    }

    /// Says whether the caller's account lets it do this.
    pub(super) fn identity_allows(&mut self) -> bool {
        if let Some(role) = self.caller.role {
            return self.entity_allows(("role", &role.row.label.name), role, &role.row.permissions);
        }
        let Some((account, user)) = self.caller.account.zip(self.caller.user) else { return self.caller.is_root() };
        let mut allowed = self.entity_allows(("user", &user.row.label.name), user, &user.row.permissions);
        for group in user.row.groups.iter().filter_map(|id| account.groups.by_id(id)) {
            allowed |= self.entity_allows(("group", &group.row.label.name), group, &group.row.permissions);
        }
        allowed
    }

    pub(super) fn resource_allows(&mut self, holder: Holder<'_>, policy: &Policy, stored: &ResourcePolicy) -> Reach {
        let caller = self.caller;
        self.ask(Layer::Resource, holder, "", policy, &|name, effect| caller.reach(name, effect, stored))
    }

    /// Asks the layers that can only take permissions away, and refuses if they or any denial so far say so.
    pub(super) fn finish(mut self) -> Result<(), Denial> {
        let Resolved { user, role, session, service_account, .. } = *self.caller;
        let mut lacking = None;
        let user = user.map(|user| (("user", user.row.label.name.as_str()), &user.row.permissions.boundary));
        let role = role.map(|role| (("role", role.row.label.name.as_str()), &role.row.permissions.boundary));
        if let Some((holder, boundary @ Some(_))) = user.or(role)
            && !self.any_managed_allows(Layer::Boundary, holder, boundary.as_slice())
        {
            lacking = Some(Layer::Boundary);
        }
        if let Some(Entry { row, policy: Some(policy), .. }) = service_account
            && !self.allows(Layer::ServiceAccount, ("service-account", &row.label.name), "", policy)
        {
            lacking = lacking.or(Some(Layer::ServiceAccount));
        }
        if let Some(session) = session.filter(|session| session.is_restricted()) {
            let holder = ("session", session.name.as_str());
            let inline = session.policy.as_ref().is_some_and(|policy| self.allows(Layer::Session, holder, "", policy));
            let managed = self.any_managed_allows(Layer::Session, holder, &session.policy_arns);
            lacking = lacking.or((!inline && !managed).then_some(Layer::Session));
        }
        if self.budget.is_spent() {
            return Err(Denial::TooComplex);
        }
        self.denied.map(Denial::Explicit).or(lacking.map(Denial::Implicit)).map_or(Ok(()), Err)
    }
}
