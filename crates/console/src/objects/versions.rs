//! Lists the versions of objects, and deletes objects and versions, under one access key.

use super::{Objects, PAGE_KEYS_MAX, check_bucket, on_object, with_given};
use crate::answers::{BucketChange, VersionItem, VersionList};
use crate::refusal::Refusal;
use plinth_remote::{Method, Request, decode};

impl Objects {
    /// Lists one page of the versions below a prefix. `after` is the key and the version at which the last page ended.
    pub async fn versions(&self, bucket: &str, prefix: &str, after: [&str; 2]) -> Result<VersionList, Refusal> {
        check_bucket(bucket)?;
        let request = Request::new(Method::GET, bucket, "").query("versions", "");
        let request = request.query("encoding-type", "url").query("max-keys", PAGE_KEYS_MAX);
        let given = [("prefix", prefix), ("key-marker", after[0]), ("version-id-marker", after[1])];
        let page = self.document(with_given(request, &given), "ListVersionsResult").await?;
        let rows = page.children.iter().filter(|row| ["Version", "DeleteMarker"].contains(&&*row.name));
        let items = rows.map(|row| VersionItem {
            key: decode(row.text_of("Key").unwrap_or_default()),
            version: row.text_of("VersionId").unwrap_or_default().into(),
            latest: row.text_of("IsLatest") == Some("true"),
            delete_marker: row.name == "DeleteMarker",
            bytes: row.text_of("Size").and_then(|size| size.parse().ok()),
            modified: row.text_of("LastModified").map(str::to_owned),
        });
        let next = |name| page.text_of(name).filter(|_| page.text_of("IsTruncated") == Some("true"));
        Ok(VersionList {
            items: items.collect(),
            next_key: next("NextKeyMarker").map(decode),
            next_version: next("NextVersionIdMarker").map(str::to_owned),
        })
    }

    /// Deletes an object, or one version of it if that is not empty.
    pub async fn delete(&self, bucket: &str, key: &str, version: &str) -> Result<BucketChange, Refusal> {
        self.change(bucket, with_given(on_object(Method::DELETE, bucket, key)?, &[("versionId", version)])).await
    }
}
