//! Shared code of the permission tests: callers, policies, and the calls that a request has made to the cluster.

use crate::s3::client::{Answer, Request, Server, request};
use crate::s3::cluster::Asked;
use base64::Engine as _;
use md5::Digest as _;
use plinth_protocol::iam::{Edit, Entity, Label, Subject, UserRow};
use plinth_protocol::meta::Query;
use serde_json::{Value, json};

/// Stands for the access key of a caller without credentials.
pub const ANONYMOUS: &str = "";

pub fn policy(statements: Value) -> String {
    json!({"Version": "2012-10-17", "Statement": statements}).to_string()
}

pub fn ownership(mode: &str) -> String {
    format!("<OwnershipControls><Rule><ObjectOwnership>{mode}</ObjectOwnership></Rule></OwnershipControls>")
}

/// A public access block with one setting on.
pub fn block(setting: &str) -> String {
    format!("<PublicAccessBlockConfiguration><{setting}>true</{setting}></PublicAccessBlockConfiguration>")
}

pub fn with_md5(request: Request) -> Request {
    let md5 = base64::engine::general_purpose::STANDARD.encode(md5::Md5::digest(&request.body));
    request.header("content-md5", &md5)
}

impl Server {
    /// Returns the ARN of one of the test's buckets or objects.
    pub fn s3_arn(&self, path: &str) -> String {
        format!("arn:aws:s3:::{}", self.own(path))
    }

    /// Returns the `Principal` element that names the second account.
    pub fn other_account(&self) -> Value {
        json!({"AWS": plinth_iam::directory::account_id(&self.own("account-2"))})
    }

    /// Creates or replaces a user with one policy.
    pub async fn set_user(&self, account: &str, name: &str, statements: Value) {
        let label = Label { name: name.into(), id: format!("AIDA{name}"), path: "/".into(), ..Label::default() };
        let mut user = UserRow { label, ..UserRow::default() };
        let document = policy(statements);
        // One that can't be read would deny everything, and refusals would prove nothing.
        plinth_iam::policy::Policy::parse(&document, plinth_iam::policy::PolicyKind::Identity).expect("a policy");
        user.permissions.inline.insert("only".into(), document);
        self.edit(account, vec![Edit::Put(Entity::User(user))]).await;
    }

    /// Creates a user with one policy, and returns its access key.
    pub async fn user_with(&self, account: &str, name: &str, statements: Value) -> String {
        self.set_user(account, name, statements).await;
        self.add_key(account, Subject::User(format!("AIDA{name}"))).await
    }

    pub async fn set_policy(&self, statements: Value) {
        self.send(request("PUT", "/bucket?policy").body(policy(statements))).await.expect_status(204);
    }

    pub async fn send_as(&self, access_key: &str, request: Request) -> Answer {
        let request = Request { access_key: access_key.into(), ..request };
        let (head, body) = request.sign_parts(self);
        let head = String::from_utf8(head).expect("text");
        let is_sent = |line: &&str| access_key != ANONYMOUS || !line.starts_with("authorization:");
        let head: String = head.split_inclusive('\n').filter(is_sent).collect();
        self.connect().await.exchange(&[head.into_bytes(), body].concat(), request.method == "HEAD").await
    }

    /// Also returns what the gateway has asked of the cluster, apart from finding the bucket.
    pub async fn watch(&self, access_key: &str, request: Request) -> (Answer, Vec<Asked>) {
        let before = self.wire.asked().len();
        let answer = self.send_as(access_key, request).await;
        let mut asked = self.wire.asked().split_off(before);
        asked.retain(|asked| !matches!(asked, Asked::Query(Query::Bucket(_))));
        // A slow answer makes the client ask again.
        asked.dedup();
        (answer, asked)
    }
}
