//! Requests that the holder of an access key signs for a named person, as the console does with its own key.
//!
//! The name gives no right. It goes on record, and that of an operator ends a link together with the operator's office.

use crate::auth::signature::Verified;
use crate::error::{Code, S3Result};
use crate::request_trace::RequestTrace;
use plinth_client::Client;

/// Records the person that a request names, and refuses an operator whom the console's key no longer serves.
pub(crate) fn admit(
    client: &Client,
    verified: &Verified,
    named: Option<&str>,
    trace: &mut RequestTrace,
) -> S3Result<()> {
    // Version 2 does not sign the parameter, so anybody with a link could add a name.
    let Some(person) = named.filter(|_| verified.credential.is_some() && !verified.is_v2) else { return Ok(()) };
    trace.audit(|record| record.handle_person(person));
    let Some(operator) = person.strip_prefix("operator/") else { return Ok(()) };
    client
        .map()
        .security()
        .check_console_key(operator, client.now().millis())
        .or_else(|why| Code::AccessDenied.fail(why))
}
