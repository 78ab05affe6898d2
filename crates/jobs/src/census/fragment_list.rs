//! The file format of a disk's fragment list. `plinth fsck --fragments` writes it, and an offline census reads it.
//!
//! Lines of text, so that a stripe can be looked for with `grep`:
//!
//! | line       | content                                                                                        |
//! |------------|------------------------------------------------------------------------------------------------|
//! | first      | `plinth-fragments 1 CLUSTER DISK INCARNATION`: the version, two ids of 32 hexadecimal digits, a number |
//! | each other | `STRIPE.INDEX BYTES`: an id of 32 hexadecimal digits, a number, and the bytes of its frames; then ` damaged` where the fragment is |
//! | last       | `end COUNT CRC`: the number of fragments, and the CRC-32 of all lines before, 8 hexadecimal digits |
//!
//! Fragments stand in the order of their ids, each once. Golden file: `tests/format/fragment_list.txt`.

use plinth_protocol::storage::{FragmentEntry, FragmentPage};
use plinth_protocol::{ClusterId, DiskId, FragmentId, Incarnation, StripeId};
use std::collections::VecDeque;
use std::io::{self, BufRead, Read, Write};

/// First word of a list.
const MAGIC: &str = "plinth-fragments";
/// Version of the format.
const VERSION: &str = "1";
/// Longest line in bytes, its end included: no line of a list has as many.
const LINE_BYTES_MAX: u64 = 256;

/// Which disk a list is of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedDisk {
    /// Its cluster.
    pub cluster: ClusterId,
    /// The disk.
    pub disk: DiskId,
    /// Its incarnation.
    pub incarnation: Incarnation,
}

/// Writes the list of a disk's fragments, each with whether it is whole.
pub fn write_list(
    out: &mut dyn Write,
    disk: ListedDisk,
    fragments: impl Iterator<Item = (FragmentEntry, bool)>,
) -> io::Result<()> {
    let mut checksum = crc32fast::Hasher::new();
    let mut write = |out: &mut dyn Write, line: String| {
        checksum.update(line.as_bytes());
        out.write_all(line.as_bytes())
    };
    let ListedDisk { cluster, disk, incarnation } = disk;
    write(out, format!("{MAGIC} {VERSION} {cluster} {disk} {}\n", incarnation.0))?;
    let mut count = 0u64;
    for (entry, is_whole) in fragments {
        let mark = if is_whole { "" } else { " damaged" };
        write(out, format!("{} {}{mark}\n", entry.fragment, entry.bytes))?;
        count += 1;
    }
    writeln!(out, "end {count} {:08x}", checksum.finalize())
}

/// A list that is being read.
pub struct FragmentList<R> {
    input: R,
    /// Which disk it is of.
    pub disk: ListedDisk,
    checksum: crc32fast::Hasher,
    count: u64,
    last: Option<FragmentId>,
    /// Read, and not passed yet.
    ahead: VecDeque<FragmentEntry>,
    is_at_end: bool,
}

impl<R: BufRead> FragmentList<R> {
    /// Begins to read a list. Errors say what is wrong with it.
    pub fn open(input: R) -> Result<Self, String> {
        let nobody = ListedDisk { cluster: ClusterId(0), disk: DiskId(0), incarnation: Incarnation(0) };
        let (checksum, ahead) = (crc32fast::Hasher::new(), VecDeque::new());
        let mut list = FragmentList { input, disk: nobody, checksum, count: 0, last: None, ahead, is_at_end: false };
        let line = list.line()?;
        list.checksum.update(line.as_bytes());
        let words: Vec<&str> = line.trim_end().split(' ').collect();
        match words[..] {
            [MAGIC, VERSION, cluster, disk, incarnation] => {
                let incarnation = incarnation.parse().ok();
                let parts = id(cluster).zip(id(disk)).zip(incarnation);
                let ((cluster, disk), incarnation) = parts.ok_or("its first line names no disk")?;
                list.disk = ListedDisk {
                    cluster: ClusterId(cluster),
                    disk: DiskId(disk),
                    incarnation: Incarnation(incarnation),
                };
                Ok(list)
            }
            [MAGIC, version, ..] => Err(format!("version {version} of such lists is not known here")),
            _ => Err("it is not a list of fragments".to_owned()),
        }
    }

    /// Returns up to `limit` whole fragments from `first` on, as a disk does. What comes before `first` is passed for
    /// ever.
    pub fn page(&mut self, first: FragmentId, limit: usize) -> Result<FragmentPage, String> {
        loop {
            while self.ahead.front().is_some_and(|entry| entry.fragment < first) {
                self.ahead.pop_front();
            }
            // One more than asked for tells whether there are more.
            if self.is_at_end || self.ahead.len() > limit {
                let fragments = self.ahead.iter().take(limit).cloned().collect();
                return Ok(FragmentPage { fragments, more: self.ahead.len() > limit });
            }
            self.read_on()?;
        }
    }

    fn line(&mut self) -> Result<String, String> {
        let mut line = String::new();
        let read = (&mut self.input).take(LINE_BYTES_MAX).read_line(&mut line);
        read.map_err(|error| format!("it can't be read: {error}"))?;
        if line.ends_with('\n') { Ok(line) } else { Err("it is cut short".to_owned()) }
    }

    /// Reads the next line: a fragment, or the end.
    fn read_on(&mut self) -> Result<(), String> {
        let line = self.line()?;
        let damaged = || format!("line {} is damaged", self.count + 2);
        let words: Vec<&str> = line.trim_end().split(' ').collect();
        let (fragment, bytes, is_whole) = match words[..] {
            ["end", count, checksum] => {
                let expected = (self.count.to_string(), format!("{:08x}", self.checksum.clone().finalize()));
                if (count, checksum) != (&expected.0, &expected.1) {
                    return Err("its checksum does not match: it was changed or damaged".to_owned());
                }
                self.is_at_end = true;
                let rest = self.input.fill_buf().map_err(|error| format!("it can't be read: {error}"))?;
                return if rest.is_empty() { Ok(()) } else { Err("something follows its end".to_owned()) };
            }
            [fragment, bytes] => (fragment, bytes, true),
            [fragment, bytes, "damaged"] => (fragment, bytes, false),
            _ => return Err(damaged()),
        };
        let parts = fragment.split_once('.').and_then(|(stripe, index)| id(stripe).zip(index.parse().ok()));
        let ((stripe, index), bytes) = parts.zip(bytes.parse().ok()).ok_or_else(damaged)?;
        let fragment = FragmentId { stripe: StripeId(stripe), index };
        if self.last.is_some_and(|last| last >= fragment) {
            return Err(damaged());
        }
        self.checksum.update(line.as_bytes());
        (self.count, self.last) = (self.count + 1, Some(fragment));
        if is_whole {
            self.ahead.push_back(FragmentEntry { fragment, bytes });
        }
        Ok(())
    }
}

fn id(text: &str) -> Option<u128> {
    (text.len() == 32).then(|| u128::from_str_radix(text, 16).ok()).flatten()
}

#[cfg(test)]
#[path = "../../../../tests/format/golden.rs"]
pub(super) mod golden;

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::WriterId;

    const DISK: ListedDisk = ListedDisk { cluster: ClusterId(7), disk: DiskId(0xabc), incarnation: Incarnation(2) };

    fn entries() -> Vec<(FragmentEntry, bool)> {
        let entry = |number: u64| {
            let fragment = FragmentId { stripe: StripeId::new(WriterId(3), number / 2, 9), index: number as u8 };
            (FragmentEntry { fragment, bytes: 4096 * (1 + number as u32) }, number != 4)
        };
        (0..9).map(entry).collect()
    }

    fn written() -> String {
        let mut out = Vec::new();
        write_list(&mut out, DISK, entries().into_iter()).unwrap();
        String::from_utf8(out).unwrap()
    }

    /// Reads a list to its end, `limit` fragments at a time.
    fn read(text: &str, limit: usize) -> Result<Vec<FragmentEntry>, String> {
        let mut list = FragmentList::open(text.as_bytes())?;
        let (mut all, mut first) = (Vec::new(), FragmentId { stripe: StripeId(0), index: 0 });
        loop {
            let page = list.page(first, limit)?;
            all.extend(page.fragments.iter().cloned());
            match page.fragments.last() {
                Some(last) if page.more => first = FragmentId { index: last.fragment.index + 1, ..last.fragment },
                _ => return Ok(all),
            }
        }
    }

    #[test]
    fn a_list_is_read_back_without_what_is_damaged() {
        let whole: Vec<FragmentEntry> =
            entries().into_iter().filter(|(_, is_whole)| *is_whole).map(|(entry, _)| entry).collect();
        for limit in 1..12 {
            assert_eq!(read(&written(), limit).as_ref(), Ok(&whole), "{limit} at a time");
        }
        assert_eq!(FragmentList::open(written().as_bytes()).unwrap().disk, DISK);
        golden::assert_golden("fragment_list.txt", &written());
    }

    #[test]
    fn a_list_that_was_changed_is_refused() {
        let text = written();
        for at in 0..text.len() {
            let mut changed = text.clone().into_bytes();
            changed[at] ^= 1;
            let changed = String::from_utf8(changed).unwrap();
            assert!(read(&changed, 3).is_err(), "byte {at} was changed: {changed}");
            assert!(read(&text[..at], 3).is_err(), "cut after {at} bytes");
        }
        let without_one: Vec<&str> =
            text.lines().enumerate().filter(|(at, _)| *at != 3).map(|(_, line)| line).collect();
        assert!(read(&(without_one.join("\n") + "\n"), 3).is_err());
        assert!(read(&text.repeat(2), 3).is_err(), "two lists in one file");
        let later = text.replacen("plinth-fragments 1", "plinth-fragments 2", 1);
        assert!(read(&later, 3).unwrap_err().contains("version 2"));
    }
}
