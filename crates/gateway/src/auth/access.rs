//! Authorisation of S3 requests. This is the only place where the gateway calls `plinth_iam::authorise` to get grants
//! for S3.
//!
//! Every refusal is the same `AccessDenied`. Nothing of an object is read before the decision, except its row if its
//! ACL or its tags affect the decision. That same row is then served.

mod counterparts;

use http::header::{ALLOW, IF_MATCH, LAST_MODIFIED};
use http::{HeaderName, HeaderValue};
use plinth_client::{Client, Delivery};
use plinth_iam::authorisation::Layer;
use plinth_iam::directory::{Directory, account_id};
use plinth_iam::policy::Action;
use plinth_iam::principal::Principal;
use plinth_iam::{Denial, Grant, ObjectAcl, Resource, authorise};
use plinth_protocol::bucket::names::is_bucket_name;
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::iam::{Acl, BucketAccess, DirectoryEpoch, Subject};
use plinth_protocol::keys::encryption::Envelope;
use plinth_protocol::meta::{Expectation, ObjectView};
use plinth_protocol::object::{BucketRow, ObjectRow, Tags};
use plinth_protocol::replication::ORIGIN_HEADER;
use std::sync::{Arc, LazyLock};

use crate::auth::condition_keys::{DeliveryRequest, RequestContext};
use crate::auth::s3_condition_keys::{Item, Later, S3Context, Stated};
use crate::auth::signature::{Credential, Verified, refusal};
use crate::error::{Code, S3Error, S3Result};
use crate::granted_store::{Found, GRANTED_BUCKET, Store, read_row, read_upload_envelope, settings_of};
use crate::http::dates::Seconds;
use crate::http::head::Entry;
use crate::object::copy_source::CopySource;
use crate::object::version_id;
use crate::support::{Authentication, Needs, Operation, OperationRow, ResourceKind};
use crate::usage::Payer;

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
    /// What the body sets, once it has arrived.
    stated: Option<Box<Stated>>,
}

/// What the authorisation step has decided.
#[derive(Default)]
pub(crate) struct Authorised {
    /// Absent if the bucket does not exist, or if the body says what is to be authorised.
    pub grant: Option<Grant>,
    /// The object, if its ACL or its tags have decided.
    pub view: Option<Box<ObjectView>>,
    /// Whether they have, also once `view` has been taken.
    pub by_row: bool,
}

/// Why a question about a key has no grant yet.
enum Open {
    /// The object's row decides.
    NeedsRow,
    /// What the body sets decides.
    NeedsBody,
    /// It is denied unless the encryption of its upload allows it.
    NeedsUpload,
    Denied(Denial),
}

impl From<Open> for S3Error {
    fn from(open: Open) -> Self {
        if let Open::Denied(denial) = open { refused(denial) } else { Code::AccessDenied.into() }
    }
}

/// What is known of the object that a question is about.
#[derive(Clone, Copy)]
enum Object<'a> {
    Unread,
    Read(Option<&'a ObjectRow>),
    /// It will be made of an upload with this envelope.
    Upload(Option<&'a Envelope>),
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
        let &Verified { signed_at, presigned, is_v2, .. } = verified;
        let context = S3Context { request, operation, signed_at, presigned, is_v2, item: Item::Target, later: None };
        let access = Access {
            client,
            directory: client.directory().await?,
            principal,
            credential: verified.credential.clone(),
            context,
            needs,
            bucket,
            stated: None,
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
                if head.entry == Entry::Control {
                    return self.authorise_control(bucket);
                }
                Resource::Bucket(bucket)
            }
            (ResourceKind::Object, Some(bucket)) => {
                self.check_owner(EXPECTED_OWNER, bucket)?;
                return self
                    .authorise_key(Question { action: self.action(), bucket, key: head.key(), item: Item::Target })
                    .await;
            }
        };
        Ok(Authorised {
            grant: Some(self.decide(self.action(), resource, Item::Target).map_err(refused)?),
            ..Authorised::default()
        })
    }

    /// Authorises an operation of S3 Control. One that changes tags is decided once it has stated them.
    fn authorise_control(&self, bucket: &Arc<BucketRow>) -> S3Result<Authorised> {
        self.check_owner(crate::s3_control::ACCOUNT_HEADER, bucket)?;
        let item = match &self.stated {
            Some(stated) => Item::BucketTags(&stated.tags),
            None if self.action() == Action::ListTagsForResource || self.is_closed_to_caller(bucket) => Item::Target,
            None => return Ok(Authorised::default()),
        };
        let grant = self.decide(self.action(), Resource::Bucket(bucket), item).map_err(refused)?;
        Ok(Authorised { grant: Some(grant), ..Authorised::default() })
    }

    fn check_credential(&self, directory: &Directory) -> S3Result<()> {
        let Some(credential) = &self.credential else { return Ok(()) };
        let checked = credential.check(directory, self.client.now().millis().saturating_sub(EXPIRY_GRACE_MS));
        checked.map_err(|error| refusal(error, &credential.access_key, self.context.request.address))
    }

    async fn authorise_key(&self, question: Question<'_>) -> S3Result<Authorised> {
        let grant = match self.decide_key(question, Object::Unread) {
            Err(Open::NeedsBody) => return Ok(Authorised::default()),
            Err(Open::NeedsRow) => {
                let (grant, view) = Box::pin(self.read_and_decide(question)).await?;
                return Ok(Authorised { grant: Some(grant), view: Some(Box::new(view)), by_row: true });
            }
            Err(Open::Denied(Denial::Implicit(Layer::Resource)))
                if matches!(question.action, Action::AbortMultipartUpload | Action::ListMultipartUploadParts) =>
            {
                Box::pin(self.as_initiator(question)).await?
            }
            Err(Open::NeedsUpload) => Box::pin(self.by_upload(question)).await?,
            decided => decided?,
        };
        let head = self.context.request.head;
        if matches!(question.action, Action::PutObject | Action::DeleteObject)
            && head.headers.get_all(IF_MATCH).iter().any(|value| value != "*")
        {
            Box::pin(self.check_may_compare(question)).await?;
        }
        Ok(Authorised { grant: Some(grant), ..Authorised::default() })
    }

    /// Decides a part or a Complete by the encryption of its upload: clients name that only when they create it.
    async fn by_upload(&self, question: Question<'_>) -> S3Result<Grant> {
        let upload = self.context.request.head.upload_id().ok_or(Code::AccessDenied)?;
        let envelope = read_upload_envelope(self.client, question.bucket, question.key, upload).await?;
        Ok(self.decide_key(question, Object::Upload(envelope.as_deref()))?)
    }

    /// Lets a writer from another account list and abort the uploads that it has begun, for as long as it may write.
    async fn as_initiator(&self, question: Question<'_>) -> S3Result<Grant> {
        let grant = self.decide_key(Question { action: Action::PutObject, ..question }, Object::Unread)?;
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

    /// Takes note of what the body sets. The request has to be authorised again.
    pub fn state(&mut self, stated: Stated) {
        self.stated = Some(Box::new(stated));
    }

    /// Reads the granted version's row. With `by_row` it is authorised by itself, as an earlier one was.
    pub async fn object(&self, grant: &Grant, body: bool, by_row: bool) -> S3Result<ObjectView> {
        let (bucket, key) = grant.bucket().zip(grant.key()).ok_or(Code::InternalError)?;
        let question = Question { action: self.action(), bucket, key, item: Item::Target };
        if by_row { Ok(Box::pin(self.read_and_decide(question)).await?.1) } else { self.read(question, body).await }
    }

    /// Returns whether the caller may also do another action on the granted key and the request's version.
    pub fn also_allows(&self, grant: &Grant, action: Action, row: Option<&ObjectRow>) -> bool {
        self.allows(grant, action, Item::Target, row)
    }

    /// The same for a key that is not the one in the path.
    pub fn allows_on_other(
        &self,
        grant: &Grant,
        action: Action,
        version: Option<&str>,
        row: Option<&ObjectRow>,
    ) -> bool {
        self.allows(grant, action, Item::Key { version, expectation: None }, row)
    }

    fn allows(&self, grant: &Grant, action: Action, item: Item<'_>, row: Option<&ObjectRow>) -> bool {
        let Some((bucket, key)) = grant.bucket().zip(grant.key()) else { return false };
        self.decide_key(Question { action, bucket, key, item }, Object::Read(row)).is_ok()
    }

    /// Authorises and reads the source of a copy (Y2).
    pub async fn source(&self, source: &CopySource) -> S3Result<(Grant, ObjectView)> {
        let bucket = find_bucket(self.client, &source.bucket, false).await?;
        let bucket = &bucket.ok_or_else(|| S3Error::from(Code::NoSuchBucket).element("BucketName", &source.bucket))?;
        self.check_owner("x-amz-source-expected-bucket-owner", bucket)?;
        let item = Item::Key { version: source.version.as_deref(), expectation: None };
        let question = Question { action: Action::GetObject, bucket, key: &source.key, item };
        match self.decide_key(question, Object::Unread) {
            Ok(_) | Err(Open::NeedsRow) => self.read_and_decide(question).await,
            Err(open) => Err(open.into()),
        }
    }

    /// Authorises one key of the body (D2).
    pub async fn each_key(
        &self,
        action: Action,
        key: &str,
        version: Option<&str>,
        expectation: Option<&Expectation>,
    ) -> S3Result<Grant> {
        let bucket = self.bucket.as_ref().ok_or(Code::NoSuchBucket)?;
        self.check_owner(EXPECTED_OWNER, bucket)?;
        let question = Question { action, bucket, key, item: Item::Key { version, expectation } };
        let grant = self.decide_key(question, Object::Unread)?;
        if expectation.is_some_and(|expectation| expectation.etag.is_some()) {
            self.check_may_compare(question).await?;
        }
        Ok(grant)
    }

    /// Checks that the caller may write below a prefix of the bucket that reports or logs of the request's bucket are to go
    /// to. Returns whether `owner` owns that bucket, by default the request's bucket's owner; nothing if it
    /// does not exist. Such a one is judged as a private bucket of that same owner.
    pub async fn delivery(&self, bucket: &str, owner: Option<&str>, prefix: &str) -> S3Result<Option<bool>> {
        let source = self.bucket.as_ref().ok_or(Code::NoSuchBucket)?;
        let found = find_bucket(self.client, bucket, true).await?;
        let delivery = Delivery { from: &source.owner, bucket, owner, encryption: None };
        if !delivery.is_owned(source) && self.directory.label(source).is_some() {
            return Code::AccessDenied.fail("A bucket with a label reports only to its own account.");
        }
        let is_owned = found.as_ref().map(|found| delivery.is_owned(found));
        // Nobody can tell what a user may do in another account's future bucket.
        if found.is_none() && !self.is_root() && !delivery.is_owned(source) {
            return Err(Code::AccessDenied.into());
        }
        // Only who may write a bucket learns whether a guess at its owner is right.
        if is_owned != Some(false) || owner.is_some() {
            let future =
                || Arc::new(BucketRow { bucket: GRANTED_BUCKET, name: bucket.into(), ..BucketRow::clone(source) });
            let key = format!("{prefix}{}", self.context.request.now_ms);
            let resource =
                Resource::Object { bucket: &found.unwrap_or_else(future), key: &key, acl: ObjectAcl::Unknown };
            let context = DeliveryRequest(self.context.request);
            authorise(&self.directory, &self.principal, Action::PutObject, resource, &context).map_err(refused)?;
        }
        Ok(is_owned)
    }

    /// Checks that the caller may have the request's bucket use a target of replication, which policies know as a role of
    /// the bucket's account. The target reaches beyond this bucket, so no bucket policy can allow that.
    pub fn check_may_pass(&self, target: &str) -> S3Result<()> {
        let owner = &self.bucket.as_ref().ok_or(Code::NoSuchBucket)?.owner;
        let account = self.directory.account(owner).filter(|_| self.account() == Some(owner));
        let arn = format!("arn:aws:iam::{}:role/{target}", account.ok_or(Code::AccessDenied)?.id);
        let resource = Resource::Account { account: owner, arn: &arn };
        self.decide(Action::PassRole, resource, Item::Target).map(drop).map_err(refused)
    }

    /// Authorises the reading of a key in the request's bucket, and reads its current object if it has one.
    pub async fn readable(&self, key: &str) -> S3Result<Option<(Grant, ObjectView)>> {
        let (bucket, item) =
            (self.bucket.as_ref().ok_or(Code::NoSuchBucket)?, Item::Key { version: None, expectation: None });
        let question = Question { action: Action::GetObject, bucket, key, item };
        if let Err(open @ Open::Denied(_)) = self.decide_key(question, Object::Unread) {
            return Err(open.into());
        }
        let Some(view) = self.find(question, true).await?.into_object() else { return Ok(None) };
        Ok(Some((self.decide_key(question, Object::Read(Some(&view.row)))?, view)))
    }

    /// Authorises the reading of a key in the request's bucket. Its row is read only if that decides.
    pub async fn may_read(&self, key: &str) -> S3Result<Grant> {
        let (bucket, item) =
            (self.bucket.as_ref().ok_or(Code::NoSuchBucket)?, Item::Key { version: None, expectation: None });
        Ok(self.decide_by_row(Question { action: Action::GetObject, bucket, key, item }).await??)
    }

    /// Authorises the listing of a prefix of the request's bucket.
    pub fn may_list(&self, prefix: &str) -> S3Result<Grant> {
        let bucket = self.bucket.as_ref().ok_or(Code::NoSuchBucket)?;
        self.decide(Action::ListBucket, Resource::Bucket(bucket), Item::Listing(prefix)).map_err(refused)
    }

    /// Returns the catalog's grant for the index of the request's bucket. An account that no policy, ACL or share could
    /// admit gets none, so that it learns no names.
    pub fn index_grant(&self, writes: bool) -> S3Result<Grant> {
        let bucket = self.bucket.as_ref().ok_or(Code::NoSuchBucket)?;
        let has_share = || {
            self.directory.account(&bucket.owner).zip(self.account()).is_some_and(|(owner, receiver)| {
                owner.shares_with(bucket.bucket, receiver).any(|share| share.is_active(self.now_ms()))
            })
        };
        let is_labelled = || self.account() != Some(&bucket.owner) && self.directory.label(bucket).is_some();
        // The policy that protects the index only denies.
        let admits_no_other_account = || {
            let policy = self.directory.bucket(&bucket.owner, bucket.bucket).and_then(|entry| entry.policy.as_ref());
            self.settings(bucket).acl.is_none() && !policy.is_some_and(plinth_iam::policy::Policy::allows_anything)
        };
        let is_closed = self.account() != Some(&bucket.owner) && admits_no_other_account();
        if (is_closed || is_labelled()) && !has_share() {
            return Err(Code::AccessDenied.into());
        }
        Ok(Grant::of_index(bucket, writes))
    }

    /// Says that a key in the request's bucket is missing, if the caller could learn it from a listing (X2).
    pub fn no_such_key(&self, key: &str) -> S3Error {
        match self.bucket.as_ref().map(|bucket| self.check_may_list(bucket, key)) {
            Some(Ok(())) => S3Error::from(Code::NoSuchKey).element("Key", key),
            _ => Code::AccessDenied.into(),
        }
    }

    fn check_may_list(&self, bucket: &Arc<BucketRow>, key: &str) -> S3Result<()> {
        self.decide(Action::ListBucket, Resource::Bucket(bucket), Item::Listing(key)).map(drop).map_err(refused)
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

    /// Returns who pays for the request. Another account's request counts only if it is granted: nobody can run up another's bill.
    pub fn payer(&self, is_granted: bool) -> Option<Payer> {
        match &self.bucket {
            None => self.principal.account().cloned().map(Payer::Account),
            Some(bucket) if bucket.owner == plinth_protocol::audit::AUDIT_BUCKET => None,
            Some(bucket) => {
                (is_granted || self.account() == Some(&bucket.owner)).then(|| Payer::Bucket(bucket.clone()))
            }
        }
    }

    /// Returns whether a bucket is labelled as holding personal data.
    pub fn is_personal(&self, bucket: &BucketRow) -> bool {
        self.directory.label(bucket).is_some_and(|label| label.is_personal)
    }

    /// Checks that the label of the request's bucket lets its data go to a target at this place.
    pub fn check_place(&self, target: &str, place: Option<&String>) -> S3Result<()> {
        match self.bucket().and_then(|bucket| self.directory.label(bucket)) {
            Some(label) if !label.allows_place(place.map(String::as_str)) => Code::AccessDenied.fail(format!(
                "The bucket's label keeps its data in {}, and {target} is not there.",
                label.places.join(", ")
            )),
            _ => Ok(()),
        }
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

    /// Returns whether the caller is the other site of the cluster's pair.
    pub fn is_other_site(&self) -> bool {
        self.account() == Some(plinth_protocol::site::SITE_ACCOUNT)
    }

    /// Returns whether the caller is an account itself.
    fn is_root(&self) -> bool {
        self.principal.identity().is_some_and(|identity| identity.subject == Subject::Root)
    }

    /// Returns the time at which the request is decided, in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.context.request.now_ms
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

    fn decide_key(&self, question: Question<'_>, object: Object<'_>) -> Result<Grant, Open> {
        let Question { action, bucket, key, item } = question;
        if action == Action::GetObjectAttributes {
            self.decide_key(Question { action: Action::GetObject, ..question }, object)?;
        }
        let (acl, row) = match object {
            Object::Unread | Object::Upload(_) => (ObjectAcl::Unknown, None),
            Object::Read(row) => (ObjectAcl::Known(row.and_then(|row| row.acl.as_deref())), row),
        };
        let upload = if let Object::Upload(envelope) = object { envelope } else { None };
        let later = Later { row, upload, stated: self.stated.as_deref(), ..Later::default() };
        let context = S3Context { item, later: Some(&later), ..self.context };
        let resource = Resource::Object { bucket, key, acl };
        let decide = |action| authorise(&self.directory, &self.principal, action, resource, &context);
        let mut decided = decide(action);
        // The version may be the current one: naming it must not get past a denial.
        if context.version().is_some() && !decided.as_ref().is_err_and(Denial::is_explicit) {
            decided = decide(on_a_version(action));
        }
        let in_body = matches!(
            context.operation,
            Some(Operation::PutObjectTagging | Operation::PutObjectRetention | Operation::PutObjectLegalHold)
        );
        let adds_to_upload = matches!(
            context.operation,
            Some(Operation::UploadPart | Operation::UploadPartCopy | Operation::CompleteMultipartUpload)
        );
        match decided {
            Err(_)
                if adds_to_upload
                    && matches!(object, Object::Unread)
                    && action == Action::PutObject
                    && later.asked_encryption.into_inner() =>
            {
                Err(Open::NeedsUpload)
            }
            _ if in_body && later.asked_stated.into_inner() => Err(Open::NeedsBody),
            _ if matches!(object, Object::Unread) && sees_tags(action) && later.asked_row.into_inner() => {
                Err(Open::NeedsRow)
            }
            Err(Denial::NeedsObjectAcl) => Err(Open::NeedsRow),
            decided => decided.map_err(Open::Denied),
        }
    }

    async fn read_and_decide(&self, question: Question<'_>) -> S3Result<(Grant, ObjectView)> {
        let view = self.read(question, true).await?;
        Ok((self.decide_key(question, Object::Read(Some(&view.row)))?, view))
    }

    async fn find(&self, question: Question<'_>, body: bool) -> S3Result<Found> {
        let version = S3Context { item: question.item, ..self.context }.version();
        let version = version.map(|text| version_id::parse("versionId", text)).transpose()?;
        read_row(self.client, question.bucket.bucket, question.key, version, body).await
    }

    /// Reads the version that a question is about. That there is none is said only to callers who could learn it from a
    /// listing (X2).
    async fn read(&self, question: Question<'_>, body: bool) -> S3Result<ObjectView> {
        let marker = match self.find(question, body).await? {
            Found::Object(view) => return Ok(view),
            Found::Marker(row) => Some(row),
            Found::Nothing => None,
        };
        self.check_may_list(question.bucket, question.key)?;
        Err(missing(
            question,
            S3Context { item: question.item, ..self.context }.version(),
            marker,
            &self.client.calendar(),
        ))
    }

    /// Returns whether the caller may bypass the governance retention of the granted key. `version` is one from the body.
    pub async fn may_bypass(&self, grant: &Grant, version: Option<&str>) -> S3Result<bool> {
        let (bucket, key) = grant.bucket().zip(grant.key()).ok_or(Code::InternalError)?;
        let item = version.map_or(Item::Target, |_| Item::Key { version, expectation: None });
        Box::pin(self.is_allowed(Question { action: Action::BypassGovernanceRetention, bucket, key, item })).await
    }

    async fn is_allowed(&self, question: Question<'_>) -> S3Result<bool> {
        Ok(self.decide_by_row(question).await?.is_ok())
    }

    /// Decides a question, by the object's row if that is needed.
    async fn decide_by_row(&self, question: Question<'_>) -> S3Result<Result<Grant, Open>> {
        let mut decided = self.decide_key(question, Object::Unread);
        if matches!(decided, Err(Open::NeedsRow)) {
            let row = self.find(question, false).await?.into_object().map(|view| view.row);
            decided = self.decide_key(question, Object::Read(row.as_ref()));
        }
        Ok(decided)
    }

    /// Checks that the caller may give the granted key the content and the tags of another one in its bucket.
    pub fn check_may_take(
        &self,
        grant: &Grant,
        expectation: Option<&Expectation>,
        source: &str,
        tags: &Tags,
    ) -> S3Result<()> {
        let stated = Stated { tags: tags.clone(), ..Stated::default() };
        let allows = |action| self.allows(grant, action, Item::Copy { expectation, source, stated: &stated }, None);
        let is_allowed = allows(Action::PutObject) && (tags.is_empty() || allows(Action::PutObjectTagging));
        if is_allowed { Ok(()) } else { Err(Code::AccessDenied.into()) }
    }

    /// Comparing an ETag tells something of the content, so it needs the permission to read (C3).
    async fn check_may_compare(&self, write: Question<'_>) -> S3Result<()> {
        let version = S3Context { item: write.item, ..self.context }.version();
        let read = Question { action: Action::GetObject, item: Item::Key { version, expectation: None }, ..write };
        if self.is_allowed(read).await? { Ok(()) } else { Err(Code::AccessDenied.into()) }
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

/// Returns a configuration that tells how to answer browsers, whoever they are: CORS rules or a website's.
///
/// # Errors
/// `NoSuchBucket`.
pub(crate) async fn public_document<T: plinth_protocol::wire::Wire + Send + Sync + 'static>(
    client: &Client,
    bucket: &str,
    kind: plinth_protocol::bucket::DocumentKind,
) -> S3Result<Option<Arc<T>>> {
    let bucket = find_bucket(client, bucket, false).await?.ok_or(Code::NoSuchBucket)?;
    Ok(client.cached_document(&bucket, kind).await?)
}

async fn find_bucket(client: &Client, name: &str, fresh: bool) -> S3Result<Option<Arc<BucketRow>>> {
    if !is_bucket_name(name) && name != plinth_protocol::sharing::OPEN_DATA_BUCKET {
        return Err(S3Error::from(Code::InvalidBucketName).element("BucketName", name));
    }
    Ok(if fresh { client.bucket_now(name).await? } else { client.bucket(name).await? })
}

/// The origin that `plinth move-in` gives its versions.
const MOVE_IN_LOCATION: &str = "move-in";

/// Returns the error for a version that does not exist or is a delete marker.
fn missing(question: Question<'_>, version: Option<&str>, marker: Option<ObjectRow>, calendar: &Calendar) -> S3Error {
    use Action::{DeleteObjectTagging, GetObjectTagging, PutObjectLegalHold, PutObjectRetention, PutObjectTagging};
    let means_marker = version.is_some()
        || matches!(
            question.action,
            GetObjectTagging
                | PutObjectTagging
                | DeleteObjectTagging
                | PutObjectRetention
                | PutObjectLegalHold
                | Action::PutObjectAcl
        );
    let error = match (version, &marker) {
        (_, Some(row)) if means_marker && matches!(question.item, Item::Target) => {
            S3Error::from(Code::MethodNotAllowed)
                .element("ResourceType", "DeleteMarker")
                .header(ALLOW, HeaderValue::from_static("DELETE"))
                .header(LAST_MODIFIED, Seconds::of_stamp(row.modified, calendar).header())
        }
        (None, _) => S3Error::from(Code::NoSuchKey).element("Key", question.key),
        (Some(id), None) => S3Error::from(Code::NoSuchVersion).element("Key", question.key).element("VersionId", id),
        (Some(_), Some(_)) => {
            Code::InvalidRequest.with("The source of a copy request may not refer to a delete marker by version id.")
        }
    };
    let Some(row) = marker.filter(|_| matches!(question.item, Item::Target)) else { return error };
    // `plinth move-in` removes only its own markers. The names of other locations are not told to every reader.
    let origin = row.replicated.as_ref().and_then(|all| all.origin.as_ref());
    let error = match origin.filter(|origin| version.is_some() && origin.location == MOVE_IN_LOCATION) {
        Some(_) => error.header(HeaderName::from_static(ORIGIN_HEADER), HeaderValue::from_static(MOVE_IN_LOCATION)),
        None => error,
    };
    error
        .header(version_id::MARKER_HEADER, HeaderValue::from_static("true"))
        .header(version_id::HEADER, version_id::value(row.version_id()))
}

/// Returns whether policies can test the tags of the existing object for an action. As in AWS they can't for writes and
/// deletes, whose commit may meet another object. A replica is decided again on the row of the version that it names.
fn sees_tags(action: Action) -> bool {
    use Action::*;
    !matches!(action, PutObject | DeleteObject | ReplicateObject | AbortMultipartUpload | ListMultipartUploadParts)
}

/// Returns the action that is needed instead when a request names a version.
fn on_a_version(action: Action) -> Action {
    match action {
        Action::GetObject => Action::GetObjectVersion,
        Action::GetObjectAcl => Action::GetObjectVersionAcl,
        Action::GetObjectAttributes => Action::GetObjectVersionAttributes,
        Action::GetObjectTagging => Action::GetObjectVersionTagging,
        Action::PutObjectTagging => Action::PutObjectVersionTagging,
        Action::DeleteObjectTagging => Action::DeleteObjectVersionTagging,
        Action::PutObjectAcl => Action::PutObjectVersionAcl,
        Action::DeleteObject => Action::DeleteObjectVersion,
        other => other,
    }
}

fn refused(denial: Denial) -> S3Error {
    let error = match denial {
        Denial::OwnerOnly => Code::MethodNotAllowed.into(),
        Denial::Standby => S3Error::from(plinth_protocol::meta::RefusalKind::Standby),
        _ => Code::AccessDenied.into(),
    };
    error.denied_by(format!("{denial:?}"))
}
