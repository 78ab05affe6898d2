//! Additional authorisation for requests with indirect effects: each must also pass the policies of the plain S3
//! request that would have the same effect, its counterpart.
//!
//! A replica changes tags and locks, an ACL in a body has the effect of ACL headers, and replication and inventories
//! read objects and their names. None of them may bypass a denial that applies to its counterpart.

use plinth_iam::policy::{Action, ConditionKey};
use plinth_iam::{Grant, Resource};
use plinth_protocol::VersionId;
use plinth_protocol::object::ObjectRow;
use plinth_protocol::replication::ReplicationFilter;

use super::{Access, Object, Open, Question, on_a_version, refused};
use crate::auth::s3_condition_keys::{Item, Later, S3Context, Stated};
use crate::error::{Code, S3Result};
use crate::granted_store::read_row;

impl Access<'_> {
    /// Checks that the caller may do each action, setting what is stated with it, on a version of the granted key.
    pub async fn check_on_version(
        &self,
        grant: &Grant,
        version: VersionId,
        actions: &[(Action, Stated)],
    ) -> S3Result<()> {
        let (bucket, key) = grant.bucket().zip(grant.key()).ok_or(Code::InternalError)?;
        let found = read_row(self.client, bucket.bucket, key, Some(version), false).await?.into_object();
        let (row, version) = (found.as_ref().map(|view| &view.row), &version.to_string());
        let acl = plinth_iam::ObjectAcl::Known(row.and_then(|row| row.acl.as_deref()));
        let (resource, later) = (Resource::Object { bucket, key, acl }, Later { row, ..Later::default() });
        for (action, stated) in actions {
            let context = S3Context { item: Item::Replica { version, stated }, later: Some(&later), ..self.context };
            let decide = |action| plinth_iam::authorise(&self.directory, &self.principal, action, resource, &context);
            decide(*action).map_err(refused)?;
            // The keys of senders were never asked to have the actions on versions, but a denial of those binds them.
            if let Some(denial) = decide(on_a_version(*action)).err().filter(|denial| denial.is_explicit()) {
                return Err(refused(denial));
            }
        }
        Ok(())
    }

    /// Checks that the request would also be allowed with each of these headers. `row` is that of its object.
    pub fn check_implied(
        &self,
        grant: &Grant,
        headers: &[(ConditionKey<'static>, String)],
        row: Option<&ObjectRow>,
    ) -> S3Result<()> {
        let (bucket, action) = (grant.bucket().ok_or(Code::InternalError)?, self.action());
        for (name, value) in headers {
            let item = Item::Implied(*name, value);
            match grant.key() {
                Some(key) => self.decide_key(Question { action, bucket, key, item }, Object::Read(row)),
                None => self.decide(action, Resource::Bucket(bucket), item).map_err(Open::Denied),
            }?;
        }
        Ok(())
    }

    /// Checks that the caller may read every version that a rule of replication could select.
    pub fn check_may_read_all(&self, filter: &ReplicationFilter) -> S3Result<()> {
        let bucket = self.bucket.as_ref().ok_or(Code::NoSuchBucket)?;
        let (prefix, except) = (filter.prefix.as_deref().unwrap_or_default(), filter.not.as_ref());
        let resource = Resource::Objects { bucket, prefix, except: except.map_or(&[], |not| &not.prefixes) };
        let may = |action| self.decide(action, resource, Item::Tagged(&filter.tags)).is_ok();
        if may(Action::GetObject) && may(Action::GetObjectVersion) {
            return Ok(());
        }
        Code::AccessDenied
            .fail("A rule needs s3:GetObject and s3:GetObjectVersion on every object that it could select.")
    }

    /// Checks that the caller may list what an inventory reports.
    pub fn check_may_list_all(&self, prefix: &str, all_versions: bool) -> S3Result<()> {
        let bucket = self.bucket.as_ref().ok_or(Code::NoSuchBucket)?;
        let action = if all_versions { Action::ListBucketVersions } else { Action::ListBucket };
        self.decide(action, Resource::Bucket(bucket), Item::Listing(prefix)).map(drop).map_err(refused)
    }

    /// Returns whether the caller is one of these principals. A session counts as its role.
    pub fn is_among(&self, arns: &[String]) -> bool {
        self.principal.principal_arn(&self.directory).is_some_and(|own| arns.contains(&own))
    }
}
