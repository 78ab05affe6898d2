//! Requests that the holder of an access key signs for a named person, as the console does with its own key.
//!
//! The name gives no right. It goes on record, and that of an operator ends a link together with the operator's office.
//! A link also ends when its person's console account is deleted or reset.

use crate::auth::signature::Verified;
use crate::error::{Code, S3Result};
use crate::http::dates::Seconds;
use crate::request_trace::RequestTrace;
use plinth_client::Client;

/// Records the person that a request names, and refuses one whom the console or its key no longer serves.
pub(crate) fn admit(
    client: &Client,
    verified: &Verified,
    named: Option<&str>,
    trace: &mut RequestTrace,
) -> S3Result<()> {
    // Version 2 does not sign the parameter, so anybody with a link could add a name.
    let Some(person) = named.filter(|_| verified.credential.is_some() && !verified.is_v2) else { return Ok(()) };
    trace.audit(|record| record.handle_person(person));
    let Some((kind @ ("operator" | "console"), name)) = person.split_once('/') else { return Ok(()) };
    let map = client.map();
    let is_earlier = |ended_ms: u64| verified.signed_at.is_some_and(|at| at <= Seconds::from_millis(ended_ms));
    if map.security().ended_links.iter().any(|(ended_ms, of)| of == name && is_earlier(*ended_ms)) {
        return Code::AccessDenied.fail("The console account that this was signed for has been deleted or reset.");
    }
    if kind == "console" {
        return Ok(());
    }
    map.security().check_console_key(name, client.now().millis()).or_else(|why| Code::AccessDenied.fail(why))
}
