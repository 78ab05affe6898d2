//! Lists, makes and deletes buckets, and keeps their settings, by S3 requests under one access key.

use super::{Objects, check_bucket, refusal_of};
use crate::answers::{BucketChange, BucketSettings, LifecycleRule, OwnBucket, OwnBucketList};
use crate::refusal::Refusal;
use plinth_remote::xml::{Element, escape};
use plinth_remote::{Answer, Method, RemoteError, Request};

const LIFECYCLE: &str = "LifecycleConfiguration";
/// The one setting of a lifecycle that is not in its document.
const TRANSITION_SIZE: &str = "x-amz-transition-default-minimum-object-size";

/// A lifecycle rule that deletes.
pub struct Expiry<'a> {
    /// Its name.
    pub rule: &'a str,
    /// What its keys begin with.
    pub prefix: &'a str,
    /// The age at which an object expires.
    pub days: Option<u32>,
    /// For how long a replaced version stays.
    pub noncurrent_days: Option<u32>,
}

fn on(method: Method, bucket: &str, setting: &str) -> Result<Request, Refusal> {
    check_bucket(bucket).map(|()| Request::new(method, bucket, "").query(setting, ""))
}

/// Writes an element back as it was read, so that rules which the console can't make are kept whole.
fn xml_of(element: &Element) -> String {
    let inner = match element.children.is_empty() {
        true => escape(&*element.text).replace('\r', "&#13;"),
        false => element.children.iter().map(xml_of).collect(),
    };
    format!("<{0}>{inner}</{0}>", element.name)
}

/// Returns an element as words, such as `Expiration Days 30`.
fn words_of(element: &Element) -> String {
    match &element.children[..] {
        [] => format!("{} {}", element.name, element.text).trim_end().into(),
        inner => format!("{} {}", element.name, inner.iter().map(words_of).collect::<Vec<_>>().join(", ")),
    }
}

fn rule_of(rule: &Element) -> LifecycleRule {
    let parts = rule.children.iter().filter(|part| !["ID", "Status"].contains(&&*part.name));
    LifecycleRule {
        rule: rule.text_of("ID").unwrap_or_default().into(),
        enabled: rule.text_of("Status") == Some("Enabled"),
        summary: parts.map(words_of).collect::<Vec<_>>().join("; "),
    }
}

impl Objects {
    /// Lists the buckets of the key's account.
    pub async fn buckets(&self) -> Result<OwnBucketList, Refusal> {
        let (mut items, mut request) = (Vec::new(), Request::new(Method::GET, "", ""));
        loop {
            let page = self.document(request, "ListAllMyBucketsResult").await?;
            items.extend(page.all("Buckets").flat_map(|all| all.all("Bucket")).map(|bucket| OwnBucket {
                name: bucket.text_of("Name").unwrap_or_default().into(),
                created: bucket.text_of("CreationDate").map(str::to_owned),
            }));
            let Some(next) = page.text_of("ContinuationToken") else {
                let account = page.child("Owner").and_then(|owner| owner.text_of("DisplayName"));
                return Ok(OwnBucketList { account: account.unwrap_or_default().into(), items });
            };
            request = Request::new(Method::GET, "", "").query("continuation-token", next);
        }
    }

    pub(super) async fn change(&self, bucket: &str, request: Request) -> Result<BucketChange, Refusal> {
        check_bucket(bucket)?;
        self.call(request).await.map_err(refusal_of)?;
        Ok(BucketChange { bucket: bucket.into() })
    }

    /// Makes a bucket in the key's account.
    pub async fn create_bucket(&self, bucket: &str) -> Result<BucketChange, Refusal> {
        self.change(bucket, Request::new(Method::PUT, bucket, "")).await
    }

    /// Deletes an empty bucket.
    pub async fn delete_bucket(&self, bucket: &str) -> Result<BucketChange, Refusal> {
        self.change(bucket, Request::new(Method::DELETE, bucket, "")).await
    }

    /// Reads a setting. A bucket that lacks it has none; a bucket that does not exist is an error.
    async fn setting(&self, bucket: &str, setting: &str) -> Result<Option<Answer>, Refusal> {
        let is_unset = |error: &RemoteError| error.status() == Some(404) && error.code() != Some("NoSuchBucket");
        match self.call(on(Method::GET, bucket, setting)?).await {
            Err(error) if is_unset(&error) => Ok(None),
            answer => answer.map(Some).map_err(refusal_of),
        }
    }

    /// Reads the settings, and names those that the key may not read.
    pub async fn settings(&self, bucket: &str) -> Result<BucketSettings, Refusal> {
        let (mut denied, mut answers) = (Vec::new(), [None, None, None]);
        for (setting, answer) in ["versioning", "policy", "lifecycle"].into_iter().zip(&mut answers) {
            match self.setting(bucket, setting).await {
                Err(refusal) if refusal.status == http::StatusCode::FORBIDDEN => denied.push(setting.to_owned()),
                read => *answer = read?,
            }
        }
        let [versioning, policy, lifecycle] = answers;
        let document =
            |answer: Option<Answer>, root| answer.map(|it| it.document(root)).transpose().map_err(refusal_of);
        let versioning = document(versioning, "VersioningConfiguration")?.unwrap_or_default();
        Ok(BucketSettings {
            bucket: bucket.into(),
            versioning: versioning.text_of("Status").map(str::to_owned),
            policy: policy.map(|it| String::from_utf8_lossy(&it.body).into_owned()),
            lifecycle: document(lifecycle, LIFECYCLE)?.unwrap_or_default().all("Rule").map(rule_of).collect(),
            denied,
        })
    }

    /// Enables or suspends versioning.
    pub async fn set_versioning(&self, bucket: &str, status: &str) -> Result<BucketChange, Refusal> {
        if !["Enabled", "Suspended"].contains(&status) {
            return Err(Refusal::invalid("status is Enabled or Suspended"));
        }
        let body = format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>");
        self.change(bucket, on(Method::PUT, bucket, "versioning")?.body_with_checksum(body)).await
    }

    /// Replaces the policy. An empty document removes it.
    pub async fn set_policy(&self, bucket: &str, document: &str) -> Result<BucketChange, Refusal> {
        let request = match document.trim() {
            "" => on(Method::DELETE, bucket, "policy")?,
            text => on(Method::PUT, bucket, "policy")?.body_with_checksum(text.to_owned()),
        };
        self.change(bucket, request).await
    }

    /// Adds a lifecycle rule, and keeps the others.
    pub async fn add_rule(&self, bucket: &str, expiry: &Expiry<'_>) -> Result<BucketChange, Refusal> {
        let current = expiry.days.map(|days| format!("<Expiration><Days>{days}</Days></Expiration>"));
        let replaced = expiry.noncurrent_days.map(|days| {
            format!(
                "<NoncurrentVersionExpiration><NoncurrentDays>{days}</NoncurrentDays></NoncurrentVersionExpiration>"
            )
        });
        let actions: String = current.into_iter().chain(replaced).collect();
        if actions.is_empty() || expiry.rule.is_empty() {
            return Err(Refusal::invalid("a rule needs a name, and days, noncurrent_days or both"));
        }
        let (name, prefix) = (escape(expiry.rule), escape(expiry.prefix));
        let rule = format!(
            "<Rule><ID>{name}</ID><Filter><Prefix>{prefix}</Prefix></Filter><Status>Enabled</Status>{actions}</Rule>"
        );
        self.change_rules(bucket, expiry.rule, Some(rule)).await
    }

    /// Removes a lifecycle rule, and keeps the others.
    pub async fn remove_rule(&self, bucket: &str, rule: &str) -> Result<BucketChange, Refusal> {
        self.change_rules(bucket, rule, None).await
    }

    async fn change_rules(&self, bucket: &str, name: &str, new: Option<String>) -> Result<BucketChange, Refusal> {
        let answer = self.setting(bucket, "lifecycle").await?;
        let old = answer.as_ref().map(|it| it.document(LIFECYCLE)).transpose().map_err(refusal_of)?.unwrap_or_default();
        let (named, others): (Vec<_>, Vec<_>) = old.all("Rule").partition(|rule| rule.text_of("ID") == Some(name));
        match (named.is_empty(), &new) {
            (false, Some(_)) => return Err(Refusal::conflict(format!("there is a rule {name}: remove it first"))),
            (true, None) => return Err(Refusal::not_found(format!("there is no rule {name}"))),
            _ => {}
        }
        let rules: String = others.into_iter().map(xml_of).chain(new).collect();
        if rules.is_empty() {
            return self.change(bucket, on(Method::DELETE, bucket, "lifecycle")?).await;
        }
        let size = answer.as_ref().and_then(|it| it.headers.get(TRANSITION_SIZE)?.to_str().ok());
        let request = on(Method::PUT, bucket, "lifecycle")?;
        let request = size.into_iter().fold(request, |it, size| it.header(TRANSITION_SIZE, size));
        self.change(bucket, request.body_with_checksum(format!("<{LIFECYCLE}>{rules}</{LIFECYCLE}>"))).await
    }
}
