//! Parses access control lists (ACLs) from request headers and bodies, and writes them into responses. `plinth_iam`
//! decides which access they allow.

use plinth_iam::directory::Directory;
use plinth_iam::policy::ConditionKey;
use plinth_protocol::iam::{AccountState, Acl, BucketAccess, Grantee, Ownership, Permission};
use plinth_protocol::object::ACL_GRANTS_MAX;
use std::collections::BTreeSet;

use crate::error::{Code, S3Error, S3Result};
use crate::http::head::Head;
use crate::support::{ACCESS_CONTROL_POLICY, check_document};
use crate::xml::{Element, Writer, XmlLimits, parse};

/// Each permission with its name and the header that grants it.
const PERMISSIONS: [(Permission, &str, &str); 5] = [
    (Permission::Read, "READ", "x-amz-grant-read"),
    (Permission::Write, "WRITE", "x-amz-grant-write"),
    (Permission::ReadAcp, "READ_ACP", "x-amz-grant-read-acp"),
    (Permission::WriteAcp, "WRITE_ACP", "x-amz-grant-write-acp"),
    (Permission::FullControl, "FULL_CONTROL", "x-amz-grant-full-control"),
];
const ALL_USERS: &str = "http://acs.amazonaws.com/groups/global/AllUsers";
const AUTHENTICATED_USERS: &str = "http://acs.amazonaws.com/groups/global/AuthenticatedUsers";
const LOG_DELIVERY: &str = "http://acs.amazonaws.com/groups/s3/LogDelivery";
const CANNED: &str = "x-amz-acl";

type Grants = Vec<(Grantee, Permission)>;

/// An ACL as a request states it.
#[derive(Debug)]
pub(crate) enum StatedAcl {
    /// A canned ACL, by its name.
    Canned(String),
    /// Grants in headers, with the name of the first header.
    Headers(&'static str, Grants),
    /// A document, with the owner that it names.
    Document(String, Grants),
}

impl StatedAcl {
    /// Reads `x-amz-acl` and `x-amz-grant-*`.
    pub fn from_headers(head: &Head) -> S3Result<Option<Self>> {
        // Most uploads have none, and one pass over the names costs less than six look-ups.
        let is_acl = |name: &str| name == CANNED || name.starts_with("x-amz-grant-");
        if head.raw_query.is_empty() && !head.headers.keys().any(|name| is_acl(name.as_str())) {
            return Ok(None);
        }
        let (mut first, mut grants) = (None, Vec::new());
        for (permission, _, header) in PERMISSIONS {
            let Some(list) = head.header(header)? else { continue };
            first.get_or_insert(header);
            for item in list.split(',') {
                let (kind, value) = item.split_once('=').unwrap_or((item, ""));
                grants.push((grantee(kind.trim(), value.trim().trim_matches('"'))?, permission));
            }
        }
        match (head.header(CANNED)?, first) {
            (Some(_), Some(_)) => {
                Code::InvalidRequest.fail("Specifying both Canned ACLs and Header Grants is not allowed")
            }
            (Some(name), None) => Ok(Some(StatedAcl::Canned(name.into_owned()))),
            (None, first) => Ok(first.map(|header| StatedAcl::Headers(header, grants))),
        }
    }

    /// Reads the ACL of PutBucketAcl or PutObjectAcl, which stands either in headers or in the body.
    pub fn from_request(head: &Head, body: &[u8], directory: &Directory) -> S3Result<Self> {
        let stated = match (StatedAcl::from_headers(head)?, body.is_empty()) {
            (Some(stated), true) => Ok(stated),
            (Some(_), false) => Err(Code::UnexpectedContent.into()),
            (None, true) => Err(S3Error::from(Code::MissingSecurityHeader).element("MissingHeaderName", CANNED)),
            (None, false) => read_document(body).map_err(|error| match error.code() {
                Code::MalformedXML => Code::MalformedACLError.into(),
                _ => error,
            }),
        }?;
        match &stated {
            StatedAcl::Document(owner, _) if directory.account(owner).is_none() => Err(invalid_id(owner)),
            _ => Ok(stated),
        }
    }

    /// Returns whether this is the canned ACL that hands an object over to the bucket's owner.
    pub fn hands_over(&self) -> bool {
        matches!(self, StatedAcl::Canned(name) if name == "bucket-owner-full-control")
    }

    /// Returns the ACL that this means for something that `owner` owns.
    pub fn resolve(&self, owner: &str, bucket_owner: &str) -> S3Result<Acl> {
        let grants = match self {
            StatedAcl::Canned(name) => [private(owner).grants, canned(name, owner, bucket_owner)?].concat(),
            // An ACL can't give away what it protects.
            StatedAcl::Document(named, _) if named != owner => return Err(Code::AccessDenied.into()),
            StatedAcl::Headers(_, grants) | StatedAcl::Document(_, grants) => grants.clone(),
        };
        if grants.len() > ACL_GRANTS_MAX {
            return Code::MalformedACLError.fail(format!("An ACL has at most {ACL_GRANTS_MAX} grants."));
        }
        Ok(Acl { owner: owner.to_owned(), grants })
    }

    /// Checks that this says no more than what holds anyway in a bucket without ACLs.
    pub fn check_changes_nothing(&self, writer: &str, bucket_owner: &str) -> S3Result<()> {
        // Some clients send `private` with every upload.
        let is_private = matches!(self, StatedAcl::Canned(name) if name == "private");
        if is_private || self.hands_over() || self.resolve(writer, bucket_owner)?.grants == private(bucket_owner).grants
        {
            return Ok(());
        }
        let error = S3Error::from(Code::AccessControlListNotSupported);
        Err(match self {
            StatedAcl::Canned(_) => error.element("Header", CANNED),
            StatedAcl::Headers(header, _) => error.element("Header", *header),
            StatedAcl::Document(..) => error,
        })
    }
}

/// Returns the headers that say what a document says, as condition keys: each canned ACL whose grants it has or exceeds,
/// and each grant to somebody else than the owner.
pub(crate) fn implied_headers(stated: &StatedAcl, bucket_owner: &str) -> Vec<(ConditionKey<'static>, String)> {
    use Permission::{FullControl, Read, ReadAcp, Write, WriteAcp};
    let StatedAcl::Document(owner, grants) = stated else { return Vec::new() };
    let (mut names, mut headers) = (BTreeSet::new(), Vec::new());
    for (grantee, permission) in grants {
        let (canned, value): (&[&str], _) = match (grantee, permission) {
            (Grantee::Account(name), _) if name == owner => continue,
            (Grantee::Account(name), Read) if name == bucket_owner => (&["bucket-owner-read"], format!("id={name}")),
            (Grantee::Account(name), FullControl) if name == bucket_owner => {
                (&["bucket-owner-full-control"], format!("id={name}"))
            }
            (Grantee::Account(name), _) => (&[], format!("id={name}")),
            (Grantee::AllUsers, Read | ReadAcp) => (&["public-read"], format!("uri={ALL_USERS}")),
            (Grantee::AllUsers, _) => (&["public-read", "public-read-write"], format!("uri={ALL_USERS}")),
            (Grantee::AuthenticatedUsers, _) => (&["authenticated-read"], format!("uri={AUTHENTICATED_USERS}")),
            (Grantee::LogDelivery, _) => (&["log-delivery-write"], format!("uri={LOG_DELIVERY}")),
        };
        names.extend(canned.iter().copied());
        let key = match permission {
            Read => ConditionKey::GrantRead,
            Write => ConditionKey::GrantWrite,
            ReadAcp => ConditionKey::GrantReadAcp,
            WriteAcp => ConditionKey::GrantWriteAcp,
            FullControl => ConditionKey::GrantFullControl,
        };
        headers.push((key, value));
    }
    names.extend(headers.is_empty().then_some("private"));
    headers.extend(names.into_iter().map(|name| (ConditionKey::Acl, name.to_owned())));
    headers
}

/// Returns what a canned ACL grants beside the owner's full control.
fn canned(name: &str, owner: &str, bucket_owner: &str) -> S3Result<Grants> {
    Ok(match name {
        "private" => vec![],
        "public-read" => vec![(Grantee::AllUsers, Permission::Read)],
        "public-read-write" => vec![(Grantee::AllUsers, Permission::Read), (Grantee::AllUsers, Permission::Write)],
        "authenticated-read" => vec![(Grantee::AuthenticatedUsers, Permission::Read)],
        "log-delivery-write" => {
            vec![(Grantee::LogDelivery, Permission::Write), (Grantee::LogDelivery, Permission::ReadAcp)]
        }
        "bucket-owner-read" | "bucket-owner-full-control" if owner == bucket_owner => vec![],
        "bucket-owner-read" => vec![(Grantee::Account(bucket_owner.to_owned()), Permission::Read)],
        "bucket-owner-full-control" => private(bucket_owner).grants,
        _ => return Err(S3Error::argument(CANNED, name, "There is no such canned ACL.")),
    })
}

/// Reads a grantee, whose kind headers and documents spell alike but for the letter case.
fn grantee(kind: &str, value: &str) -> S3Result<Grantee> {
    match (kind.to_ascii_lowercase().as_str(), value) {
        ("id", _) => Ok(Grantee::Account(value.to_owned())),
        ("uri", ALL_USERS) => Ok(Grantee::AllUsers),
        ("uri", AUTHENTICATED_USERS) => Ok(Grantee::AuthenticatedUsers),
        ("uri", LOG_DELIVERY) => Ok(Grantee::LogDelivery),
        ("uri", _) => Err(S3Error::argument("Group/URI", value, "Invalid group uri")),
        ("emailaddress", _) => {
            Code::MethodNotAllowed.fail("Accounts have no e-mail addresses. Name the grantee by its id.")
        }
        _ => Err(S3Error::argument(kind, value, "Argument format not recognized")),
    }
}

fn read_document(body: &[u8]) -> S3Result<StatedAcl> {
    let root = parse(body, XmlLimits::SMALL)?;
    check_document(&root, &ACCESS_CONTROL_POLICY)?;
    let owner = root.child("Owner")?.map(|owner| owner.child_text("ID")).transpose()?.flatten();
    let owner = owner.ok_or_else(|| S3Error::wrong_element("Owner/ID"))?.trim().to_owned();
    let list = root
        .child("AccessControlList")?
        .filter(|list| list.text.trim().is_empty())
        .ok_or_else(|| S3Error::wrong_element("AccessControlList"))?;
    let grants = list.children.iter().map(read_grant).collect::<S3Result<_>>()?;
    Ok(StatedAcl::Document(owner, grants))
}

fn read_grant(grant: &Element) -> S3Result<(Grantee, Permission)> {
    let permission = grant.child_text("Permission")?.unwrap_or_default().trim();
    let (permission, ..) = PERMISSIONS
        .iter()
        .find(|(_, name, _)| *name == permission)
        .ok_or_else(|| S3Error::wrong_element("Permission"))?;
    let element = grant.child("Grantee")?.ok_or_else(|| S3Error::wrong_element("Grantee"))?;
    let mut names = element.children.iter().filter(|child| child.name != "DisplayName");
    let fits = |name: &str| {
        element.kind.as_deref().is_none_or(|kind| matches!((kind, name), ("CanonicalUser", "ID") | ("Group", "URI")))
    };
    match (names.next(), names.next()) {
        (Some(only), None) if fits(&only.name) => Ok((grantee(&only.name, only.text.trim())?, *permission)),
        _ => Err(S3Error::wrong_element("Grantee")),
    }
}

/// Returns the ACL of something whose owner has granted nothing.
pub(crate) fn private(owner: &str) -> Acl {
    Acl { owner: owner.to_owned(), grants: vec![(Grantee::Account(owner.to_owned()), Permission::FullControl)] }
}

/// Returns whether a bucket's ACL lets everybody write.
pub(crate) fn is_open_to_all(settings: &BucketAccess) -> bool {
    let mut grants = settings.acl.iter().flat_map(|acl| &acl.grants);
    grants.any(|grant| matches!(grant, (Grantee::AllUsers, Permission::Write | Permission::FullControl)))
}

/// Returns what is stored of an ACL: nothing if it is the default.
pub(crate) fn stored(acl: Acl, bucket_owner: &str) -> Option<Acl> {
    Some(acl).filter(|acl| *acl != private(bucket_owner))
}

/// Returns whether ACLs count in a bucket.
pub(crate) fn are_enabled(settings: &BucketAccess) -> bool {
    settings.ownership != Some(Ownership::BucketOwnerEnforced)
}

/// Returns whether an ACL names anybody but its owner and the bucket's.
pub(crate) fn names_others(acl: &Acl, bucket_owner: &str) -> bool {
    let is_owner =
        |grantee: &Grantee| matches!(grantee, Grantee::Account(name) if *name == acl.owner || name == bucket_owner);
    !acl.grants.iter().all(|(grantee, _)| is_owner(grantee))
}

/// Returns whether a bucket's public access block refuses a new ACL.
pub(crate) fn is_blocked(acl: &Acl, settings: &BucketAccess) -> bool {
    settings.public_access.is_some_and(|block| block.block_acls)
        && acl.grants.iter().any(|(grantee, _)| matches!(grantee, Grantee::AllUsers | Grantee::AuthenticatedUsers))
}

/// Checks a new ACL: it is not blocked, and its accounts exist, so that no later account inherits a grant.
pub(crate) fn check_new(acl: &Acl, settings: &BucketAccess, directory: &Directory) -> S3Result<()> {
    if is_blocked(acl, settings) {
        return Code::AccessDenied.fail("Public ACLs are blocked by the BlockPublicAcls setting of the bucket.");
    }
    let exists = |name: &str| directory.account(name).is_some_and(|account| account.row.state != AccountState::Closed);
    acl.grants.iter().try_for_each(|(grantee, _)| match grantee {
        Grantee::Account(name) if *name != acl.owner && !exists(name) => Err(invalid_id(name)),
        _ => Ok(()),
    })
}

fn invalid_id(name: &str) -> S3Error {
    S3Error::argument("CanonicalUser/ID", name, "Invalid id")
}

/// Tells who owns the objects of a bucket.
#[derive(Clone, Copy)]
pub(crate) struct Owners<'a> {
    pub bucket_owner: &'a str,
    pub has_acls: bool,
}

impl<'a> Owners<'a> {
    /// Returns the owner of an object with this stored ACL.
    pub fn of(self, acl: Option<&'a Acl>) -> &'a str {
        acl.filter(|_| self.has_acls).map_or(self.bucket_owner, |acl| &acl.owner)
    }

    /// Writes the `AccessControlPolicy` that is in force for a stored ACL.
    pub fn write(self, acl: Option<&Acl>) -> Writer {
        let default = private(self.bucket_owner);
        let acl = acl.filter(|_| self.has_acls).unwrap_or(&default);
        let mut xml = Writer::document(300 + acl.grants.len() * 300);
        xml.root("AccessControlPolicy");
        xml.owner(&acl.owner);
        xml.open("AccessControlList");
        for (grantee, permission) in &acl.grants {
            xml.open("Grant");
            write_grantee(&mut xml, grantee);
            let (_, name, _) = PERMISSIONS.iter().find(|(known, ..)| known == permission).expect("all are listed");
            xml.text("Permission", name);
            xml.close("Grant");
        }
        xml.close("AccessControlList");
        xml.close("AccessControlPolicy");
        xml
    }
}

fn write_grantee(xml: &mut Writer, grantee: &Grantee) {
    let kind = if matches!(grantee, Grantee::Account(_)) { "CanonicalUser" } else { "Group" };
    xml.open_with("Grantee", &format!("xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\" xsi:type=\"{kind}\""));
    match grantee {
        Grantee::Account(name) => {
            xml.text("ID", name);
            xml.text("DisplayName", name);
        }
        Grantee::AllUsers => xml.text("URI", ALL_USERS),
        Grantee::AuthenticatedUsers => xml.text("URI", AUTHENTICATED_USERS),
        Grantee::LogDelivery => xml.text("URI", LOG_DELIVERY),
    }
    xml.close("Grantee");
}
