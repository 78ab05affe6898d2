//! The S3 operations that delete objects and versions: DeleteObject and DeleteObjects.

use http::{HeaderValue, Response, StatusCode};
use plinth_iam::Grant;
use plinth_iam::policy::Action;
use plinth_protocol::meta::{ClientToken, DeleteObject, Expectation, ObjectCommand, Outcome};
use plinth_protocol::object::KEY_BYTES_MAX;
use plinth_protocol::object::versions::Removal;
use plinth_transport::trace;
use std::collections::BTreeSet;
use tokio::task::JoinSet;

use super::object_lock::bypasses;
use crate::call::Call;
use crate::error::{Code, S3Error, S3Result, echo};
use crate::granted_store::{GRANTED_BUCKET, GRANTED_KEY, Store};
use crate::http::conditions;
use crate::http::payload::Claims;
use crate::http::reply::{self, Body};
use crate::object::token::{TokenScope, add_record};
use crate::object::version_id;
use crate::ops::answer::{decided, put_replayed, put_version, unexpected};
use crate::request_trace::Stage;
use crate::support::{DELETE, check_document};
use crate::xml::{Element, Writer, XmlLimits, parse};

/// Most keys in one DeleteObjects.
const KEYS_MAX: usize = 1000;
/// Commits of one request in flight at a time.
const DELETES_AT_ONCE: usize = 64;

/// DeleteObject: a missing key or version is 204 too (D1).
pub(crate) async fn delete_object(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let version = version_id::named(call.head)?;
    let expectation = conditions::write_expectation(call.head, true)?;
    let replica = crate::ops::replication::replicas::read(call, Action::ReplicateDelete).await?;
    let bypass = version.is_some() && bypasses(call, call.grant()?, None).await?;
    let token = TokenScope::read(call.head, call.verified, call.operation, expectation.as_ref())?;
    let token = token.map(|token| {
        token.complete(|hash| {
            if let Some(expectation) = &expectation {
                add_record(hash, expectation);
            }
            if let Some(version) = &version {
                add_record(hash, version);
            }
        })
    });
    let command = DeleteObject { bucket: GRANTED_BUCKET, key: GRANTED_KEY, expectation, version, bypass, replica };
    let outcome = delete(&call.store, call.grant()?, command, token).await;
    call.trace.end(Stage::Commit);
    let (removal, replayed) = outcome?;
    let mut response = reply::empty(StatusCode::NO_CONTENT);
    put_version(response.headers_mut(), removal.map(|removal| removal.version));
    if removal.is_some_and(|removal| removal.marker) {
        response.headers_mut().insert(version_id::MARKER_HEADER, HeaderValue::from_static("true"));
    }
    put_replayed(&mut response, replayed);
    Ok(response)
}

/// Returns what the delete has done to versions, and whether that is the first answer given again.
async fn delete(
    store: &Store,
    grant: &Grant,
    command: DeleteObject,
    token: Option<ClientToken>,
) -> S3Result<(Option<Removal>, bool)> {
    match decided(store.commit(grant, ObjectCommand::DeleteObject(command), token).await?)? {
        (Outcome::Deleted(_), replayed) => Ok((None, replayed)),
        (Outcome::Removed(removal), replayed) => Ok((Some(removal), replayed)),
        _ => Err(unexpected("Deleted")),
    }
}

/// What has become of one key of DeleteObjects.
type Deleted = S3Result<Option<Removal>>;

/// One key of DeleteObjects.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Deletion {
    key: String,
    expectation: Option<Expectation>,
    version: Option<String>,
}

/// DeleteObjects: every key is decided for itself (C4, D2).
pub(crate) async fn delete_objects(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    call.demand_checksum()?;
    let claims = Claims::read(call.head, call.verified.presigned)?;
    let body = call.document(&claims, XmlLimits::LARGE).await?;
    let (deletions, is_quiet) = read_document(&body)?;
    if let Some(meter) = &mut call.trace.meter {
        meter.batch(deletions.len(), DELETES_AT_ONCE).await;
    }
    let grants = authorise_each(call, &deletions).await?;
    let repeated = deletions.iter().flat_map(|one| [&one.key].into_iter().chain(&one.version));
    call.reserve_answer(&body, repeated.map(String::as_str))?;
    drop(body);
    let mut results: Vec<Option<Deleted>> = deletions.iter().map(|_| None).collect();
    let mut running: JoinSet<(usize, Deleted)> = JoinSet::new();
    for (at, (one, grant)) in deletions.iter().zip(grants).enumerate() {
        while running.len() >= DELETES_AT_ONCE {
            take_result(&mut running, &mut results).await;
        }
        let (store, one) = (call.store.clone(), one.clone());
        running.spawn(trace::within(trace::current(), async move { (at, delete_one(&store, grant, one).await) }));
    }
    while !running.is_empty() {
        take_result(&mut running, &mut results).await;
    }
    call.trace.end(Stage::Commit);
    results.iter().flatten().flat_map(|result| result.as_ref().err()).for_each(|error| {
        error.tell(call.trace.request_id());
    });
    for (one, result) in deletions.iter().zip(&results) {
        let (object, error) = ((call.head.bucket(), &*one.key), result.as_ref().and_then(|it| it.as_ref().err()));
        call.trace.audit(|record| record.handle_other("DeleteObject", object, one.version.as_deref(), error));
    }
    Ok(reply::xml(write_result(&deletions, results, is_quiet)))
}

async fn take_result(running: &mut JoinSet<(usize, Deleted)>, results: &mut [Option<Deleted>]) {
    // A task that panicked leaves its key without a result: that is reported as InternalError.
    if let Some(Ok((at, result))) = running.join_next().await {
        results[at] = Some(result);
    }
}

/// Authorises every key, and says whether its governance retention is bypassed. A caller of another account who may
/// delete none of them is refused as by any other operation.
async fn authorise_each(call: &mut Call<'_>, deletions: &[Deletion]) -> S3Result<Vec<S3Result<(Grant, bool)>>> {
    let mut grants = Vec::with_capacity(deletions.len());
    for one in deletions {
        // The length of a key bounds the time that patterns take to match it.
        let (version, is_too_long) = (one.version.as_deref(), one.key.len() > KEY_BYTES_MAX);
        let grant = match version.map(|text| version_id::parse("VersionId", text)).transpose() {
            _ if is_too_long => Err(Code::KeyTooLongError.into()),
            Err(_) => Err(Code::NoSuchVersion.into()),
            Ok(_) => call.access.each_key(Action::DeleteObject, &one.key, version, one.expectation.as_ref()).await,
        };
        grants.push(match grant {
            Ok(grant) if version.is_some() => bypasses(call, &grant, version).await.map(|bypass| (grant, bypass)),
            grant => grant.map(|grant| (grant, false)),
        });
        // A decision can take a millisecond.
        tokio::task::yield_now().await;
    }
    let is_denied = |grant: &S3Result<_>| grant.as_ref().is_err_and(|error| error.code() == Code::AccessDenied);
    let is_outsider = call.access.account() != call.access.bucket().map(|bucket| &*bucket.owner);
    if is_outsider && grants.iter().any(is_denied) && grants.iter().all(Result::is_err) {
        Err(Code::AccessDenied.into())
    } else if deletions.iter().any(|one| one.key.len() > KEY_BYTES_MAX) {
        // The answer would repeat it.
        Err(Code::KeyTooLongError.into())
    } else {
        Ok(grants)
    }
}

async fn delete_one(store: &Store, grant: S3Result<(Grant, bool)>, one: Deletion) -> Deleted {
    let (grant, bypass) = grant?;
    let version = one.version.map(|text| version_id::parse("VersionId", &text)).transpose()?;
    let command = DeleteObject {
        bucket: GRANTED_BUCKET,
        key: GRANTED_KEY,
        expectation: one.expectation,
        version,
        bypass,
        replica: None,
    };
    Ok(delete(store, &grant, command, None).await?.0)
}

fn read_document(body: &[u8]) -> S3Result<(Vec<Deletion>, bool)> {
    let root = parse(body, XmlLimits::LARGE)?;
    check_document(&root, &DELETE)?;
    let is_quiet = root.child_flag("Quiet")? == Some(true);
    let objects: Vec<&Element> = root.children.iter().filter(|child| child.name == "Object").collect();
    if objects.is_empty() || objects.len() > KEYS_MAX {
        return Err(S3Error::wrong_element("Object"));
    }
    let deletions = objects.into_iter().map(|object| {
        let key = object
            .child_text("Key")?
            .filter(|key| !key.is_empty())
            .ok_or_else(|| S3Error::wrong_element("Key"))?
            .to_owned();
        let expectation = object.child_text("ETag")?.map(conditions::matching).transpose()?;
        let version = object.child_text("VersionId")?.filter(|text| !text.is_empty()).map(|text| echo(text).to_owned());
        Ok(Deletion { key, expectation, version })
    });
    let (mut deletions, mut seen) = (deletions.collect::<S3Result<Vec<_>>>()?, BTreeSet::new());
    // A repeated entry counts once: it must not add a second delete marker.
    deletions.retain(|one| {
        seen.insert((one.key.clone(), one.version.clone(), one.expectation.as_ref().map(|wanted| wanted.etag.clone())))
    });
    Ok((deletions, is_quiet))
}

fn write_result(deletions: &[Deletion], results: Vec<Option<Deleted>>, is_quiet: bool) -> Writer {
    let mut xml = Writer::document(200 + deletions.len() * 80);
    xml.root("DeleteResult");
    for (one, result) in deletions.iter().zip(results) {
        let result = result.unwrap_or_else(|| Err(Code::InternalError.into()));
        let name = match result {
            Ok(_) if is_quiet => continue,
            Ok(_) => "Deleted",
            Err(_) => "Error",
        };
        xml.open(name);
        xml.text("Key", &one.key);
        if let Some(version) = &one.version {
            xml.text("VersionId", version);
        }
        match result {
            Ok(Some(Removal { version, marker: true })) => {
                xml.flag("DeleteMarker", true);
                xml.text("DeleteMarkerVersionId", &version_id::show(version));
            }
            Ok(_) => {}
            Err(error) => {
                xml.text("Code", error.code().name());
                xml.text("Message", error.message());
            }
        }
        xml.close(name);
    }
    xml.close("DeleteResult");
    xml
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn d2_more_than_a_thousand_keys_are_malformed() {
        let body = |count: usize| {
            let objects = (0..count).map(|key| format!("<Object><Key>{key}</Key></Object>"));
            format!("<Delete>{}</Delete>", String::from_iter(objects))
        };
        assert_eq!(read_document(body(1000).as_bytes()).expect("allowed").0.len(), 1000);
        for count in [0, 1001] {
            assert_eq!(read_document(body(count).as_bytes()).expect_err("refused").code(), Code::MalformedXML);
        }
    }

    #[test]
    fn d3_keys_survive_xml_exactly() {
        let body = b"<Delete><Object><Key> a&#13;\n&amp; </Key></Object><Quiet>true</Quiet></Delete>";
        let (deletions, is_quiet) = read_document(body).expect("well-formed");
        assert_eq!(deletions[0].key, " a\r\n& ");
        assert!(is_quiet);
    }

    #[test]
    fn unknown_elements_are_refused_by_name() {
        let error =
            read_document(b"<Delete><Object><Key>k</Key><Size>1</Size></Object></Delete>").expect_err("refused");
        assert_eq!(error.code(), Code::NotImplemented);
        assert!(error.to_string().contains("Size"));
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(256))]

        #[test]
        fn any_document_is_read_or_refused_cleanly(noise in "(<Delete>|<Object>|<Key>|</Key>|</Object>|</Delete>|a|&amp;|&#13;|<Quiet>true</Quiet>){0,12}") {
            let _ = read_document(noise.as_bytes());
        }
    }
}
