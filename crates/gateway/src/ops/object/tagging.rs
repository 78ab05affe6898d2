//! The operations on the tags of objects and buckets, including those of S3 Control.

use http::{Response, StatusCode};
use plinth_protocol::bucket::{BucketChange, DocumentKind};
use plinth_protocol::meta::ObjectChange;
use plinth_protocol::object::{OBJECT_TAGS_MAX, Tags};

use super::object_view::{change_object, object_view};
use crate::auth::s3_condition_keys::Stated;
use crate::call::Call;
use crate::error::{Code, S3Error, S3Result};
use crate::http::reply::{self, Body};
use crate::object::tags::{self, BUCKET_TAGS_MAX};
use crate::ops::answer::put_read_version;
use crate::ops::bucket::configuration::{configure, delete_document, put_document};
use crate::support::{TAG_RESOURCE, TAGGING};
use crate::xml::{Element, Writer, XmlLimits};

/// How often a change of some of a bucket's tags may lose against another change of the bucket.
const RACES_MAX: usize = 16;

/// GetObjectTagging.
pub(crate) async fn get(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let row = object_view(call, false).await?.row;
    let mut response = document(&row.tags);
    put_read_version(response.headers_mut(), call.bucket()?, &row);
    Ok(response)
}

/// PutObjectTagging: the set is replaced.
pub(crate) async fn put(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let tags = read(&call.any_xml(&TAGGING, XmlLimits::SMALL).await?, OBJECT_TAGS_MAX)?;
    call.authorise_stated(Stated { tags: tags.clone(), ..Stated::default() }).await?;
    change_object(call, StatusCode::OK, ObjectChange::Tags(tags)).await
}

/// DeleteObjectTagging.
pub(crate) async fn delete(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    change_object(call, StatusCode::NO_CONTENT, ObjectChange::Tags(Tags::new())).await
}

/// GetBucketTagging.
pub(crate) async fn get_of_bucket(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let tags: Option<Tags> = call.store.document(call.grant()?, DocumentKind::Tags, "").await?;
    Ok(document(&tags.ok_or(Code::NoSuchTagSet)?))
}

/// PutBucketTagging.
pub(crate) async fn put_of_bucket(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let tags = read(&call.xml(&TAGGING).await?, BUCKET_TAGS_MAX)?;
    configure(call, StatusCode::NO_CONTENT, bucket_change(&tags)?).await
}

/// DeleteBucketTagging.
pub(crate) async fn delete_of_bucket(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    configure(call, StatusCode::NO_CONTENT, bucket_change(&Tags::new())?).await
}

/// ListTagsForResource of S3 Control.
pub(crate) async fn list_of_bucket(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let (tags, _) = call.store.bucket_tags(call.grant()?).await?;
    let mut xml = Writer::document(200 + tags.len() * 80);
    xml.open_with("ListTagsForResourceResult", crate::s3_control::NAMESPACE);
    xml.open("Tags");
    tags::write(&mut xml, &tags);
    xml.close("Tags");
    xml.close("ListTagsForResourceResult");
    Ok(reply::xml(xml))
}

/// TagResource of S3 Control: the bucket keeps its tags with other keys.
pub(crate) async fn add_to_bucket(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let root = call.any_xml(&TAG_RESOURCE, XmlLimits::SMALL).await?;
    let added = tags::from_xml(root.child("Tags")?.ok_or_else(|| S3Error::wrong_element("Tags"))?, BUCKET_TAGS_MAX)?;
    replace_some(call, &added, &added).await
}

/// UntagResource of S3 Control.
pub(crate) async fn remove_from_bucket(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let keys = call.head.query.pairs().filter(|(name, _)| *name == "tagKeys");
    let removed: Tags = keys.map(|(_, key)| (key.to_owned(), String::new())).collect();
    replace_some(call, &removed, &Tags::new()).await
}

/// Removes a bucket's tags that have the keys of `named`, and adds `added`.
async fn replace_some(call: &mut Call<'_>, named: &Tags, added: &Tags) -> S3Result<Response<Body>> {
    call.authorise_stated(Stated { tags: named.clone(), ..Stated::default() }).await?;
    for _ in 0..RACES_MAX {
        let (mut tags, revision) = call.store.bucket_tags(call.grant()?).await?;
        tags.retain(|(key, _)| named.iter().all(|(other, _)| key != other));
        tags.extend_from_slice(added);
        let change = bucket_change(&tags::checked(tags, BUCKET_TAGS_MAX)?)?;
        if call.store.change_bucket_tags(call.grant()?, change, revision).await? {
            return Ok(reply::empty(StatusCode::NO_CONTENT));
        }
    }
    Err(Code::OperationAborted.into())
}

/// Returns the change that gives a bucket these tags.
pub(crate) fn bucket_change(tags: &Tags) -> S3Result<BucketChange> {
    tags::check_settings(tags)?;
    Ok(if tags.is_empty() {
        delete_document(DocumentKind::Tags, "")
    } else {
        put_document(DocumentKind::Tags, "", tags)
    })
}

fn read(root: &Element, most: usize) -> S3Result<Tags> {
    tags::from_xml(root.child("TagSet")?.ok_or_else(|| S3Error::wrong_element("TagSet"))?, most)
}

fn document(tags: &Tags) -> Response<Body> {
    let mut xml = Writer::document(200 + tags.len() * 80);
    xml.root(TAGGING.root);
    xml.open("TagSet");
    tags::write(&mut xml, tags);
    xml.close("TagSet");
    xml.close(TAGGING.root);
    reply::xml(xml)
}
