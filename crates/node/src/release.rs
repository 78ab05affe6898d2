//! Checks that a program is of a signed release, before an upgrade runs it.
//!
//! A release has a list of checksums, signed by `ssh-keygen -Y sign` with an Ed25519 key. The signature's form is that of
//! OpenSSH's PROTOCOL.sshsig.

use aws_lc_rs::digest::{self, SHA256, SHA512};
use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use base64::prelude::{BASE64_STANDARD, Engine};
use plinth_local::files;
use std::io::BufRead;
use std::path::{Path, PathBuf};

/// Where a node looks for the checksums. Their signature has the same name with `.sig`.
const CHECKSUMS_FILE: &str = "/etc/plinth/SHA256SUMS";
/// Keeps a signature that the key has made for something else from counting.
const NAMESPACE: &[u8] = b"plinth-release";
const MAGIC: &[u8] = b"SSHSIG";

/// What a node demands of a program that replaces its own.
#[derive(Debug, Clone)]
pub struct Demand {
    key: Option<String>,
    checksums: PathBuf,
}

/// Splits SSH's strings: each has four bytes of length before it.
fn strings<const COUNT: usize>(mut bytes: &[u8]) -> Option<[&[u8]; COUNT]> {
    let mut found = [&[][..]; COUNT];
    for string in &mut found {
        let (length, rest) = bytes.split_first_chunk()?;
        (*string, bytes) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    }
    bytes.is_empty().then_some(found)
}

/// Reads a public key as its `.pub` file has it.
pub fn read_key(line: &str) -> Option<Vec<u8>> {
    let blob = BASE64_STANDARD.decode(line.split_whitespace().nth(1)?).ok()?;
    let [b"ssh-ed25519", key] = strings(&blob)? else { return None };
    Some(key.to_vec())
}

fn verify(key: &[u8], message: &[u8], armored: &str) -> Option<()> {
    let text: String = armored.lines().filter(|line| !line.starts_with("-----")).collect();
    let blob = BASE64_STANDARD.decode(text).ok()?;
    let [_, _, reserved, hash, signature] = strings(blob.strip_prefix(MAGIC)?.strip_prefix(&[0, 0, 0, 1])?)?;
    let [_, signature] = strings(signature)?;
    let digest = digest::digest(if hash == b"sha256" { &SHA256 } else { &SHA512 }, message);
    let mut signed = MAGIC.to_vec();
    for string in [NAMESPACE, reserved, hash, digest.as_ref()] {
        signed.extend((string.len() as u32).to_be_bytes().iter().chain(string));
    }
    UnparsedPublicKey::new(&ED25519, key).verify(&signed, signature).ok()
}

fn checksum(file: &Path) -> std::io::Result<String> {
    let (mut reader, mut sum) = (files::reader(file)?, digest::Context::new(&SHA256));
    while let bytes @ [_, ..] = reader.fill_buf()? {
        sum.update(bytes);
        let count = bytes.len();
        reader.consume(count);
    }
    Ok(sum.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect())
}

impl Demand {
    /// Returns the demand of a node that has a release key, or whose cluster enforces a profile.
    pub fn of(key: Option<String>, named: Option<PathBuf>, is_enforced: bool) -> Option<Demand> {
        let key = key.filter(|key| !key.is_empty());
        (is_enforced || key.is_some())
            .then(|| Demand { key, checksums: named.unwrap_or_else(|| CHECKSUMS_FILE.into()) })
    }

    /// Says why a program is not of a signed release. Blocks.
    pub fn check(&self, program: &Path) -> Result<(), String> {
        let key = self.key.as_deref().and_then(read_key);
        let key = key.ok_or("the enforced profile takes only signed programs: set security.release_key")?;
        let read = |file: &Path| {
            files::read_verbatim(file).map_err(|error| format!("it is not signed: {}: {error}", file.display()))
        };
        let (list, signature) = (read(&self.checksums)?, read(&self.checksums.with_added_extension("sig"))?);
        let name = self.checksums.display();
        verify(&key, list.as_bytes(), &signature)
            .ok_or_else(|| format!("{name} is not signed by security.release_key"))?;
        let line = format!("{}  plinth", checksum(program).map_err(|error| error.to_string())?);
        if list.lines().any(|listed| listed == line) {
            Ok(())
        } else {
            Err(format!("it is not the program that {name} names"))
        }
    }
}
