//! The file format of the stripe rows of a stopped metadata node. `plinth fsck --stripes` writes it, and an offline
//! census reads it.
//!
//! | bytes | content                                                                                  |
//! |-------|------------------------------------------------------------------------------------------|
//! | 17    | `plinth-stripes 1` and a line feed: the version                                          |
//! | 4     | length of a `Reply`: first the map, then pages of buckets, then pages of stripes; 0 ends the file |
//! | n     | the reply                                                                                |
//! | 4     | CRC-32 of all lengths and replies so far                                                 |
//!
//! The last three repeat. Integers are little-endian. Golden file: `tests/format/stripe_file.txt`.

use plinth_protocol::meta::Reply;
use plinth_protocol::wire::Wire;
use std::io::{self, Read, Write};

/// How a file begins.
const MAGIC: &[u8; 17] = b"plinth-stripes 1\n";
/// Longest reply in bytes.
const REPLY_BYTES_MAX: u32 = 64 << 20;

/// A file that is being written.
pub struct StripeFileWriter<W> {
    out: W,
    checksum: crc32fast::Hasher,
}

impl<W: Write> StripeFileWriter<W> {
    /// Begins a file.
    pub fn begin(mut out: W) -> io::Result<Self> {
        out.write_all(MAGIC)?;
        Ok(StripeFileWriter { out, checksum: crc32fast::Hasher::new() })
    }

    /// Adds a reply.
    pub fn add(&mut self, reply: &Reply) -> io::Result<()> {
        self.write(&reply.to_wire())
    }

    /// Ends the file. Without this, it counts as cut short.
    pub fn finish(mut self) -> io::Result<()> {
        self.write(&[])
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let length = u32::try_from(bytes.len()).ok().filter(|length| *length <= REPLY_BYTES_MAX);
        let length = length.ok_or_else(|| io::Error::other("a page of rows is too long"))?;
        for part in [&length.to_le_bytes()[..], bytes] {
            self.checksum.update(part);
            self.out.write_all(part)?;
        }
        self.out.write_all(&self.checksum.clone().finalize().to_le_bytes())
    }
}

/// A file that is being read. Errors say what is wrong with it.
pub(super) struct StripeFile<R> {
    input: R,
    checksum: crc32fast::Hasher,
}

impl<R: Read> StripeFile<R> {
    pub(super) fn open(input: R) -> Result<Self, String> {
        let mut file = StripeFile { input, checksum: crc32fast::Hasher::new() };
        match &file.bytes()? {
            MAGIC => Ok(file),
            _ => Err("it was not written by `plinth fsck --stripes` of this version".to_owned()),
        }
    }

    /// Returns the next reply; none at the end.
    pub(super) fn read(&mut self) -> Result<Option<Reply>, String> {
        let changed = || "its checksum does not match: it was changed or damaged".to_owned();
        let length = u32::from_le_bytes(self.bytes()?);
        if length > REPLY_BYTES_MAX {
            return Err(changed());
        }
        let mut reply = vec![0; length as usize];
        self.input.read_exact(&mut reply).map_err(|error| unreadable(&error))?;
        self.checksum.update(&length.to_le_bytes());
        self.checksum.update(&reply);
        if u32::from_le_bytes(self.bytes()?) != self.checksum.clone().finalize() {
            return Err(changed());
        }
        if length > 0 {
            return Reply::decode(&reply).map(Some).map_err(|error| format!("it is not understood: {error}"));
        }
        match self.input.read(&mut [0]).map_err(|error| unreadable(&error))? {
            0 => Ok(None),
            _ => Err("something follows its end".to_owned()),
        }
    }

    fn bytes<const N: usize>(&mut self) -> Result<[u8; N], String> {
        let mut bytes = [0; N];
        self.input.read_exact(&mut bytes).map_err(|error| unreadable(&error))?;
        Ok(bytes)
    }
}

fn unreadable(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => "it is cut short".to_owned(),
        _ => format!("it can't be read: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::census::fragment_list::golden;
    use plinth_protocol::meta::StripesPage;

    fn read(bytes: &[u8]) -> Result<Vec<Reply>, String> {
        let mut file = StripeFile::open(bytes)?;
        std::iter::from_fn(|| file.read().transpose()).collect()
    }

    #[test]
    fn a_stripe_file_is_read_back_unless_it_was_changed() {
        let (mut bytes, replies) = (Vec::new(), vec![Reply::Stripes(StripesPage { rows: vec![], next: None }); 2]);
        let mut writer = StripeFileWriter::begin(&mut bytes).unwrap();
        replies.iter().for_each(|reply| writer.add(reply).unwrap());
        writer.finish().unwrap();
        assert_eq!(read(&bytes), Ok(replies));
        golden::assert_golden("stripe_file.txt", &format!("{}\n", bytes.escape_ascii()));
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(read(&changed).is_err() && read(&bytes[..at]).is_err(), "byte {at}");
        }
        assert!(read(&bytes.repeat(2)).is_err());
    }
}
