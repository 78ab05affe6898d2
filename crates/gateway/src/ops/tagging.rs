//! The tags of objects and buckets.

use http::{Response, StatusCode};
use plinth_protocol::bucket::{BucketChange, DocumentKind};
use plinth_protocol::meta::ObjectChange;
use plinth_protocol::object::{OBJECT_TAGS_MAX, Tags};

use super::answer::put_read_version;
use super::configuration::{configure, delete_document, put_document};
use super::object_view::{change_object, object_view};
use crate::call::Call;
use crate::error::{Code, S3Result};
use crate::reply::{self, Body};
use crate::s3_context::Stated;
use crate::support::TAGGING;
use crate::tags::{self, BUCKET_TAGS_MAX};
use crate::xml::Writer;

/// GetObjectTagging.
pub(super) async fn get(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let row = object_view(call, false).await?.row;
    let mut response = document(&row.tags);
    put_read_version(response.headers_mut(), call.bucket()?, &row);
    Ok(response)
}

/// PutObjectTagging: the set is replaced.
pub(super) async fn put(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let tags = read(call, OBJECT_TAGS_MAX).await?;
    call.authorise_stated(Stated { tags: tags.clone(), ..Stated::default() }).await?;
    change_object(call, StatusCode::OK, ObjectChange::Tags(tags)).await
}

/// DeleteObjectTagging.
pub(super) async fn delete(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    change_object(call, StatusCode::NO_CONTENT, ObjectChange::Tags(Tags::new())).await
}

/// GetBucketTagging.
pub(super) async fn get_of_bucket(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let tags: Option<Tags> = call.store.document(call.grant()?, DocumentKind::Tags, "").await?;
    Ok(document(&tags.ok_or(Code::NoSuchTagSet)?))
}

/// PutBucketTagging.
pub(super) async fn put_of_bucket(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let tags = read(call, BUCKET_TAGS_MAX).await?;
    configure(call, StatusCode::NO_CONTENT, bucket_change(&tags)?).await
}

/// DeleteBucketTagging.
pub(super) async fn delete_of_bucket(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    configure(call, StatusCode::NO_CONTENT, bucket_change(&Tags::new())?).await
}

/// Returns the change that gives a bucket these tags.
pub(super) fn bucket_change(tags: &Tags) -> S3Result<BucketChange> {
    tags::check_settings(tags)?;
    Ok(if tags.is_empty() {
        delete_document(DocumentKind::Tags, "")
    } else {
        put_document(DocumentKind::Tags, "", tags)
    })
}

async fn read(call: &mut Call<'_>, most: usize) -> S3Result<Tags> {
    tags::from_xml(call.xml(&TAGGING).await?.child("TagSet")?.ok_or(Code::MalformedXML)?, most)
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
