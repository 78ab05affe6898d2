//! Reading an object's row.

use plinth_protocol::meta::ObjectView;

use crate::call::Call;
use crate::error::{S3Error, S3Result};
use crate::request_trace::Stage;

/// Reads an object's row, and with `body` where its bytes are.
pub(super) async fn object_view(call: &mut Call<'_>, body: bool) -> S3Result<ObjectView> {
    check_version(call)?;
    let view = call.object(body).await;
    call.trace.end(Stage::Row);
    view
}

/// Checks a version id: without versioning there is only the version called `null`.
pub(super) fn check_version(call: &Call<'_>) -> S3Result<()> {
    match call.head.query.get("versionId") {
        None | Some("null") => Ok(()),
        Some(other) => Err(S3Error::argument("versionId", other, "Invalid version id specified")),
    }
}
