//! Lookup of managed policies by ARN: an account's own policies, and the built-in ones that every account can attach.

use crate::arn::Arn;
use crate::directory::{Account, Directory, Entry};
use plinth_protocol::iam::{Edit, Entity, Label, PolicyRow, PolicyVersion};
use std::sync::LazyLock;

/// Stands for the account in the ARN of a built-in policy.
pub const BUILT_IN_ACCOUNT: &str = "aws";

/// Names, and the actions that they allow on every resource.
const BUILT_IN: [(&str, &str); 5] = [
    ("AdministratorAccess", r#""*""#),
    ("AmazonS3FullAccess", r#""s3:*""#),
    ("AmazonS3ReadOnlyAccess", r#"["s3:Get*","s3:List*","s3:Describe*"]"#),
    ("IAMFullAccess", r#""iam:*""#),
    ("IAMReadOnlyAccess", r#"["iam:Get*","iam:List*","iam:Simulate*"]"#),
];

static HOLDER: LazyLock<Account> = LazyLock::new(|| {
    let edits = BUILT_IN.iter().enumerate().map(|(index, (name, actions))| {
        let id = format!("ANPABUILTIN{index:010}");
        let label = Label { name: (*name).to_owned(), id, path: "/".to_owned(), ..Label::default() };
        let statement = format!(r#"{{"Effect":"Allow","Action":{actions},"Resource":"*"}}"#);
        let document = format!(r#"{{"Version":"2012-10-17","Statement":[{statement}]}}"#);
        let versions = vec![PolicyVersion { number: 1, created_ms: 0, document }];
        Edit::Put(Entity::Policy(PolicyRow { label, versions, default_version: 1, last_version: 1 }))
    });
    let mut directory = Directory::default();
    directory.edit(BUILT_IN_ACCOUNT, edits.collect());
    directory.account(BUILT_IN_ACCOUNT).expect("it has just been filled").clone()
});

/// Returns the built-in policies in the order of their names.
pub fn built_in_policies() -> impl Iterator<Item = &'static Entry<PolicyRow>> {
    HOLDER.policies.iter()
}

/// Finds a policy of this account, or a built-in one. The ARN must be exact, also in its case, because conditions on
/// `iam:PolicyARN` compare it so.
pub fn managed_policy<'a>(account: &'a Account, arn: &str) -> Option<&'a Entry<PolicyRow>> {
    let arn = Arn::parse(arn).filter(|arn| arn.service == "iam")?;
    let holder = match arn.account {
        BUILT_IN_ACCOUNT => &HOLDER,
        id if id == &*account.id => account,
        _ => return None,
    };
    holder.policies.get(arn.name()).filter(|policy| arn.is("policy", &policy.row.label))
}
