//! The file with a cluster's founding record: the first cluster map and the first access key, which every founding
//! voter proposes.

use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_local::files;
use plinth_protocol::meta::Founding;
use plinth_protocol::wire::{Wire, WireError};
use std::path::Path;

/// Version byte in front of the founding record.
const FOUNDING_VERSION: u8 = 1;

/// Reads the founding record that `plinth init` wrote.
pub fn read(file: &Path) -> Result<Founding, Error> {
    let bytes = files::read_secret(file).map_err(|error| file_error(file, error))?;
    let wrong = |code, what: &str| Error::new(code, format!("{}: {what}", file.display()));
    match decode(&bytes) {
        Some(Ok(founding)) => Ok(founding),
        Some(Err(error)) => Err(wrong(ErrorCode::FoundingDamaged, &error.to_string())),
        None => Err(wrong(ErrorCode::FoundingVersion, "unknown version")),
    }
}

/// A founding record's file: a version byte, then the record.
pub fn encode(founding: &Founding) -> Vec<u8> {
    let mut file = vec![FOUNDING_VERSION];
    founding.encode(&mut file);
    file
}

/// Reads such a file's bytes; `None` where the version is another.
fn decode(file: &[u8]) -> Option<Result<Founding, WireError>> {
    let record = file.strip_prefix(&[FOUNDING_VERSION])?;
    Some(Founding::decode(record))
}

#[cfg(test)]
mod tests {
    use super::*;

    // Reads a file of the project.
    #[allow(clippy::disallowed_methods)]
    #[test]
    fn the_founding_file_is_that_of_the_golden_file() {
        let member = std::env::var("CARGO_MANIFEST_DIR").expect("cargo tells its tests");
        let golden = std::fs::read_to_string(format!("{member}/../../tests/format/founding_record.hex")).unwrap();
        let digits = golden.split_whitespace().nth(1).expect("a name and its bytes");
        let file = plinth_tests::from_hex(digits);
        let founding = decode(&file).expect("a known version").expect("a founding record");
        assert_eq!(encode(&founding), file);
        let mut later = file;
        later[0] += 1;
        assert!(decode(&later).is_none(), "a later version is not guessed at");
    }
}
