//! Parses the credential files that `plinth key import` accepts, such as those of AWS and MinIO.

use super::calls::invalid;
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_iam::session::is_session_id;
use plinth_local::{files, typed_text};
use plinth_protocol::meta::{ACCESS_KEY_ID_BYTES_MAX, is_access_key_id};
use std::collections::BTreeMap;
use std::io::{IsTerminal, Read};
use std::ops::RangeInclusive;
use std::path::Path;
use zeroize::Zeroizing;

/// Lengths of a secret in bytes. MinIO's shortest has 8.
const SECRET_BYTES: RangeInclusive<usize> = 8..=128;
/// Most bytes that are read from standard input.
const INPUT_BYTES_MAX: usize = 64 << 10;

/// The names of AWS, of MinIO and of `key create`, in lower case and without underlines.
const ID_NAMES: [&str; 3] = ["awsaccesskeyid", "accesskeyid", "accesskey"];
const SECRET_NAMES: [&str; 3] = ["awssecretaccesskey", "secretaccesskey", "secretkey"];
const TOKEN_NAMES: [&str; 2] = ["awssessiontoken", "sessiontoken"];

const FORMS: &str = "expected one key: its id and its secret on two lines, JSON with accessKey and secretKey, or \
                     lines that set aws_access_key_id and aws_secret_access_key";

type Secret = Zeroizing<String>;

/// Reads an id and its secret from a file, or else from standard input.
pub(super) fn read(file: Option<&Path>) -> Result<(String, Secret), Error> {
    parse(&input(file)?).map_err(invalid)
}

fn input(file: Option<&Path>) -> Result<Secret, Error> {
    if let Some(file) = file.filter(|file| *file != Path::new("-")) {
        return files::read_secret_text(file).map_err(|error| file_error(file, error));
    }
    if std::io::stdin().is_terminal() {
        let text = "name the key's file with --file, or pipe it in: a terminal would show the secret";
        return Err(Error::new(ErrorCode::CommandLine, text));
    }
    let mut bytes = Zeroizing::new(Vec::with_capacity(INPUT_BYTES_MAX + 1));
    match std::io::stdin().take(INPUT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes) {
        Ok(count) if count > INPUT_BYTES_MAX => Err(invalid(FORMS)),
        read => {
            read.and_then(|_| typed_text::lines(&bytes)).map_err(|error| file_error(Path::new("standard input"), error))
        }
    }
}

/// Returns the id and the secret. No error quotes the text: any part of it may be the secret.
fn parse(text: &str) -> Result<(String, Secret), String> {
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let (id, secret) = match lines[..] {
        [first, ..] if first.starts_with('{') => named(members(text)?)?,
        [id, secret] if !id.contains('=') => (id.to_owned(), secret.to_owned().into()),
        _ => {
            let (id, secret) = named(lines.into_iter().filter_map(assignment).collect())?;
            // The line may go on with a comment or another variable, which must not become part of the secret.
            if secret.contains(char::is_whitespace) {
                return Err("the line of the secret has a blank in its value: remove the rest, or use JSON".into());
            }
            (id, secret)
        }
    };
    if !is_access_key_id(&id) {
        return Err(format!("an access key id has 1 to {ACCESS_KEY_ID_BYTES_MAX} ASCII letters, digits and - _ . @"));
    }
    if is_session_id(&id) {
        return Err("the id has the form of a session's, and a session can't be imported".into());
    }
    if !SECRET_BYTES.contains(&secret.len()) || secret.contains(char::is_control) {
        let (min, max) = SECRET_BYTES.into_inner();
        return Err(format!("a secret has {min} to {max} bytes, and no control characters"));
    }
    Ok((id, secret))
}

fn members(text: &str) -> Result<Vec<(String, Secret)>, String> {
    let members: BTreeMap<String, serde_json::Value> = serde_json::from_str(text)
        .map_err(|error| format!("line {} is not part of one JSON object; {FORMS}", error.line()))?;
    let texts = members.into_iter().filter_map(|(name, value)| match value {
        serde_json::Value::String(text) => Some((name, text.into())),
        _ => None,
    });
    Ok(texts.collect())
}

/// Reads a line of AWS's credentials file, or of a shell.
fn assignment(line: &str) -> Option<(String, Secret)> {
    let (name, value) = line.strip_prefix("export ").unwrap_or(line).split_once('=')?;
    let value = value.trim();
    let unquoted = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
    Some((name.trim().to_owned(), unquoted.unwrap_or(value).to_owned().into()))
}

fn named(values: Vec<(String, Secret)>) -> Result<(String, Secret), String> {
    let all = |names: &[&str]| -> Vec<&Secret> {
        let is_named = |name: &str| names.contains(&name.to_lowercase().replace('_', "").as_str());
        values.iter().filter(|(name, value)| is_named(name) && !value.is_empty()).map(|(_, value)| value).collect()
    };
    match (&all(&ID_NAMES)[..], &all(&SECRET_NAMES)[..]) {
        _ if !all(&TOKEN_NAMES).is_empty() => {
            Err("the key has a session token, and a session can't be imported".into())
        }
        ([id], [secret]) => Ok((id.to_string(), (*secret).clone())),
        _ => Err(FORMS.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_read_in_the_forms_that_other_programs_write() {
        for text in [
            "ann@x.vn\nse/c+ret==\n",
            r#"{"url": "http://localhost", "accessKey": "ann@x.vn", "secretKey": "se/c+ret==", "sessionToken": ""}"#,
            "{\n\"AccessKeyId\": \"ann@x.vn\", \"SecretAccessKey\": \"se/c+ret==\", \"Version\": 1}",
            r#"{"access_key": "ann@x.vn", "secret_key": "se/c+ret==", "expires": null}"#,
            "[default]\n# aws_access_key_id = old\naws_secret_access_key = se/c+ret==\naws_access_key_id = ann@x.vn\n",
            "export AWS_ACCESS_KEY_ID=\"ann@x.vn\"\nexport AWS_SECRET_ACCESS_KEY='se/c+ret=='\n",
        ] {
            assert_eq!(parse(text), Ok(("ann@x.vn".into(), "se/c+ret==".to_owned().into())), "{text}");
        }
        assert_eq!(*parse(r#"{"accessKey": "ann", "secretKey": " pass word "}"#).unwrap().1, " pass word ");
    }

    #[test]
    fn a_refusal_names_its_cause_and_never_the_secret() {
        let pair = "aws_access_key_id=ann\naws_secret_access_key=canary-canary\n";
        for (text, cause) in [
            (String::new(), "expected one key"),
            ("canary-canary".into(), "expected one key"),
            (pair.repeat(2), "expected one key"),
            (pair.replace("y-c", "y # c"), "blank"),
            (format!("{pair}aws_session_token=canary"), "session token"),
            ("{\"accessKey\": \"ann\",\n\"secretKey\": canary}".into(), "line 2"),
            ("canary/canary\nann".into(), "an access key id has"),
            ("PLSAAAAAAAAAAAAAAAAA\ncanary-canary".into(), "a session's"),
            ("ann\ncanary".into(), "8 to 128"),
            (format!("ann\n{}", "canary".repeat(22)), "8 to 128"),
        ] {
            let error = parse(&text).unwrap_err();
            assert!(error.contains(cause) && !error.contains("canary"), "{text}: {error}");
        }
    }
}
