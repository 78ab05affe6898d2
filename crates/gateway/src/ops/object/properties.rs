//! The ACL, tags and lock that a request sets on a new object, and the headers that show tags and lock to a reader.
//! Each property needs its own permission.

use http::{HeaderMap, HeaderValue};
use plinth_iam::policy::Action;
use plinth_protocol::iam::Acl;
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::object::lock::ObjectLock;
use plinth_protocol::object::{ObjectRow, Tags};
use plinth_protocol::replication::ORIGIN_HEADER;

use super::object_acl;
use crate::call::Call;
use crate::error::{Code, S3Result};
use crate::object::token::{FieldHash, add_record};
use crate::object::{class, lock, tags};
use crate::support::Operation;

/// The properties that a request names for the object that it creates.
pub(crate) struct Properties {
    pub acl: Option<Box<Acl>>,
    pub tags: Tags,
    pub lock: Option<Box<ObjectLock>>,
    pub class: StorageClass,
}

impl Properties {
    /// Reads them from the headers, and checks that the caller may set them.
    pub fn read(call: &Call<'_>) -> S3Result<Self> {
        let (tags, lock) = (tags::from_header(call.head)?, lock::from_headers(call.head)?);
        let named = lock.unwrap_or_default();
        let needed = [
            (!tags.is_empty(), Action::PutObjectTagging),
            (named.retention.is_some(), Action::PutObjectRetention),
            (named.legal_hold.is_some(), Action::PutObjectLegalHold),
        ];
        for (_, action) in needed.into_iter().filter(|(is_needed, _)| *is_needed) {
            if !call.access.also_allows(call.grant()?, action, None) {
                return Err(Code::AccessDenied.into());
            }
        }
        let class = call.head.header(class::HEADER)?.filter(|name| !name.is_empty());
        let class = class.map(|name| call.store.class(&name)).transpose()?.unwrap_or_default();
        // The other site is no account, and could not own an object.
        let acl = if call.access.is_other_site() { None } else { object_acl::of_new_object(call)? };
        Ok(Properties { acl, tags, lock: lock.map(Box::new), class })
    }

    /// Adds them to the parameters of a client token.
    pub fn add_to(&self, hash: &mut FieldHash) {
        if let Some(acl) = &self.acl {
            add_record(hash, acl);
        }
        if !self.tags.is_empty() || self.lock.is_some() {
            add_record(hash, &self.tags);
            add_record(hash, &self.lock);
        }
        if self.class != StorageClass::Standard {
            add_record(hash, &self.class);
        }
    }
}

/// Puts into the answer of a read what the caller may know of the object's tags and lock.
pub(crate) fn write_headers(call: &Call<'_>, row: &ObjectRow, out: &mut HeaderMap) -> S3Result<()> {
    let grant = call.grant()?;
    let may = |action| call.access.also_allows(grant, action, Some(row));
    if !row.tags.is_empty() && may(Action::GetObjectTagging) {
        out.insert("x-amz-tagging-count", HeaderValue::from(row.tags.len()));
    }
    if row.class != StorageClass::Standard {
        out.insert(class::HEADER, HeaderValue::from_static(row.class.name()));
    }
    if let Some(status) = row.replicated.as_ref().and_then(|replicated| replicated.status()) {
        out.insert("x-amz-replication-status", HeaderValue::from_static(status));
    }
    let origin = row.replicated.as_ref().and_then(|replicated| replicated.origin.as_ref());
    if let Some(origin) = origin.filter(|_| call.operation == Operation::HeadObject && may(Action::ReplicateObject))
        && let Ok(location) = HeaderValue::try_from(&origin.location)
    {
        out.insert(ORIGIN_HEADER, location);
    }
    if let Some(own) = &row.lock {
        let retention = own.retention.filter(|_| may(Action::GetObjectRetention));
        lock::write_headers(out, retention, own.legal_hold.filter(|_| may(Action::GetObjectLegalHold)));
    }
    Ok(())
}
