//! `plinth census compare`, the census of a stopped cluster from files that `plinth fsck` wrote; and the signatures of
//! those files.
//!
//! The files' own checksums detect only accidents. An attacker who changes a file can recompute them, but not its
//! signature: `FILE.hmac` holds the 32 bytes of the file's HMAC-SHA-256, under a secret of the operator's.

use crate::answers;
use aws_lc_rs::{constant_time, hmac};
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode, Exit, file_error};
use plinth_jobs::census::offline;
use plinth_local::files;
use std::io::{self, BufRead, Read};
use std::path::{Path, PathBuf};

/// Shortest secret in bytes.
const SECRET_BYTES_MIN: usize = 32;

/// The secret that the files of one census are signed with.
pub struct CensusKey(hmac::Key);

impl CensusKey {
    /// Reads the secret from a file that only its owner may read.
    pub fn load(file: &Path) -> Result<CensusKey, Error> {
        let unusable = |why: String| Error::new(ErrorCode::Secrets, format!("{}: {why}", file.display()));
        let secret = files::read_secret(file).map_err(|error| unusable(error.to_string()))?;
        if secret.len() < SECRET_BYTES_MIN {
            return Err(unusable(format!("a secret has at least {SECRET_BYTES_MIN} bytes")));
        }
        Ok(CensusKey(hmac::Key::new(hmac::HMAC_SHA256, &secret)))
    }

    /// Writes the signature of a file beside it.
    pub fn sign(&self, file: &Path) -> Result<(), Error> {
        let written = self.tag(file).and_then(|tag| files::write_public(&signature_of(file), tag.as_ref()));
        written.map_err(|error| file_error(file, error))
    }

    fn verify(&self, file: &Path) -> Result<(), String> {
        let mut signature = [0; 32];
        let read = files::reader(&signature_of(file)).and_then(|mut input| input.read_exact(&mut signature));
        read.map_err(|error| format!("its signature can't be read: {error}"))?;
        let tag = self.tag(file).map_err(|error| format!("it can't be read: {error}"))?;
        constant_time::verify_slices_are_equal(tag.as_ref(), &signature)
            .map_err(|_| "its signature does not match: it was changed, or signed with another secret".to_owned())
    }

    fn tag(&self, file: &Path) -> io::Result<hmac::Tag> {
        let (mut input, mut context) = (files::reader(file)?, hmac::Context::with_key(&self.0));
        while !input.fill_buf()?.is_empty() {
            context.update(input.buffer());
            input.consume(input.buffer().len());
        }
        Ok(context.sign())
    }
}

fn signature_of(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(".hmac");
    name.into()
}

/// Compares the stripes of metadata nodes with the fragments of disks. Exits with 8 unless every stripe is whole.
pub fn compare(stripes: &[PathBuf], lists: &[PathBuf], key_file: Option<&Path>) -> Result<Report, Error> {
    let refused = |text: String| Error::new(ErrorCode::CensusFile, text);
    let key = key_file.map(CensusKey::load).transpose()?;
    for file in lists.iter().chain(stripes) {
        let verified = match &key {
            Some(key) => key.verify(file),
            None if files::exists(&signature_of(file)) => Err("it is signed: name the secret with --key-file".into()),
            None => Ok(()),
        };
        verified.map_err(|why| refused(format!("{} is refused: {why}", file.display())))?;
    }
    let report = offline::compare(stripes, lists, offline::PART_FRAGMENTS_MAX, files::reader).map_err(refused)?;
    let (whole, text) = (report.is_whole(), report.to_string());
    let exit = if whole { Exit::Done } else { Exit::Problem };
    Ok(Report { exit, ..Report::of(answers::OfflineCensus { report, whole }, text) })
}
