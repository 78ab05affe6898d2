//! `plinth table enable`: makes a bucket a warehouse, and protects its index.

use super::warehouse::{S3Options, Warehouse};
use crate::answers;
use crate::commands::invocation::{Invocation, Run};
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_remote::{Method, Request};
use plinth_tables::INDEX_KEY;
use serde_json::{Value, json};

/// The id of the statement in the bucket's policy that protects the index.
const STATEMENT_ID: &str = "ProtectCatalogIndex";
/// The version of the policy language that has variables.
const POLICY_VERSION: &str = "2012-10-17";

/// The options of `plinth table enable`.
#[derive(Debug, clap::Args)]
pub struct EnableTables {
    /// The bucket.
    bucket: String,
    #[command(flatten)]
    s3: S3Options,
}

impl Run for EnableTables {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        invocation.on_cluster(async |session| {
            let warehouse = Warehouse::open(&self.bucket, &self.s3, invocation, session).await?;
            let bucket = self.bucket.clone();
            let created = create_index(&warehouse).await?;
            let protection = protect_index(&warehouse).await;
            let catalog = format!("{}/_iceberg", warehouse.endpoint);
            let mut text = format!("{bucket} is a warehouse at {catalog}.\n");
            text += &match &protection {
                Ok(()) => format!("The bucket's policy lets only the account's root write {INDEX_KEY} over S3.\n"),
                Err(error) => format!(
                    "WARNING: whoever may write {INDEX_KEY} can remove all names, because the bucket's policy can't be changed: {}.\n",
                    error.text
                ),
            };
            let warnings = warehouse.lifecycle_warnings(&warehouse.index().await.unwrap_or_default()).await;
            text.extend(warnings.iter().map(|line| format!("{line}\n")));
            text += &format!("Next: plinth connect duckdb --warehouse {bucket}\n");
            Ok(Report::of(answers::Warehouse { bucket, catalog, created, protected: protection.is_ok(), warnings }, text))
        })
    }
}

/// Puts an empty index, unless there is one. Returns whether it has.
async fn create_index(warehouse: &Warehouse) -> Result<bool, Error> {
    // Once the index is protected, the attempt to put it would be denied.
    if warehouse.index().await.is_ok() {
        return Ok(false);
    }
    let request = Request::new(Method::PUT, &warehouse.bucket, INDEX_KEY).header("if-none-match", "*");
    // A bucket with a default retention demands the checksum.
    match warehouse.remote.call(request.body_with_checksum("{}")).await {
        Ok(_) => Ok(true),
        Err(error) if error.status() == Some(412) => warehouse.index().await.map(|_| false),
        Err(error) => Err(warehouse.failure(INDEX_KEY, &error)),
    }
}

/// Adds a statement to the bucket's policy that keeps all but the account's root from replacing or deleting the index. The catalog
/// itself needs no right to it.
async fn protect_index(warehouse: &Warehouse) -> Result<(), Error> {
    let on_policy = |method| Request::new(method, &warehouse.bucket, "").query("policy", "");
    let mut policy = match warehouse.remote.call(on_policy(Method::GET)).await {
        Ok(answer) => serde_json::from_slice(&answer.body).unwrap_or(Value::Null),
        Err(error) if error.code() == Some("NoSuchBucketPolicy") => {
            json!({ "Version": POLICY_VERSION, "Statement": [] })
        }
        Err(error) => return Err(warehouse.failure("", &error)),
    };
    if policy["Version"] != POLICY_VERSION {
        return Err(Error::new(ErrorCode::Invalid, format!("its Version is not {POLICY_VERSION}")));
    }
    let protection = json!({
        "Sid": STATEMENT_ID,
        "Effect": "Deny",
        "Principal": "*",
        // A tag could make a lifecycle rule expire it.
        "Action": ["s3:PutObject", "s3:DeleteObject", "s3:DeleteObjectVersion", "s3:PutObjectTagging", "s3:PutObjectVersionTagging", "s3:PutObjectAcl", "s3:PutObjectVersionAcl"],
        "Resource": format!("arn:aws:s3:::{}/{INDEX_KEY}", warehouse.bucket),
        "Condition": { "StringNotEquals": { "aws:PrincipalArn": "arn:aws:iam::${aws:ResourceAccount}:root" } },
    });
    let mut statements = match policy["Statement"].take() {
        Value::Array(all) => all,
        only => vec![only],
    };
    if statements.contains(&protection) {
        return Ok(());
    }
    statements.retain(|statement| statement["Sid"] != STATEMENT_ID);
    statements.push(protection);
    policy["Statement"] = statements.into();
    warehouse.call("", on_policy(Method::PUT).body_with_checksum(policy.to_string())).await.map(drop)
}
