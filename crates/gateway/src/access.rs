//! Asks `plinth_iam::authorise` what an S3 request may do: the only place where the gateway gets grants for S3.
//!
//! Every refusal is the same `AccessDenied`, and nothing is read of an object before the decision, except its row where
//! its ACL decides. That row is the one that is served.

use http::header::IF_MATCH;
use plinth_client::Client;
use plinth_iam::authorisation::Layer;
use plinth_iam::directory::{Directory, account_id};
use plinth_iam::policy::Action;
use plinth_iam::principal::Principal;
use plinth_iam::{Denial, Grant, ObjectAcl, Resource, authorise};
use plinth_protocol::iam::{Acl, BucketAccess, DirectoryEpoch, Subject};
use plinth_protocol::meta::{Expectation, ObjectView};
use plinth_protocol::object::BucketRow;
use std::sync::{Arc, LazyLock};

use crate::acl;
use crate::context::RequestContext;
use crate::copy_source::CopySource;
use crate::error::{Code, S3Error, S3Result};
use crate::head::is_bucket_name;
use crate::s3_context::{Item, S3Context};
use crate::signature::{Credential, Verified, refusal};
use crate::store::{Store, read_row, settings_of};
use crate::support::{Authentication, Needs, Operation, OperationRow, ResourceKind};

/// How long a request may go on after its credentials have expired: clients renew them only between requests.
const EXPIRY_GRACE_MS: u64 = 3_600_000;
const EXPECTED_OWNER: &str = "x-amz-expected-bucket-owner";

/// A caller, and the state of the directory that its request is decided by.
pub(crate) struct Access<'a> {
    client: &'a Client,
    directory: Arc<Directory>,
    principal: Arc<Principal>,
    credential: Option<Arc<Credential>>,
    context: S3Context<'a>,
    needs: Needs,
    /// The bucket in the path, if it exists.
    bucket: Option<Arc<BucketRow>>,
}

/// What the authorisation step has decided.
#[derive(Default)]
pub(crate) struct Authorised {
    /// Absent if the bucket does not exist, or if the body says what is to be authorised.
    pub grant: Option<Grant>,
    /// The object, if its ACL has decided.
    pub view: Option<Box<ObjectView>>,
}

/// An action on a key.
#[derive(Clone, Copy)]
struct Question<'a> {
    action: Action,
    bucket: &'a Arc<BucketRow>,
    key: &'a str,
    item: Item<'a>,
}

impl<'a> Access<'a> {
    /// Checks the authentication class of a request, and finds what is needed to authorise it.
    pub async fn prepare(
        client: &'a Client,
        row: &OperationRow,
        verified: &Verified,
        request: RequestContext<'a>,
    ) -> S3Result<Self> {
        let (needs, operation, principal) = (row.needs, row.operation, verified.principal.clone());
        if needs.authentication == Authentication::Signed && principal.identity().is_none() {
            return Err(Code::AccessDenied.into());
        }
        let bucket = match &request.head.target.bucket {
            Some(name) if needs.resource != ResourceKind::NewBucket => {
                // A shard notices a bucket that has gone. These ask no shard. Anonymous callers get the cached row.
                let lists = matches!(
                    operation,
                    Some(Operation::ListObjects | Operation::ListObjectsV2 | Operation::ListMultipartUploads)
                );
                let fresh = needs.resource == ResourceKind::Bucket && !lists && principal.identity().is_some();
                find_bucket(client, name, fresh).await?
            }
            _ => None,
        };
        let (signed_at, presigned) = (verified.signed_at, verified.presigned);
        let context = S3Context { request, operation, signed_at, presigned, item: Item::Target };
        let access = Access {
            client,
            directory: client.directory().await?,
            principal,
            credential: verified.credential.clone(),
            context,
            needs,
            bucket,
        };
        // The request may have waited since it was authenticated.
        if access.credential.as_ref().is_some_and(|credential| credential.epoch != access.directory.epoch()) {
            access.check_credential(&access.directory)?;
        }
        Ok(access)
    }

    /// Authorises what the request's row in the support table names.
    pub async fn authorise(&self) -> S3Result<Authorised> {
        let head = self.context.request.head;
        let resource = match (self.needs.resource, &self.bucket) {
            (ResourceKind::Account, _) => {
                Resource::Account { account: self.account().ok_or(Code::AccessDenied)?, arn: "arn:aws:s3:::*" }
            }
            // No key could be allowed, so the body is not worth its memory.
            (ResourceKind::EachKey, Some(bucket)) if self.is_closed_to_caller(bucket) => {
                return Err(Code::AccessDenied.into());
            }
            (ResourceKind::NewBucket | ResourceKind::EachKey, _) | (_, None) => return Ok(Authorised::default()),
            (ResourceKind::Bucket, Some(bucket)) => {
                self.check_owner(EXPECTED_OWNER, bucket)?;
                Resource::Bucket(bucket)
            }
            (ResourceKind::Object, Some(bucket)) => {
                self.check_owner(EXPECTED_OWNER, bucket)?;
                return self
                    .authorise_key(Question { action: self.action(), bucket, key: head.key(), item: Item::Target })
                    .await;
            }
        };
        Ok(Authorised { grant: Some(self.decide(self.action(), resource, Item::Target).map_err(refused)?), view: None })
    }

    fn check_credential(&self, directory: &Directory) -> S3Result<()> {
        let Some(credential) = &self.credential else { return Ok(()) };
        let checked = credential.check(directory, self.client.now().millis().saturating_sub(EXPIRY_GRACE_MS));
        checked.map_err(|error| refusal(error, &credential.access_key, self.context.request.address))
    }

    async fn authorise_key(&self, question: Question<'_>) -> S3Result<Authorised> {
        let grant = match self.decide_key(question, ObjectAcl::Unknown) {
            Err(Denial::NeedsObjectAcl) => {
                let (grant, view) = Box::pin(self.read_and_decide(question)).await?;
                return Ok(Authorised { grant: Some(grant), view: Some(Box::new(view)) });
            }
            Err(Denial::Implicit(Layer::Resource))
                if matches!(question.action, Action::AbortMultipartUpload | Action::ListMultipartUploadParts) =>
            {
                Box::pin(self.as_initiator(question)).await?
            }
            decided => decided.map_err(refused)?,
        };
        let head = self.context.request.head;
        if matches!(question.action, Action::PutObject | Action::DeleteObject)
            && head.headers.get_all(IF_MATCH).iter().any(|value| value != "*")
        {
            Box::pin(self.check_may_compare(question)).await?;
        }
        Ok(Authorised { grant: Some(grant), view: None })
    }

    /// Lets a writer from another account list and abort the uploads that it has begun, for as long as it may write.
    async fn as_initiator(&self, question: Question<'_>) -> S3Result<Grant> {
        let grant =
            self.decide_key(Question { action: Action::PutObject, ..question }, ObjectAcl::Unknown).map_err(refused)?;
        let upload = self.context.request.head.upload_id().ok_or(Code::NoSuchUpload)?;
        let row = Store::new(self.client.clone()).upload(&grant, upload).await?;
        if row.initiator == self.initiator(question.bucket) { Ok(grant) } else { Err(Code::AccessDenied.into()) }
    }

    /// Returns how the row of an upload names the caller.
    pub fn initiator(&self, bucket: &BucketRow) -> Option<String> {
        match self.is_root() {
            true => self.account().filter(|account| *account != bucket.owner).map(str::to_owned),
            false => Some(self.principal.arn(&self.directory)),
        }
    }

    /// Lets go of the directory until a body has arrived, and returns its epoch. Slow bodies could otherwise keep any
    /// number of past states in memory.
    pub fn suspend(&mut self) -> DirectoryEpoch {
        static EMPTY: LazyLock<Arc<Directory>> = LazyLock::new(Arc::default);
        std::mem::replace(&mut self.directory, EMPTY.clone()).epoch()
    }

    /// Authorises an upload again if the directory has changed during its body. Conditions see the time of its beginning.
    pub async fn resume_upload(&mut self, suspended: DirectoryEpoch) -> S3Result<()> {
        self.directory = self.client.directory().await?;
        if self.directory.epoch() == suspended {
            return Ok(());
        }
        self.check_credential(&self.directory)?;
        Box::pin(self.authorise()).await.map(drop)
    }

    /// Moves on to the present directory and time, after a body that the caller may have delayed.
    pub async fn refresh(&mut self) -> S3Result<()> {
        self.directory = self.client.directory().await?;
        self.check_credential(&self.directory)?;
        self.context.request.now_ms = self.client.now().millis();
        Ok(())
    }

    /// Reads the granted object's row. Where ACLs count, each row that is read is authorised by its own.
    pub async fn object(&self, grant: &Grant, body: bool) -> S3Result<ObjectView> {
        let (bucket, key) = grant.bucket().zip(grant.key()).ok_or(Code::InternalError)?;
        let question = Question { action: self.action(), bucket, key, item: Item::Target };
        if acl::are_enabled(self.settings(bucket)) {
            return Ok(Box::pin(self.read_and_decide(question)).await?.1);
        }
        read_row(self.client, bucket.bucket, key, body).await?.ok_or_else(|| self.missing(question))
    }

    /// Authorises and reads the source of a copy (Y2).
    pub async fn source(&self, source: &CopySource) -> S3Result<(Grant, ObjectView)> {
        let bucket = find_bucket(self.client, &source.bucket, false).await?;
        let bucket = &bucket.ok_or_else(|| S3Error::from(Code::NoSuchBucket).element("BucketName", &source.bucket))?;
        self.check_owner("x-amz-source-expected-bucket-owner", bucket)?;
        let item = Item::Key { version: source.version, expectation: None };
        let question = Question { action: Action::GetObject, bucket, key: &source.key, item };
        match self.decide_key(question, ObjectAcl::Unknown) {
            Ok(_) | Err(Denial::NeedsObjectAcl) => self.read_and_decide(question).await,
            Err(denial) => Err(refused(denial)),
        }
    }

    /// Authorises one key of the body (D2).
    pub async fn each_key(
        &self,
        key: &str,
        version: Option<&str>,
        expectation: Option<&Expectation>,
    ) -> S3Result<Grant> {
        let bucket = self.bucket.as_ref().ok_or(Code::NoSuchBucket)?;
        self.check_owner(EXPECTED_OWNER, bucket)?;
        let question = Question { action: self.action(), bucket, key, item: Item::Key { version, expectation } };
        let grant = self.decide_key(question, ObjectAcl::Unknown).map_err(refused)?;
        if expectation.is_some_and(|expectation| expectation.etag.is_some()) {
            self.check_may_compare(question).await?;
        }
        Ok(grant)
    }

    /// Authorises an action on the bucket that the request creates.
    pub fn new_bucket(&self, action: Action, location: Option<&str>) -> S3Result<Grant> {
        self.decide(action, Resource::NewBucket(self.context.request.head.bucket()), Item::NewBucket(location))
            .map_err(refused)
    }

    /// Checks that the writer of a new object could also change its ACL, were it written with the `private` one.
    pub fn check_may_share(&self, grant: &Grant, private: &Acl) -> S3Result<()> {
        let (bucket, key) = grant.bucket().zip(grant.key()).ok_or(Code::InternalError)?;
        let resource = Resource::Object { bucket, key, acl: ObjectAcl::Known(Some(private)) };
        self.decide(Action::PutObjectAcl, resource, Item::Target).map(drop).map_err(refused)
    }

    /// Checks that a grant on a bucket also holds in a later state of the directory.
    pub fn confirm(&self, directory: &Directory, grant: &Grant) -> S3Result<()> {
        let resource = Resource::Bucket(grant.bucket().ok_or(Code::InternalError)?);
        self.check_credential(directory)?;
        authorise(directory, &self.principal, grant.action(), resource, &self.context).map(drop).map_err(refused)
    }

    /// Returns whether ListBuckets shows a bucket. An account's root sees all, so that it can find a policy to repair.
    pub fn may_see(&self, bucket: &Arc<BucketRow>) -> bool {
        self.is_root()
            || !self
                .decide(self.action(), Resource::Bucket(bucket), Item::Target)
                .is_err_and(|denial| denial.is_explicit())
    }

    /// Returns the action of the request's row.
    pub fn action(&self) -> Action {
        self.needs.action
    }

    /// Returns the bucket in the path, if it exists. The store does nothing for it without a grant.
    pub fn bucket(&self) -> Option<&BucketRow> {
        self.bucket.as_deref()
    }

    /// Fails with `NoSuchBucket` if the operation needs a bucket and there is none.
    pub fn check_bucket_exists(&self) -> S3Result<()> {
        match (self.needs.resource, &self.bucket) {
            (ResourceKind::Account | ResourceKind::NewBucket, _) | (_, Some(_)) => Ok(()),
            (_, None) => Err(Code::NoSuchBucket.into()),
        }
    }

    /// Returns the caller's account. An anonymous caller has none.
    pub fn account(&self) -> Option<&str> {
        self.principal.account().map(|account| &**account)
    }

    /// Returns whether the caller is an account itself.
    fn is_root(&self) -> bool {
        self.principal.identity().is_some_and(|identity| identity.subject == Subject::Root)
    }

    /// Returns the directory that decides.
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Returns a bucket's settings in that directory.
    pub fn settings(&self, bucket: &BucketRow) -> &BucketAccess {
        settings_of(&self.directory, bucket)
    }

    fn is_closed_to_caller(&self, bucket: &BucketRow) -> bool {
        let settings = self.settings(bucket);
        self.account() != Some(&bucket.owner) && settings.policy.is_none() && settings.acl.is_none()
    }

    fn decide(&self, action: Action, resource: Resource<'_>, item: Item<'_>) -> Result<Grant, Denial> {
        authorise(&self.directory, &self.principal, action, resource, &S3Context { item, ..self.context })
    }

    fn decide_key(&self, question: Question<'_>, acl: ObjectAcl<'_>) -> Result<Grant, Denial> {
        let Question { action, bucket, key, item } = question;
        if action == Action::GetObjectAttributes {
            self.decide_key(Question { action: Action::GetObject, ..question }, acl)?;
        }
        let resource = Resource::Object { bucket, key, acl };
        let plain = self.decide(action, resource, item);
        let context = S3Context { item, ..self.context };
        // The only version is the current one: naming it must not get past a denial.
        if context.version().is_none() || plain.as_ref().is_err_and(Denial::is_explicit) {
            return plain;
        }
        self.decide(on_a_version(action), resource, item)
    }

    async fn read_and_decide(&self, question: Question<'_>) -> S3Result<(Grant, ObjectView)> {
        let view = read_row(self.client, question.bucket.bucket, question.key, true).await?;
        let view = view.ok_or_else(|| self.missing(question))?;
        Ok((self.decide_key(question, ObjectAcl::Known(view.row.acl.as_deref())).map_err(refused)?, view))
    }

    /// Comparing an ETag tells something of the content, so it needs the permission to read (C3).
    async fn check_may_compare(&self, write: Question<'_>) -> S3Result<()> {
        let read =
            Question { action: Action::GetObject, item: Item::Key { version: None, expectation: None }, ..write };
        let mut decided = self.decide_key(read, ObjectAcl::Unknown);
        if matches!(decided, Err(Denial::NeedsObjectAcl)) {
            let acl = read_row(self.client, read.bucket.bucket, read.key, false).await?.and_then(|view| view.row.acl);
            decided = self.decide_key(read, ObjectAcl::Known(acl.as_deref()));
        }
        decided.map(drop).map_err(refused)
    }

    /// Says that a key is missing only to callers who could learn it from a listing (X2).
    fn missing(&self, question: Question<'_>) -> S3Error {
        match self.decide(Action::ListBucket, Resource::Bucket(question.bucket), Item::Listing(question.key)) {
            Ok(_) => S3Error::from(Code::NoSuchKey).element("Key", question.key),
            Err(denial) => refused(denial),
        }
    }

    /// Evaluates an expected owner: an account's id or its name.
    fn check_owner(&self, header: &str, bucket: &BucketRow) -> S3Result<()> {
        let Some(expected) = self.context.request.head.header(header)? else { return Ok(()) };
        // An account whose name looks like another's id is not that account.
        let is_id = expected.len() == 12 && expected.bytes().all(|byte| byte.is_ascii_digit());
        let is_owner = if is_id { expected == account_id(&bucket.owner) } else { expected == bucket.owner };
        if is_owner { Ok(()) } else { Err(Code::AccessDenied.into()) }
    }
}

async fn find_bucket(client: &Client, name: &str, fresh: bool) -> S3Result<Option<Arc<BucketRow>>> {
    if !is_bucket_name(name) {
        return Err(S3Error::from(Code::InvalidBucketName).element("BucketName", name));
    }
    Ok(if fresh { client.bucket_now(name).await? } else { client.bucket(name).await? })
}

/// Returns the action that is needed instead when a request names a version.
fn on_a_version(action: Action) -> Action {
    match action {
        Action::GetObject => Action::GetObjectVersion,
        Action::GetObjectAcl => Action::GetObjectVersionAcl,
        Action::GetObjectAttributes => Action::GetObjectVersionAttributes,
        Action::GetObjectTagging => Action::GetObjectVersionTagging,
        Action::PutObjectAcl => Action::PutObjectVersionAcl,
        Action::DeleteObject => Action::DeleteObjectVersion,
        other => other,
    }
}

fn refused(denial: Denial) -> S3Error {
    if denial == Denial::OwnerOnly { Code::MethodNotAllowed } else { Code::AccessDenied }.into()
}
