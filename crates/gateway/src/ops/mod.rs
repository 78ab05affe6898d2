//! The S3 operations, with one function for each and one file for each area, and the dispatch of a request to its
//! operation.

mod answer;
mod bucket;
mod events;
mod keep_alive;
pub(crate) mod keys;
pub(crate) mod object;
mod replication;

use crate::ops::keys::encryption;
use crate::ops::object::{
    append, attributes, copy, delete, get, list, multipart, object_acl, object_lock, put, tagging, transaction,
    uploads, versions,
};
use bucket::{access_log, bucket_access, inventory, lifecycle, payment, web};
use http::{Method, Response};
use plinth_protocol::meta::RefusalKind;
use plinth_protocol::replication::REPLICA_HEADER;
use replication::replicas;

use crate::call::Call;
use crate::error::{Code, S3Result};
use crate::http::reply::Body;
use crate::support::Operation;

/// Answers a request that has been routed, proved, authorised and checked.
pub(crate) async fn perform(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    if call.access.bucket().is_some_and(|bucket| bucket.rules().is_snapshot()) && changes_objects(call) {
        return Err(RefusalKind::ReadOnlyBucket.into());
    }
    if call.access.is_other_site() {
        Box::pin(replicas::check_other_site(call)).await?;
    }
    if call.head.query.has("versionId") {
        Box::pin(versions::check_named(call)).await?;
    }
    match call.operation {
        Operation::PutObject if call.head.has(append::OFFSET_HEADER) && !call.head.has(REPLICA_HEADER) => {
            Box::pin(append::append(call)).await
        }
        Operation::PutObject => put::put_object(call).await,
        Operation::UploadPart => multipart::upload_part(call).await,
        Operation::DeleteObjects => Box::pin(delete::delete_objects(call)).await,
        Operation::CompleteMultipartUpload => Box::pin(multipart::complete(call)).await,
        Operation::Commit => Box::pin(transaction::commit(call)).await,
        Operation::CreateBucket => Box::pin(bucket::create(call)).await,
        Operation::PutBucketCors | Operation::PutBucketWebsite => Box::pin(web::put(call)).await,
        Operation::PutBucketRequestPayment => Box::pin(payment::put(call)).await,
        Operation::PutBucketLifecycleConfiguration => Box::pin(lifecycle::put(call)).await,
        Operation::PutBucketLogging => Box::pin(access_log::put(call)).await,
        Operation::PutBucketInventoryConfiguration => Box::pin(inventory::put(call)).await,
        Operation::PutBucketPolicy => Box::pin(bucket_access::put_policy(call)).await,
        Operation::PutPublicAccessBlock => Box::pin(bucket_access::put_public_access(call)).await,
        Operation::PutBucketOwnershipControls => Box::pin(bucket_access::put_ownership(call)).await,
        Operation::PutBucketNotificationConfiguration => Box::pin(events::put(call)).await,
        Operation::PutBucketReplication => Box::pin(replication::put(call)).await,
        Operation::PutBucketAcl => Box::pin(bucket_access::put_acl(call)).await,
        Operation::PutObjectAcl => Box::pin(object_acl::put(call)).await,
        Operation::PutBucketVersioning => Box::pin(versions::put_status(call)).await,
        Operation::PutObjectTagging => Box::pin(tagging::put(call)).await,
        Operation::PutBucketTagging => Box::pin(tagging::put_of_bucket(call)).await,
        Operation::TagResource => Box::pin(tagging::add_to_bucket(call)).await,
        Operation::PutObjectLockConfiguration => Box::pin(object_lock::put_configuration(call)).await,
        Operation::PutObjectRetention => Box::pin(object_lock::put_retention(call)).await,
        Operation::PutObjectLegalHold => Box::pin(object_lock::put_legal_hold(call)).await,
        Operation::PutBucketEncryption => Box::pin(encryption::put(call)).await,
        Operation::UpdateObjectEncryption => Box::pin(encryption::update_object(call)).await,
        _ => {
            // The others have no use for a body.
            call.no_body().await?;
            answer_bodiless(call).await
        }
    }
}

/// Returns whether a request writes or deletes objects, or their bucket. The shard refuses that in a snapshot, too, but
/// only after the body has been stored.
fn changes_objects(call: &Call<'_>) -> bool {
    let reads = matches!(call.head.method, Method::GET | Method::HEAD);
    !reads && call.head.target.key.is_some()
        || matches!(call.operation, Operation::DeleteObjects | Operation::Commit | Operation::DeleteBucket)
}

async fn answer_bodiless(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    match call.operation {
        Operation::GetObject | Operation::HeadObject => get::get_object(call).await,
        Operation::DeleteObject => delete::delete_object(call).await,
        Operation::CopyObject => Box::pin(copy::copy_object(call)).await,
        Operation::RenameObject => Box::pin(transaction::rename(call)).await,
        Operation::UploadPartCopy => Box::pin(copy::upload_part_copy(call)).await,
        Operation::ListObjectsV2 => list::list_v2(call).await,
        Operation::ListObjects => list::list_v1(call).await,
        Operation::ListBuckets => bucket::list(call).await,
        Operation::HeadBucket => bucket::head(call),
        Operation::DeleteBucket => Box::pin(bucket::delete(call)).await,
        Operation::GetBucketLocation => bucket::location(call),
        Operation::GetBucketVersioning => Box::pin(versions::get_status(call)).await,
        Operation::ListObjectVersions => Box::pin(versions::list(call)).await,
        Operation::GetBucketAcl
        | Operation::GetBucketPolicy
        | Operation::GetBucketPolicyStatus
        | Operation::GetPublicAccessBlock
        | Operation::GetBucketOwnershipControls => Box::pin(bucket_access::get(call)).await,
        Operation::DeleteBucketPolicy
        | Operation::DeletePublicAccessBlock
        | Operation::DeleteBucketOwnershipControls => Box::pin(bucket_access::delete(call)).await,
        Operation::GetBucketCors | Operation::GetBucketWebsite => Box::pin(web::get(call)).await,
        Operation::DeleteBucketCors | Operation::DeleteBucketWebsite => Box::pin(web::delete(call)).await,
        Operation::GetBucketRequestPayment => Ok(payment::get()),
        Operation::GetBucketLifecycleConfiguration => Box::pin(lifecycle::get(call)).await,
        Operation::DeleteBucketLifecycle => Box::pin(lifecycle::delete(call)).await,
        Operation::GetBucketLogging => Box::pin(access_log::get(call)).await,
        Operation::GetBucketInventoryConfiguration => Box::pin(inventory::get(call)).await,
        Operation::DeleteBucketInventoryConfiguration => Box::pin(inventory::delete(call)).await,
        Operation::GetBucketAccelerateConfiguration => bucket::accelerate(call),
        Operation::GetBucketConfiguration => bucket::configuration(call),
        Operation::GetBucketNotificationConfiguration => Box::pin(events::get(call)).await,
        Operation::GetBucketReplication => Box::pin(replication::get(call)).await,
        Operation::DeleteBucketReplication => Box::pin(replication::delete(call)).await,
        Operation::UpdateReplica => Box::pin(replicas::update(call)).await,
        Operation::GetObjectAcl => object_acl::get(call).await,
        Operation::GetObjectTagging => Box::pin(tagging::get(call)).await,
        Operation::DeleteObjectTagging => Box::pin(tagging::delete(call)).await,
        Operation::GetBucketTagging => Box::pin(tagging::get_of_bucket(call)).await,
        Operation::DeleteBucketTagging => Box::pin(tagging::delete_of_bucket(call)).await,
        Operation::ListTagsForResource => Box::pin(tagging::list_of_bucket(call)).await,
        Operation::UntagResource => Box::pin(tagging::remove_from_bucket(call)).await,
        Operation::GetObjectLockConfiguration => Box::pin(object_lock::get_configuration(call)).await,
        Operation::GetObjectRetention => Box::pin(object_lock::get_retention(call)).await,
        Operation::GetObjectLegalHold => Box::pin(object_lock::get_legal_hold(call)).await,
        Operation::GetBucketEncryption => Box::pin(encryption::get(call)).await,
        Operation::DeleteBucketEncryption => Box::pin(encryption::delete(call)).await,
        Operation::GetObjectAttributes => attributes::attributes(call).await,
        Operation::CreateMultipartUpload => multipart::create(call).await,
        Operation::AbortMultipartUpload => multipart::abort(call).await,
        Operation::ListParts => uploads::list_parts(call).await,
        Operation::ListMultipartUploads => uploads::list_uploads(call).await,
        // `perform` has answered those with a body.
        _ => Err(Code::InternalError.into()),
    }
}
