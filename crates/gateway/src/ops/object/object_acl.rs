//! The owner and the ACL of an object: setting them at its creation, GetObjectAcl and PutObjectAcl.

use http::{Response, StatusCode};
use plinth_iam::Grant;
use plinth_protocol::iam::{Acl, Grantee, Ownership, Permission};
use plinth_protocol::meta::{ObjectCommand, SetObjectAcl};

use super::object_view::{TRIES_MAX, object_view};
use crate::auth::acl::{self, StatedAcl};
use crate::call::Call;
use crate::error::{Code, S3Result};
use crate::granted_store::{GRANTED_BUCKET, GRANTED_KEY};
use crate::http::reply::{self, Body};
use crate::ops::answer::{decided, put_read_version};
use crate::request_trace::Stage;

/// Returns what is stored with the object that a request creates.
pub(crate) fn of_new_object(call: &Call<'_>) -> S3Result<Option<Box<Acl>>> {
    of_written(call, call.grant()?)
}

/// The same for a key that need not be the one in the path.
pub(crate) fn of_written(call: &Call<'_>, grant: &Grant) -> S3Result<Option<Box<Acl>>> {
    let bucket = grant.bucket().ok_or(Code::InternalError)?;
    let settings = call.access.settings(bucket);
    let stated = StatedAcl::from_headers(call.head)?;
    // Anonymous callers own nothing: all of them would share it.
    let writer = call.access.account().unwrap_or(&bucket.owner);
    if !acl::are_enabled(settings) {
        return stated.map_or(Ok(()), |stated| stated.check_changes_nothing(writer, &bucket.owner)).map(|()| None);
    }
    let new = match stated {
        None => acl::private(writer),
        Some(stated) if stated.hands_over() && settings.ownership == Some(Ownership::BucketOwnerPreferred) => {
            return Ok(None);
        }
        Some(stated) => stated.resolve(writer, &bucket.owner)?,
    };
    if acl::names_others(&new, &bucket.owner) {
        let mut before = acl::private(writer);
        // On AWS an anonymous writer owns its object, and so may share it where an ACL has let it in.
        if call.access.account().is_none() && acl::is_open_to_all(settings) {
            before.grants.push((Grantee::AllUsers, Permission::WriteAcp));
        }
        call.access.check_may_share(grant, &before)?;
    }
    acl::check_new(&new, settings, call.access.directory())?;
    Ok(acl::stored(new, &bucket.owner).map(Box::new))
}

/// GetObjectAcl.
pub(crate) async fn get(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let view = object_view(call, false).await?;
    let mut response = reply::xml(call.owners()?.write(view.row.acl.as_deref()));
    put_read_version(response.headers_mut(), call.bucket()?, &view.row);
    Ok(response)
}

/// PutObjectAcl: the commit names the object and the ACL by which the caller was authorised.
pub(crate) async fn put(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let body = call.small_document().await?;
    let stated = StatedAcl::from_request(call.head, &body, call.access.directory())?;
    for _ in 0..TRIES_MAX {
        let row = object_view(call, false).await?.row;
        let (bucket, owners) = (call.bucket()?, call.owners()?);
        let mut response = reply::empty(StatusCode::OK);
        put_read_version(response.headers_mut(), bucket, &row);
        if !owners.has_acls {
            stated.check_changes_nothing(call.access.account().unwrap_or(&bucket.owner), &bucket.owner)?;
            return Ok(response);
        }
        let new = stated.resolve(owners.of(row.acl.as_deref()), &bucket.owner)?;
        call.access.check_implied(call.grant()?, &acl::implied_headers(&stated, &bucket.owner), Some(&row))?;
        acl::check_new(&new, call.access.settings(bucket), call.access.directory())?;
        let new = acl::stored(new, &bucket.owner).map(Box::new);
        let version_id = crate::object::version_id::named(call.head)?;
        let set = SetObjectAcl {
            bucket: GRANTED_BUCKET,
            key: GRANTED_KEY,
            version: row.request,
            old: row.acl,
            new,
            version_id,
        };
        let outcome = call.store.commit(call.grant()?, ObjectCommand::SetObjectAcl(set), None).await?;
        call.trace.end(Stage::Commit);
        match decided(outcome) {
            Err(error) if error.code() == Code::PreconditionFailed => {}
            outcome => return outcome.map(|_| response),
        }
    }
    Err(Code::OperationAborted.into())
}
