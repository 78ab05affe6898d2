//! Sample values of every record of the protocol, by subject, and their conversion to lines of a golden file.

pub mod admin;
pub mod archive;
pub mod audit;
pub mod clock;
pub mod commands;
pub mod controls;
pub mod damage;
pub mod destruction;
pub mod editions;
pub mod encryption;
pub mod events;
pub mod fragment;
pub mod garbage;
pub mod iam;
pub mod import;
pub mod inspection;
pub mod jobs;
pub mod layout;
pub mod lifecycle;
pub mod moves;
pub mod object;
pub mod packs;
pub mod pools;
pub mod queries;
pub mod quota;
pub mod racks;
pub mod registry;
pub mod repair;
pub mod replication;
pub mod scale;
pub mod sets;
pub mod sharing;
pub mod site_checks;
pub mod sites;
pub mod snapshots;
pub mod splits;
pub mod states;
pub mod storage;
pub mod table_checks;
pub mod versions;

use plinth_protocol::wire::{Choice, Fields, Record, Wire, WireError, decode_varint};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

/// Bytes in one line of a golden file.
const LINE_BYTES: usize = 32;

/// Types and variants that the golden files know by an earlier name: the present name, and that one.
const GOLDEN_NAMES: [(&str, &str); 22] = [
    ("BucketScanCursor", "BucketTour"),
    ("CorruptRequest", "CorruptOrder"),
    ("DrainRequest", "DrainOrder"),
    ("IssueToken", "IssueTicket"),
    ("JobRequest", "JobOrder"),
    ("KekLease", "KekLoan"),
    ("LayoutRequest", "LayoutOrder"),
    ("MarkMissing", "OweDamaged"),
    ("MinKekVersion", "KekFloor"),
    ("PlanRequest", "PlanOrder"),
    ("RaiseMinKekVersion", "RaiseKekFloor"),
    ("RebalanceRequest", "RebalanceOrder"),
    ("RepairToken", "JobTicket"),
    ("RequestWithToken", "TicketedRequest"),
    ("RetireRequest", "RetireOrder"),
    ("ScanMoved", "OweMoved"),
    ("StartShred", "OrderShred"),
    ("TokenAction", "TicketAction"),
    ("TokenScope", "TicketScope"),
    ("WipeRequest", "WipeOrder"),
    ("WithToken", "Ticketed"),
    ("Token", "Ticket"),
];

/// How a kind of value shows what it holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// Tagged fields.
    Record,
    /// One variant after its tag.
    Choice,
    /// Bytes of its own.
    Plain,
}

/// Reads bytes as the type of a value; returns whether they are the value.
type ReadsBack = Box<dyn Fn(&[u8]) -> Result<bool, WireError>>;

/// One value and the bytes that stand for it.
pub struct Sample {
    /// The name of its type.
    pub kind: &'static str,
    pub form: Form,
    /// What the golden file calls it.
    pub name: String,
    pub bytes: Vec<u8>,
    reads_back: ReadsBack,
}

impl Sample {
    /// Reads bytes as the sample's type; returns whether they are the sample.
    pub fn is_read_from(&self, bytes: &[u8]) -> Result<bool, WireError> {
        (self.reads_back)(bytes)
    }

    /// Returns the sample as lines: its name and length, then offset and bytes of every line that
    /// is not all zeros.
    pub fn to_hex(&self) -> String {
        let mut text = format!("# {}: {} bytes\n", self.name, self.bytes.len());
        for (index, line) in self.bytes.chunks(LINE_BYTES).enumerate() {
            if line.iter().any(|byte| *byte != 0) {
                text += &format!("{:03x} {}\n", index * LINE_BYTES, plinth_tests::hex(line));
            }
        }
        text
    }
}

/// Reads the samples of a golden file: name and bytes, in order.
pub fn read_hex(text: &str) -> Vec<(String, Vec<u8>)> {
    let mut samples: Vec<(String, Vec<u8>)> = Vec::new();
    for line in text.lines() {
        if let Some(head) = line.strip_prefix("# ") {
            let (name, length) = head.rsplit_once(": ").unwrap();
            let length = length.strip_suffix(" bytes").unwrap().parse().unwrap();
            samples.push((name.to_string(), vec![0; length]));
        } else {
            let (offset, digits) = line.split_once(' ').unwrap();
            let offset = usize::from_str_radix(offset, 16).unwrap();
            let bytes = plinth_tests::from_hex(digits);
            samples.last_mut().unwrap().1[offset..][..bytes.len()].copy_from_slice(&bytes);
        }
    }
    samples
}

/// What a type has, and what its samples show of it.
#[derive(Default)]
pub struct Coverage {
    /// Tags of its fields or variants, ascending.
    pub tags: Vec<u64>,
    /// The tags that occur in samples.
    pub shown: BTreeSet<u64>,
}

/// Samples in the order of a golden file.
#[derive(Default)]
pub struct Samples {
    pub list: Vec<Sample>,
    /// By name of the type.
    pub coverage: BTreeMap<&'static str, Coverage>,
}

impl Samples {
    /// Adds samples of a record: the first with all its fields; others show what may be left out.
    pub fn record<T: Record + Debug + PartialEq + 'static>(&mut self, values: impl IntoIterator<Item = T>) {
        for (index, value) in values.into_iter().enumerate() {
            let name = if index == 0 { String::new() } else { format!(", {} more", index) };
            self.record_named(&name, value);
        }
    }

    /// Adds a sample of a record that has samples already, with the fields that it has gained since.
    pub fn grown<T: Record + Debug + PartialEq + 'static>(&mut self, when: &str, value: T) {
        self.record_named(&format!(", {when}"), value);
    }

    fn record_named<T: Record + Debug + PartialEq + 'static>(&mut self, name: &str, value: T) {
        let bytes = value.to_wire();
        let mut fields = Fields::new(&bytes);
        while let Some(field) = fields.next().unwrap() {
            self.cover::<T>(T::TAGS, field.tag);
        }
        self.push(Form::Record, format!("{}{name}", kind::<T>()), value);
    }

    /// Adds samples of a choice: at least one of each variant.
    pub fn choice<T: Choice + Debug + PartialEq + 'static>(&mut self, values: impl IntoIterator<Item = T>) {
        self.choice_at(0, values);
    }

    /// Adds samples of a choice of families: at least one of each family's variants, by which they are named.
    pub fn families<T: Choice + Debug + PartialEq + 'static>(&mut self, values: impl IntoIterator<Item = T>) {
        self.choice_at(1, values);
    }

    /// Counts a family as shown by the samples of the choice that it belongs to.
    pub fn family<T>(&mut self) {
        self.coverage.entry(kind::<T>()).or_default();
    }

    fn choice_at<T: Choice + Debug + PartialEq + 'static>(
        &mut self,
        depth: usize,
        values: impl IntoIterator<Item = T>,
    ) {
        for value in values {
            let tag = decode_varint(&mut &value.to_wire()[..]).unwrap();
            self.cover::<T>(T::TAGS, tag);
            let variant = variant(&value, depth);
            self.push(Form::Choice, format!("{}::{variant}", kind::<T>()), value);
        }
    }

    /// Adds every value of a numbered enum, by name, as one list.
    pub fn numbered<T: Wire + Debug + PartialEq + Clone + 'static>(&mut self, all: &[T]) {
        let words: Vec<String> = all.iter().map(|value| format!("{value:?}")).collect();
        self.coverage.entry(kind::<T>()).or_default();
        self.push(Form::Plain, format!("{} ({})", kind::<T>(), words.join(", ")), all.to_vec());
    }

    /// Adds a value with bytes of its own.
    pub fn plain<T: Wire + Debug + PartialEq + 'static>(&mut self, value: T) {
        self.coverage.entry(kind::<T>()).or_default();
        self.push(Form::Plain, kind::<T>().to_string(), value);
    }

    /// Adds a value whose bytes are not [`Wire`]'s, with the check that reads it.
    pub fn checked(&mut self, name: &str, bytes: Vec<u8>, reads_back: impl Fn(&[u8]) -> bool + 'static) {
        let reads_back = Box::new(move |bytes: &[u8]| Ok(reads_back(bytes)));
        self.list.push(Sample { kind: "", form: Form::Plain, name: name.to_string(), bytes, reads_back });
    }

    fn cover<T>(&mut self, tags: &[u64], shown: u64) {
        let coverage = self.coverage.entry(kind::<T>()).or_default();
        coverage.tags = tags.to_vec();
        coverage.shown.insert(shown);
    }

    fn push<T: Wire + PartialEq + 'static>(&mut self, form: Form, name: String, value: T) {
        let bytes = value.to_wire();
        let reads_back = Box::new(move |bytes: &[u8]| T::decode(bytes).map(|read| read == value));
        let name = golden_name(&name);
        self.list.push(Sample { kind: kind::<T>(), form, name, bytes, reads_back });
    }
}

/// Returns a sample's name as the golden files have it.
fn golden_name(name: &str) -> String {
    let piece = |piece: &str| {
        let word = piece.trim_end_matches(|letter: char| !letter.is_alphanumeric());
        let renamed = GOLDEN_NAMES.iter().find(|(present, _)| *present == word);
        renamed.map_or(word, |(_, earlier)| earlier).to_owned() + &piece[word.len()..]
    };
    name.split_inclusive(|letter: char| !letter.is_alphanumeric()).map(piece).collect()
}

/// Returns a type's name without its path.
fn kind<T>() -> &'static str {
    std::any::type_name::<T>().rsplit("::").next().unwrap()
}

/// Returns the name of a value's variant, or of the variant so many levels within it.
fn variant<T: Debug>(value: &T, depth: usize) -> String {
    let shown = format!("{value:?}");
    shown.split('(').nth(depth).unwrap_or_default().chars().take_while(|letter| letter.is_alphanumeric()).collect()
}
