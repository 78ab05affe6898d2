//! Reads the metadata row of the object version that a request names, and commits changes of its tags or its lock.

use http::{Response, StatusCode};
use plinth_protocol::keys::encryption::Envelope;
use plinth_protocol::meta::{ChangeObject, ObjectChange, ObjectCommand, ObjectView, Outcome, RefusalKind};

use crate::call::Call;
use crate::error::{Code, S3Result};
use crate::granted_store::{GRANTED_BUCKET, GRANTED_KEY};
use crate::http::reply::{self, Body};
use crate::object::version_id;
use crate::ops::answer::{decided, put_read_version, unexpected};
use crate::request_trace::Stage;

/// How often a change is authorised and tried while others replace the object.
pub(crate) const TRIES_MAX: usize = 8;

/// Reads an object's row, and with `body` where its bytes are.
pub(crate) async fn object_view(call: &mut Call<'_>, body: bool) -> S3Result<ObjectView> {
    let view = call.object(body).await;
    call.trace.end(Stage::Row);
    view
}

/// Returns the envelope of an object that was read with its body.
pub(crate) fn envelope_of(view: &ObjectView) -> Option<&Envelope> {
    view.body.as_ref()?.envelope.as_deref()
}

/// Refuses to change the data of an object that links to another version's.
pub(crate) fn check_own_data(view: &ObjectView) -> S3Result<()> {
    let text = "The object shares its data with a snapshot or an older version. Copy it onto itself first.";
    if view.row.link.is_some() { Code::InvalidRequest.fail(text) } else { Ok(()) }
}

/// Commits a change of the granted version. If its row has decided the authorisation, the commit names that row.
pub(crate) async fn change_object(
    call: &mut Call<'_>,
    status: StatusCode,
    change: ObjectChange,
) -> S3Result<Response<Body>> {
    let (version, by_row) = (version_id::named(call.head)?, call.authorised.by_row);
    for _ in 0..TRIES_MAX {
        let request = if by_row { Some(object_view(call, false).await?.row.request) } else { None };
        let command =
            ChangeObject { bucket: GRANTED_BUCKET, key: GRANTED_KEY, version, request, change: change.clone() };
        let outcome = call.store.commit(call.grant()?, ObjectCommand::ChangeObject(command), None).await?;
        call.trace.end(Stage::Commit);
        match outcome {
            Outcome::Refused(refusal) if refusal.kind == RefusalKind::PreconditionFailed => {}
            Outcome::Refused(refusal)
                if matches!(
                    refusal.kind,
                    RefusalKind::NoSuchKey | RefusalKind::NoSuchVersion | RefusalKind::DeleteMarker
                ) =>
            {
                // A read says so only to those who may know (X2).
                object_view(call, false).await?;
            }
            outcome => {
                let (Outcome::Object(row), _) = decided(outcome)? else { return Err(unexpected("Object")) };
                let mut response = reply::empty(status);
                put_read_version(response.headers_mut(), call.bucket()?, &row);
                return Ok(response);
            }
        }
    }
    Err(Code::OperationAborted.into())
}
