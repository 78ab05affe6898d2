//! Reads temporary credentials for S3 targets from a file that another program keeps up to date.
//!
//! The key's id, its secret and its session token change together, so one file holds all three. It has the JSON that
//! `aws configure export-credentials` or `aws sts assume-role` prints.

use plinth_local::files;
use plinth_remote::{Credentials, Settings};
use serde::Deserialize;
use std::io;
use std::path::Path;
use std::sync::Arc;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Key {
    access_key_id: String,
    secret_access_key: String,
    session_token: Option<String>,
}

#[derive(Deserialize)]
#[serde(untagged, rename_all_fields = "PascalCase")]
enum Document {
    Bare(Key),
    OfSts { credentials: Key },
}

/// Returns the settings of an endpoint whose requests are signed with the key that is in the file at their time.
pub fn settings(url: &str, file: &Path) -> io::Result<Settings> {
    let (credentials, file) = (read(file)?, file.to_owned());
    let renewal = move || {
        let warn = |error: &io::Error| {
            tracing::warn!(event = "credentials_unreadable", file = %file.display(), %error, "the last key stays in use");
        };
        read(&file).inspect_err(warn).ok()
    };
    Ok(Settings { credentials, renewal: Some(Arc::new(renewal)), ..Settings::new(url, "", "") })
}

fn read(file: &Path) -> io::Result<Credentials> {
    let invalid = "it must hold JSON with AccessKeyId, SecretAccessKey and SessionToken";
    parse(files::read_secret_text(file)?.as_bytes()).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, invalid))
}

/// The parser's own error is dropped, because it may quote a secret.
fn parse(json: &[u8]) -> Option<Credentials> {
    let (Document::Bare(key) | Document::OfSts { credentials: key }) = serde_json::from_slice(json).ok()?;
    let session_token = key.session_token.filter(|token| !token.is_empty());
    let is_word = |text: &String| !text.is_empty() && !text.contains(char::is_control);
    let is_whole = [&key.access_key_id, &key.secret_access_key].into_iter().chain(&session_token).all(is_word);
    is_whole.then(|| Credentials {
        access_key: key.access_key_id,
        secret_key: key.secret_access_key.into(),
        session_token: session_token.map(Into::into),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_documents_of_aws_are_read_and_incomplete_ones_are_not() {
        let token = |json: &str| parse(json.as_bytes()).map(|key| key.session_token.map(|token| token.to_string()));
        let key = r#""AccessKeyId": "id", "SecretAccessKey": "secret""#;
        assert_eq!(token(&format!(r#"{{"Version": 1, {key}, "SessionToken": "t"}}"#)), Some(Some("t".into())));
        assert_eq!(token(&format!(r#"{{"Credentials": {{{key}, "SessionToken": "t"}}}}"#)), Some(Some("t".into())));
        assert_eq!(token(&format!("{{{key}}}")), Some(None));
        for json in
            ["", r#"{"AccessKeyId": "id"}"#, &format!("{{{key}"), &format!(r#"{{{key}, "SessionToken": "\n"}}"#)]
        {
            assert_eq!(token(json), None, "{json}");
        }
    }
}
