//! Reads `multipart/form-data` (RFC 7578) as it arrives, without I/O: the fields into memory, the file piece by piece.

use bytes::{Buf as _, Bytes};
use memchr::memmem;
use std::ops::RangeInclusive;

use super::fields::{FIELDS_BYTES_MAX, Meaning, meaning, too_long};
use crate::error::{Code, S3Error, S3Result};

/// Longest boundary (RFC 2046).
const BOUNDARY_BYTES_MAX: usize = 70;

fn malformed() -> S3Error {
    Code::MalformedPOSTRequest.into()
}

fn not_one_file() -> S3Error {
    S3Error::argument("file", "", "POST requires exactly one file upload per request.")
}

/// Returns a parameter of a header's value, such as `b` of `a; b="c"`.
fn parameter(value: &str, wanted: &str) -> Option<String> {
    let mut rest = value.split_once(';')?.1;
    loop {
        let (name, after) = rest.split_once('=')?;
        let after = after.trim_start();
        let (text, after) = match after.strip_prefix('"') {
            Some(quoted) => {
                // Other backslashes stay: browsers don't escape those of a path.
                let (end, _) = quoted.match_indices('"').find(|(at, _)| !quoted[..*at].ends_with('\\'))?;
                (quoted[..end].replace("\\\"", "\""), &quoted[end + 1..])
            }
            None => (after.split(';').next()?.trim_end().to_owned(), after),
        };
        if name.trim().eq_ignore_ascii_case(wanted) {
            return Some(text);
        }
        rest = after.split_once(';')?.1;
    }
}

/// Where the fields of a form end.
#[derive(Debug)]
pub(crate) enum Stop {
    /// At the first byte of the file, which has this name.
    File(String),
    /// At the last boundary.
    End,
}

#[derive(Debug)]
enum Within {
    /// The value of the field with this name, or what stands before the first boundary.
    Value(Option<String>),
    /// The headers of a part, from the end of its boundary on.
    Headers,
}

/// Reads fields, up to [`FIELDS_BYTES_MAX`].
#[derive(Debug)]
pub(crate) struct FieldReader {
    /// What ends a part: a line break, two hyphens and the boundary.
    delimiter: Vec<u8>,
    buffer: Vec<u8>,
    /// Bytes of the buffer that have been read.
    at: usize,
    within: Within,
    /// Names in lower case, and values.
    pub fields: Vec<(String, Vec<u8>)>,
}

impl FieldReader {
    /// Begins a body of this `Content-Type`.
    ///
    /// # Errors
    /// `PreconditionFailed` for another media type, `MalformedPOSTRequest` without a boundary.
    pub fn new(content_type: &str) -> S3Result<Self> {
        if !content_type.split(';').next().unwrap_or_default().trim().eq_ignore_ascii_case("multipart/form-data") {
            let condition = "Bucket POST must be of the enclosure-type multipart/form-data";
            return Err(S3Error::from(Code::PreconditionFailed).element("Condition", condition));
        }
        let boundary =
            parameter(content_type, "boundary").filter(|text| (1..=BOUNDARY_BYTES_MAX).contains(&text.len()));
        let delimiter = format!("\r\n--{}", boundary.ok_or_else(malformed)?).into_bytes();
        // The first boundary needs no line break before it.
        Ok(FieldReader { delimiter, buffer: b"\r\n".to_vec(), at: 0, within: Within::Value(None), fields: Vec::new() })
    }

    /// Takes what it needs from the front of `bytes`: all of them, unless the fields end there.
    ///
    /// # Errors
    /// `MalformedPOSTRequest`, `MaxPostPreDataLengthExceededError`.
    pub fn handle_bytes(&mut self, bytes: &mut Bytes) -> S3Result<Option<Stop>> {
        let before = self.buffer.len();
        let taken = bytes.len().min(FIELDS_BYTES_MAX + 2 - before);
        self.buffer.extend_from_slice(&bytes[..taken]);
        let stop = self.read()?;
        bytes.advance(if stop.is_some() { self.at - before } else { taken });
        if stop.is_none() && !bytes.is_empty() { Err(too_long()) } else { Ok(stop) }
    }

    fn read(&mut self) -> S3Result<Option<Stop>> {
        loop {
            let rest = &self.buffer[self.at..];
            match &mut self.within {
                Within::Value(name) => {
                    let Some(end) = memmem::find(rest, &self.delimiter) else { return Ok(None) };
                    self.fields.extend(name.take().map(|name| (name, rest[..end].to_vec())));
                    (self.at, self.within) = (self.at + end + self.delimiter.len(), Within::Headers);
                }
                Within::Headers if rest.starts_with(b"--") => {
                    self.at += 2;
                    return Ok(Some(Stop::End));
                }
                Within::Headers => {
                    let Some(end) = memmem::find(rest, b"\r\n\r\n") else { return Ok(None) };
                    let headers = String::from_utf8_lossy(&rest[..end]);
                    let disposition = disposition(&headers).ok_or_else(malformed)?;
                    let name = parameter(disposition, "name").ok_or_else(malformed)?.to_ascii_lowercase();
                    self.at += end + 4;
                    if name == "file" {
                        return Ok(Some(Stop::File(parameter(disposition, "filename").unwrap_or_default())));
                    }
                    self.within = Within::Value(Some(name));
                }
            }
        }
    }

    /// Returns the reader of the file, of whose body `first` has come and `left_bytes` are left, those included.
    pub fn file(&self, first: Bytes, left_bytes: u64) -> File {
        File {
            delimiter: self.delimiter.clone(),
            pending: first,
            bytes_max: left_bytes.saturating_sub(self.delimiter.len() as u64 + 2),
            allowed: 0..=u64::MAX,
            size_bytes: 0,
            after: None,
        }
    }
}

/// Returns the `Content-Disposition` among the lines that follow a boundary.
fn disposition(headers: &str) -> Option<&str> {
    let mut lines = headers.split("\r\n");
    lines.next().filter(|padding| padding.trim().is_empty())?;
    let mut found = None;
    for line in lines {
        let (name, value) = line.split_once(':')?;
        // Such a part would be stored in its transfer form.
        let is_encoded = name.eq_ignore_ascii_case("content-transfer-encoding")
            && !["binary", "8bit", "7bit"].iter().any(|plain| value.trim().eq_ignore_ascii_case(plain));
        if is_encoded || name.eq_ignore_ascii_case("content-disposition") && found.replace(value).is_some() {
            return None;
        }
    }
    found
}

/// Reads the file of a form, whose size is known only at its end.
pub(crate) struct File {
    delimiter: Vec<u8>,
    /// What has come and has not been passed on.
    pending: Bytes,
    bytes_max: u64,
    allowed: RangeInclusive<u64>,
    size_bytes: u64,
    /// What follows the file's delimiter, once that has come.
    after: Option<Vec<u8>>,
}

impl File {
    /// Returns the sizes that the length of the body leaves possible. The usual one is 2 less than the largest.
    pub fn possible_bytes(&self) -> RangeInclusive<u64> {
        self.bytes_max.saturating_sub(FIELDS_BYTES_MAX as u64)..=self.bytes_max
    }

    /// Restricts the size.
    ///
    /// # Errors
    /// `EntityTooLarge` if it is certain already.
    pub fn allow(&mut self, bytes: RangeInclusive<u64>) -> S3Result<()> {
        self.allowed = bytes;
        self.check_not_above(*self.possible_bytes().start())
    }

    fn check_not_above(&self, size_bytes: u64) -> S3Result<()> {
        if size_bytes <= *self.allowed.end() {
            return Ok(());
        }
        Err(S3Error::from(Code::EntityTooLarge)
            .element("ProposedSize", size_bytes.to_string())
            .element("MaxSizeAllowed", self.allowed.end().to_string()))
    }

    /// Takes the next bytes of the body, once [`File::poll_piece`] has no more.
    pub fn handle_bytes(&mut self, bytes: Bytes) {
        self.pending = if self.pending.is_empty() { bytes } else { [&self.pending[..], &bytes[..]].concat().into() };
    }

    /// Returns the next bytes that are certain to belong to the file.
    ///
    /// # Errors
    /// `EntityTooLarge`; `MalformedPOSTRequest` if too much follows the file.
    pub fn poll_piece(&mut self) -> S3Result<Option<Bytes>> {
        let mut piece = Bytes::new();
        if self.after.is_none() {
            let found = memmem::find(&self.pending, &self.delimiter);
            piece = self.pending.split_to(found.unwrap_or_else(|| self.undecided_from()));
            if found.is_some() {
                self.pending.advance(self.delimiter.len());
                self.after = Some(Vec::new());
            }
        }
        match &mut self.after {
            Some(after) if after.len() + self.pending.len() > FIELDS_BYTES_MAX => return Err(malformed()),
            Some(after) => after.extend_from_slice(&std::mem::take(&mut self.pending)),
            // A copy, so that a few bytes don't keep a whole buffer of the connection.
            None => self.pending = Bytes::copy_from_slice(&self.pending),
        }
        self.size_bytes += piece.len() as u64;
        self.check_not_above(self.size_bytes)?;
        Ok(Some(piece).filter(|piece| !piece.is_empty()))
    }

    /// Returns where the pending bytes end with the beginning of a delimiter, or their length.
    fn undecided_from(&self) -> usize {
        let length = self.pending.len();
        let mut starts = length.saturating_sub(self.delimiter.len())..length;
        starts.find(|start| self.delimiter.starts_with(&self.pending[*start..])).unwrap_or(length)
    }

    /// Checks the form at the end of its body. Fields may follow the file, as its submit button does, if they mean nothing.
    ///
    /// # Errors
    /// `MalformedPOSTRequest`, `InvalidArgument`, `EntityTooSmall`.
    pub fn finish(&mut self) -> S3Result<()> {
        let mut after = Bytes::from(self.after.take().ok_or_else(malformed)?);
        let delimiter = self.delimiter.clone();
        let mut reader =
            FieldReader { delimiter, buffer: Vec::new(), at: 0, within: Within::Headers, fields: Vec::new() };
        if let Stop::File(_) = reader.handle_bytes(&mut after)?.ok_or_else(malformed)? {
            return Err(not_one_file());
        }
        let counts = |name: &str| !matches!(meaning(name), Meaning::Ignored | Meaning::Foreign);
        if let Some((name, _)) = reader.fields.iter().find(|(name, _)| counts(name)) {
            return Err(S3Error::argument(name, "", "The field has to stand before the file."));
        }
        if self.size_bytes < *self.allowed.start() {
            return Err(S3Error::from(Code::EntityTooSmall)
                .element("ProposedSize", self.size_bytes.to_string())
                .element("MinSizeAllowed", self.allowed.start().to_string()));
        }
        Ok(())
    }
}

impl Stop {
    /// Returns the name of the file.
    ///
    /// # Errors
    /// `InvalidArgument` if the form has none.
    pub fn filename(self) -> S3Result<String> {
        match self {
            Stop::File(name) => Ok(name),
            Stop::End => Err(not_one_file()),
        }
    }
}

/// Returns the fields and the file of a body that comes in pieces of a size. For tests and the fuzzer.
pub(crate) fn read_in_pieces(body: &[u8], step: usize) -> S3Result<(FieldReader, Vec<u8>)> {
    let mut reader = FieldReader::new("Multipart/Form-Data; charset=x; boundary=bb")?;
    let mut pieces = body.chunks(step).map(Bytes::copy_from_slice);
    let first = loop {
        let mut piece = pieces.next().ok_or_else(malformed)?;
        if let Some(stop) = reader.handle_bytes(&mut piece)? {
            stop.filename()?;
            break piece;
        }
    };
    let left_bytes = first.len() + pieces.clone().map(|piece| piece.len()).sum::<usize>();
    let (mut file, mut content) = (reader.file(first, left_bytes as u64), Vec::new());
    loop {
        while let Some(piece) = file.poll_piece()? {
            content.extend_from_slice(&piece);
        }
        let Some(piece) = pieces.next() else { break };
        file.handle_bytes(piece);
    }
    file.finish()?;
    assert!(file.possible_bytes().contains(&(content.len() as u64)));
    Ok((reader, content))
}

#[cfg(test)]
mod tests {
    use super::{read_in_pieces as read, *};
    use proptest::prelude::*;

    fn part(name: &str, value: &str) -> String {
        format!("--bb\r\nContent-Disposition: form-data; name=\"{name}\"; filename=\"n\"\r\n\r\n{value}\r\n")
    }

    #[test]
    fn parameters_may_be_quoted() {
        let value = "form-data; filename=\"a;name=\\\"b\\c\"; NAME = file ";
        assert_eq!(parameter(value, "name").as_deref(), Some("file"));
        assert_eq!(parameter(value, "filename").as_deref(), Some("a;name=\"b\\c"));
        assert_eq!(parameter("form-data; name=\"open", "name"), None);
    }

    #[test]
    fn f3_a_form_has_one_file_and_nothing_that_counts_after_it() {
        let (key, file) = (part("key", "k"), part("file", "v"));
        let long = part("x-ignore-a", &"a".repeat(FIELDS_BYTES_MAX));
        for (body, code) in [
            (format!("{key}--bb--"), Code::InvalidArgument),
            (format!("{file}{file}--bb--"), Code::InvalidArgument),
            (format!("{file}{key}--bb--"), Code::InvalidArgument),
            (format!("{file}{}--bb--", part("x-amz-new", "")), Code::InvalidArgument),
            (file.clone(), Code::MalformedPOSTRequest),
            (format!("{file}--bb\r\n"), Code::MalformedPOSTRequest),
            (format!("{file}--bbc\r\n--bb--"), Code::MalformedPOSTRequest),
            (format!("{file}{long}--bb--"), Code::MalformedPOSTRequest),
            (
                file.replace("\r\n\r\n", "\r\nContent-Transfer-Encoding: base64\r\n\r\n") + "--bb--",
                Code::MalformedPOSTRequest,
            ),
            (format!("{long}{file}--bb--"), Code::MaxPostPreDataLengthExceededError),
        ] {
            assert_eq!(read(body.as_bytes(), 1000).expect_err(&body).code(), code, "{body}");
        }
    }

    #[test]
    fn the_fields_may_have_20_kib_and_not_a_byte_more() {
        let body = |filling: usize| format!("{}{}--bb--", part("a", &"a".repeat(filling)), part("file", "!"));
        let room = FIELDS_BYTES_MAX - body(0).find('!').expect("the file");
        assert_eq!(read(body(room).as_bytes(), 1 << 20).expect("fits").1, b"!");
        read(body(room + 1).as_bytes(), 1 << 20).expect_err("too long");
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(512))]

        #[test]
        fn the_file_is_the_same_however_it_arrives(content in "(\r\n--b-|\r\n--|\r\n|\r|--|x){0,12}", step in 1..200usize) {
            let body = format!("{}{}{}--bb--\r\nrest", part("Key", &content), part("FILE", &content), part("submit", ""));
            let (reader, file) = read(body.as_bytes(), step).unwrap();
            prop_assert_eq!(reader.fields, [("key".to_owned(), file.clone())]);
            prop_assert_eq!(file, content.as_bytes());
        }

        #[test]
        fn a_changed_body_gives_the_same_result_however_it_arrives(
            changes in proptest::collection::vec((any::<prop::sample::Index>(), "[-\r\nb\";=:é]{0,3}"), 1..4),
            step in 1..50usize,
        ) {
            let mut body = format!("{}{}--bb--", part("key", "k"), part("file", "v")).into_bytes();
            for (at, text) in changes {
                let at = at.index(body.len());
                body.splice(at..=at, text.bytes());
            }
            let read = |step| read(&body, step).map(|(reader, file)| (reader.fields, file)).map_err(|error| error.code());
            prop_assert_eq!(read(step), read(1000));
        }
    }
}
