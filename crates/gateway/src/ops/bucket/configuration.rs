//! Functions shared by the operations that configure a bucket: they store or delete a configuration document, and
//! commit the change.

use http::{Response, StatusCode};
use plinth_protocol::bucket::{BucketChange, BucketDocument, DocumentKind, DocumentName};
use plinth_protocol::wire::Wire;

use crate::call::Call;
use crate::error::S3Result;
use crate::http::reply::{self, Body};
use crate::request_trace::Stage;

/// Commits a change of the granted bucket, and answers with a status alone.
pub(crate) async fn configure(
    call: &mut Call<'_>,
    status: StatusCode,
    change: BucketChange,
) -> S3Result<Response<Body>> {
    call.store.configure(call.grant()?, change).await?;
    call.trace.end(Stage::Commit);
    Ok(reply::empty(status))
}

/// Returns the change that stores a document. Only inventory configurations have an id.
pub(crate) fn put_document(kind: DocumentKind, id: &str, content: &impl Wire) -> BucketChange {
    let name = DocumentName { kind, id: id.to_owned() };
    BucketChange::PutDocument(BucketDocument { name, content: content.to_wire().into() })
}

/// Returns the change that deletes a document.
pub(crate) fn delete_document(kind: DocumentKind, id: &str) -> BucketChange {
    BucketChange::DeleteDocument(DocumentName { kind, id: id.to_owned() })
}
