//! Reads text files as editors and shells save them, with their various encodings, byte order marks, line ends and
//! blanks.

use std::io;
use zeroize::Zeroizing;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Returns the lines of a file, each with a line feed and without blanks at its end.
pub fn lines(bytes: &[u8]) -> io::Result<Zeroizing<String>> {
    let text = decode(bytes)?;
    let mut lines = Zeroizing::new(String::with_capacity(text.len() + 1));
    for line in text.lines().flat_map(|line| line.trim_end().split('\r')) {
        // Files that were concatenated, as certificates are, have a mark in the middle.
        lines.extend([line.trim_start_matches(BYTE_ORDER_MARK).trim_end(), "\n"]);
    }
    Ok(lines)
}

/// Returns the only line of a file with a password. Spaces stay: they may be part of it.
pub fn password(bytes: &[u8]) -> io::Result<Zeroizing<String>> {
    let text = decode(bytes)?;
    let (line, rest) = text.split_once(['\r', '\n']).unwrap_or((&text, ""));
    match line.trim_end_matches('\t') {
        "" => Err(invalid("its first line is empty")),
        _ if !rest.trim().is_empty() => Err(invalid("it must hold one line")),
        line if line.contains(char::is_control) => Err(invalid("it holds a control character")),
        line => Ok(line.to_owned().into()),
    }
}

/// Decodes UTF-8 or UTF-16, and drops the byte order mark.
fn decode(bytes: &[u8]) -> io::Result<Zeroizing<String>> {
    // Without a mark, UTF-16 shows in the zero byte of its first letter.
    let mut text = match bytes {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => utf16(bytes, u16::from_le_bytes)?,
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => utf16(bytes, u16::from_be_bytes)?,
        _ => std::str::from_utf8(bytes).map(|text| Zeroizing::new(text.to_owned())).map_err(|error| {
            let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
            invalid(format!("line {line} is neither UTF-8 nor UTF-16: save the file as UTF-8"))
        })?,
    };
    if text.starts_with(BYTE_ORDER_MARK) {
        text.remove(0);
    }
    Ok(text)
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> io::Result<Zeroizing<String>> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let units = Zeroizing::new(pairs.iter().copied().map(unit).collect::<Vec<_>>());
    let text = String::from_utf16(&units).ok().map(Zeroizing::new).filter(|_| rest.is_empty() && !units.contains(&0));
    text.ok_or_else(|| invalid("it begins as UTF-16 and goes on otherwise: save the file as UTF-8"))
}

fn invalid(text: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text.into())
}

/// Names a character in a line, counted from 1, that word processors and web pages put in the place of a plain one.
/// A parser's own message would describe a line that looks right.
pub fn lookalike(text: &str, line: usize) -> Option<String> {
    text.lines().nth(line.checked_sub(1)?)?.chars().find_map(|letter| {
        let what = match letter {
            '\u{2018}'..='\u{201f}' | '«' | '»' => "a typographic quotation mark",
            '\u{2010}'..='\u{2015}' | '\u{2212}' => "a typographic dash",
            '\u{200b}'..='\u{200f}' | '\u{2060}' | BYTE_ORDER_MARK => "an invisible character",
            _ if letter.is_whitespace() && !letter.is_ascii() => "a typographic space",
            _ => return None,
        };
        Some(format!("the line has {what} (U+{:04X}): type it again in plain characters", u32::from(letter)))
    })
}

/// Reads a key in hexadecimal as it is typed from paper: in either case, and in groups or lines. Errors show none of it.
pub fn hexadecimal<const N: usize>(text: &str) -> Result<Zeroizing<[u8; N]>, String> {
    let (mut key, mut count) = (Zeroizing::new([0; N]), 0);
    for letter in text.chars().filter(|letter| !letter.is_whitespace() && !"-:".contains(*letter)) {
        let wrong =
            || format!("expected {} hexadecimal digits, and number {} is not 0 to 9 or a to f", 2 * N, count + 1);
        let digit = letter.to_digit(16).ok_or_else(wrong)?;
        if let Some(byte) = key.get_mut(count / 2) {
            *byte = *byte << 4 | digit as u8;
        }
        count += 1;
    }
    if count == 2 * N { Ok(key) } else { Err(format!("expected {} hexadecimal digits, and there are {count}", 2 * N)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encodings(text: &str) -> Vec<Vec<u8>> {
        let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
        let all = |text: String| [utf16(&text, u16::to_le_bytes), utf16(&text, u16::to_be_bytes), text.into_bytes()];
        [text.to_owned(), format!("\u{feff}{text}")].into_iter().flat_map(all).collect()
    }

    #[test]
    fn every_way_of_saving_gives_the_same_lines() {
        for text in ["a\n Hà 😀\n", "a\r\n Hà 😀", "a \t\r\r\n\u{feff} Hà 😀\u{a0}\r\n", "a\r Hà 😀\r"] {
            for bytes in encodings(text) {
                assert_eq!(*lines(&bytes).unwrap(), "a\n Hà 😀\n", "{bytes:?}");
            }
        }
    }

    #[test]
    fn other_encodings_are_refused_with_their_cause() {
        assert!(lines(b"a\nH\xe0 N\n").unwrap_err().to_string().contains("line 2 is neither UTF-8"));
        for broken in [&b"\xff\xfea\0\n"[..], b"\xff\xfe\0\0a\0\0\0", b"\xff\xfe\x00\xd8"] {
            assert!(lines(broken).unwrap_err().to_string().contains("begins as UTF-16"));
        }
    }

    #[test]
    fn a_password_keeps_its_spaces() {
        for bytes in [" p w ", " p w \n", " p w \t\r\n \r\n"].into_iter().flat_map(encodings) {
            assert_eq!(*password(&bytes).unwrap(), " p w ", "{bytes:?}");
        }
        for (text, cause) in [("", "empty"), ("\nb", "empty"), ("a\nb", "one line"), ("a\tb", "control")] {
            assert!(password(text.as_bytes()).unwrap_err().to_string().contains(cause), "{text}");
        }
    }

    #[test]
    fn a_key_is_read_in_groups_and_either_case() {
        for text in ["0abc01ef", "0ABC 01EF\n", "0a:bc-01\nEf"] {
            assert_eq!(*hexadecimal::<4>(text).unwrap(), [0x0a, 0xbc, 0x01, 0xef]);
        }
        for (text, cause) in [("0abc O1ef", "number 5 is"), ("0abc01e", "there are 7"), ("0abc01ef00", "are 10")] {
            assert!(hexadecimal::<4>(text).unwrap_err().contains(cause), "{text}");
        }
    }
}
