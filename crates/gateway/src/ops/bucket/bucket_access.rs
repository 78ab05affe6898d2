//! The operations on a bucket's access settings: its policy, public access block, ownership controls and ACL.

use http::{HeaderValue, Response, StatusCode, header};
use plinth_iam::directory::Directory;
use plinth_iam::policy::{Action, Policy, PolicyError, PolicyKind};
use plinth_iam::principal::bind_principals;
use plinth_protocol::iam::{BucketAccess, Ownership, PublicAccessBlock};

use crate::auth::acl::{self, Owners, StatedAcl};
use crate::call::Call;
use crate::error::{Code, S3Error, S3Result};
use crate::granted_store::GRANTED_BUCKET;
use crate::http::reply::{self, Body};
use crate::request_trace::Stage;
use crate::support::{OWNERSHIP_CONTROLS, Operation, PUBLIC_ACCESS_BLOCK};
use crate::xml::{Writer, XmlLimits};

/// Answers an operation that reads a setting.
pub(crate) async fn get(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let settings = call.store.settings(call.grant()?).await?;
    call.trace.end(Stage::Row);
    let mut xml = Writer::document(400);
    match call.operation {
        Operation::GetBucketPolicy => {
            let mut response = Response::new(Body::whole(settings.policy.ok_or(Code::NoSuchBucketPolicy)?.document));
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
            return Ok(response);
        }
        Operation::GetBucketPolicyStatus => {
            let document = settings.policy.ok_or(Code::NoSuchBucketPolicy)?.document;
            xml.root("PolicyStatus");
            // A policy that can't be read denies everything.
            xml.flag("IsPublic", Policy::parse(&document, PolicyKind::Bucket).is_ok_and(|policy| policy.is_public()));
            xml.close("PolicyStatus");
        }
        Operation::GetPublicAccessBlock => {
            let block = settings.public_access.ok_or(Code::NoSuchPublicAccessBlockConfiguration)?;
            xml.root(PUBLIC_ACCESS_BLOCK.root);
            xml.flag("BlockPublicAcls", block.block_acls);
            xml.flag("IgnorePublicAcls", block.ignore_acls);
            xml.flag("BlockPublicPolicy", block.block_policy);
            xml.flag("RestrictPublicBuckets", block.restrict_buckets);
            xml.close(PUBLIC_ACCESS_BLOCK.root);
        }
        Operation::GetBucketOwnershipControls => {
            xml.root(OWNERSHIP_CONTROLS.root);
            xml.open("Rule");
            xml.text(
                "ObjectOwnership",
                ownership_name(settings.ownership.ok_or(Code::OwnershipControlsNotFoundError)?),
            );
            xml.close("Rule");
            xml.close(OWNERSHIP_CONTROLS.root);
        }
        Operation::GetBucketAcl => {
            let owners = Owners { bucket_owner: &call.bucket()?.owner, has_acls: acl::are_enabled(&settings) };
            xml = owners.write(settings.acl.as_ref());
        }
        _ => return Err(Code::InternalError.into()),
    }
    Ok(reply::xml(xml))
}

/// Answers an operation that deletes a setting.
pub(crate) async fn delete(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let operation = call.operation;
    change(call, StatusCode::NO_CONTENT, |_, settings| {
        match operation {
            Operation::DeleteBucketPolicy => settings.policy = None,
            Operation::DeletePublicAccessBlock => settings.public_access = None,
            Operation::DeleteBucketOwnershipControls => settings.ownership = None,
            _ => return Err(Code::InternalError.into()),
        }
        Ok(())
    })
    .await
}

/// PutBucketPolicy.
pub(crate) async fn put_policy(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let malformed = |error: PolicyError| Code::MalformedPolicy.with(error.to_string());
    let document = String::from_utf8(call.small_document().await?);
    let document = document.map_err(|_| Code::MalformedPolicy.with("Policies must be valid JSON in UTF-8."))?;
    // Editors on Windows begin a file with a byte order mark.
    let document = document.trim_start_matches('\u{feff}');
    let policy = Policy::parse(document, PolicyKind::Bucket).map_err(malformed)?;
    policy.check_bucket(&call.bucket()?.name).map_err(malformed)?;
    change(call, StatusCode::NO_CONTENT, |directory, settings| {
        if policy.is_public() && settings.public_access.is_some_and(|block| block.block_policy) {
            return Code::AccessDenied
                .fail("Public policies are blocked by the BlockPublicPolicy setting of the bucket.");
        }
        settings.policy = Some(bind_principals(directory, document, PolicyKind::Bucket).map_err(malformed)?);
        Ok(())
    })
    .await
}

/// PutPublicAccessBlock: a setting that is not named is off.
pub(crate) async fn put_public_access(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let root = call.any_xml(&PUBLIC_ACCESS_BLOCK, XmlLimits::SMALL).await?;
    if root.children.is_empty() {
        return Code::InvalidRequest.fail("Must specify at least one configuration.");
    }
    let flag = |name: &str| root.child_flag(name).map(|flag| flag == Some(true));
    let block = PublicAccessBlock {
        block_acls: flag("BlockPublicAcls")?,
        ignore_acls: flag("IgnorePublicAcls")?,
        block_policy: flag("BlockPublicPolicy")?,
        restrict_buckets: flag("RestrictPublicBuckets")?,
    };
    change(call, StatusCode::OK, |_, settings| {
        settings.public_access = Some(block);
        Ok(())
    })
    .await
}

/// PutBucketOwnershipControls.
pub(crate) async fn put_ownership(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let root = call.any_xml(&OWNERSHIP_CONTROLS, XmlLimits::SMALL).await?;
    let name = root.child("Rule")?.ok_or_else(|| S3Error::wrong_element("Rule"))?.child_text("ObjectOwnership")?;
    let ownership =
        name.and_then(|name| parse_ownership(name.trim())).ok_or_else(|| S3Error::wrong_element("ObjectOwnership"))?;
    change(call, StatusCode::OK, |_, settings| {
        settings.ownership = Some(ownership);
        check_acl_fits_ownership(settings)
    })
    .await
}

/// PutBucketAcl.
pub(crate) async fn put_acl(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let body = call.small_document().await?;
    let stated = StatedAcl::from_request(call.head, &body, call.access.directory())?;
    let owner = &call.bucket()?.owner;
    let new = stated.resolve(owner, owner)?;
    call.access.check_implied(call.grant()?, &acl::implied_headers(&stated, owner), None)?;
    change(call, StatusCode::OK, |directory, settings| {
        if !acl::are_enabled(settings) {
            return Err(Code::AccessControlListNotSupported.into());
        }
        acl::check_new(&new, settings, directory)?;
        settings.acl = acl::stored(new.clone(), &new.owner);
        Ok(())
    })
    .await
}

/// Returns the settings of the bucket that a request creates. Those that it names need permissions of their own.
pub(crate) fn of_new_bucket(call: &Call<'_>, owner: &str, location: Option<&str>) -> S3Result<BucketAccess> {
    let config = &call.inner.config;
    let mut settings = BucketAccess::private(GRANTED_BUCKET);
    settings.public_access = settings.public_access.filter(|_| config.default_block_public_access);
    settings.ownership = Some(config.default_object_ownership);
    if let Some(name) = call.head.header("x-amz-object-ownership")? {
        call.access.new_bucket(Action::PutBucketOwnershipControls, location)?;
        let unknown = || {
            S3Error::argument("x-amz-object-ownership", &name, format!("Invalid x-amz-object-ownership header: {name}"))
        };
        settings.ownership = Some(parse_ownership(&name).ok_or_else(unknown)?);
    }
    let stated = StatedAcl::from_headers(call.head)?.map(|stated| stated.resolve(owner, owner)).transpose()?;
    settings.acl = stated.and_then(|new| acl::stored(new, owner));
    if let Some(new) = &settings.acl {
        call.access.new_bucket(Action::PutBucketAcl, location)?;
        check_acl_fits_ownership(&settings)?;
        if acl::is_blocked(new, &settings) {
            return Err(Code::InvalidBucketAclWithBlockPublicAccessError.into());
        }
        acl::check_new(new, &settings, call.access.directory())?;
    }
    Ok(settings)
}

/// Commits a change, if the state that it replaces still allows the caller to make it.
async fn change(
    call: &mut Call<'_>,
    status: StatusCode,
    edit: impl Fn(&Directory, &mut BucketAccess) -> S3Result<()> + Send + Sync,
) -> S3Result<Response<Body>> {
    let (access, grant) = (&call.access, call.grant()?);
    let checked = |directory: &Directory, settings: &mut BucketAccess| {
        access.confirm(directory, grant)?;
        edit(directory, settings)
    };
    call.store.change_settings(grant, checked).await?;
    call.trace.end(Stage::Commit);
    Ok(reply::empty(status))
}

fn check_acl_fits_ownership(settings: &BucketAccess) -> S3Result<()> {
    if !acl::are_enabled(settings) && settings.acl.as_ref().is_some_and(|own| acl::names_others(own, &own.owner)) {
        return Err(Code::InvalidBucketAclWithObjectOwnership.into());
    }
    Ok(())
}

fn ownership_name(ownership: Ownership) -> &'static str {
    match ownership {
        Ownership::BucketOwnerEnforced => "BucketOwnerEnforced",
        Ownership::BucketOwnerPreferred => "BucketOwnerPreferred",
        Ownership::ObjectWriter => "ObjectWriter",
    }
}

fn parse_ownership(name: &str) -> Option<Ownership> {
    Ownership::ALL.iter().copied().find(|ownership| ownership_name(*ownership) == name)
}
