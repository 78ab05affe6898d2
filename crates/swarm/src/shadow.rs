//! The shadow history of all buckets, against which the oracles judge what the cluster answers.

pub(crate) mod key;

use key::{Key, Stack};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// What a bucket is for clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Plain,
    /// It has versions and object lock.
    Versioned,
    /// It takes appends and renames.
    Atomic,
    Snapshot,
    /// A clone, or what a restore has made beside its source.
    Clone,
}

/// What can be expected of a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It must read as its history says.
    Open,
    /// It is being made or deleted, or a recovery may have forgotten it. Clients leave it alone.
    Uncertain,
    /// Its keys may be destroyed at any moment.
    Shredding,
}

/// A key, and whose turn it is. One request at a time is sent for a key, so that each answer can be judged alone.
pub(crate) struct Entry {
    pub(crate) bucket: String,
    pub(crate) key: String,
    /// Whether its earlier versions are followed too.
    pub(crate) is_versioned: bool,
    pub(crate) turn: tokio::sync::Mutex<()>,
    pub(crate) history: RefCell<Key>,
    /// When an erasure of it was first ordered.
    pub(crate) erased_ms: Cell<Option<u64>>,
    /// Whether an erasure has said that it has deleted or hidden all its versions.
    pub(crate) is_erased: Cell<bool>,
    /// Whether the cluster has reported it as lost after a disaster.
    pub(crate) was_lost: Cell<bool>,
    /// Whether a recovery of the metadata may have brought back a version whose data was destroyed.
    pub(crate) may_be_revived: Cell<bool>,
    /// Whether a fault was found in it, or the operator has deleted it as lost. Nothing more is said of it then.
    pub(crate) is_given_up: Cell<bool>,
}

impl Entry {
    /// Takes over what a disaster or a fault has done to the key whose data this one shares.
    pub(crate) fn inherit(&self, source: &Entry) {
        self.was_lost.set(source.was_lost.get());
        self.may_be_revived.set(source.may_be_revived.get());
        self.is_given_up.set(source.is_given_up.get());
    }

    /// Notes that an erasure may delete its versions from now on. The oracle of erasure judges whether it has.
    pub(crate) fn begin_erasure(&self, now_ms: u64) {
        self.erased_ms.set(self.erased_ms.get().or(Some(now_ms)));
        self.history.borrow_mut().begin_erasure(now_ms);
    }

    /// Returns `bucket/key`.
    pub(crate) fn path(&self) -> String {
        format!("{}/{}", self.bucket, self.key)
    }
}

/// A bucket with all keys that clients may write.
pub(crate) struct Bucket {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    /// For a snapshot or a clone: the bucket whose stripes and KEKs it shares.
    pub(crate) source: Option<String>,
    pub(crate) standing: Cell<Standing>,
    /// The operator has decided to delete it, possibly while it was being made.
    pub(crate) is_given_up: Cell<bool>,
    /// When its creation was ordered, and when it had ended.
    pub(crate) made_ms: Cell<(u64, u64)>,
    entries: RefCell<BTreeMap<String, Rc<Entry>>>,
}

impl Bucket {
    /// Adds a key that is in one of these states.
    pub(crate) fn add(&self, key: &str, expires_after_ms: Option<u64>, stacks: BTreeSet<Stack>) -> Rc<Entry> {
        let entry = Rc::new(Entry {
            bucket: self.name.clone(),
            key: key.into(),
            is_versioned: self.kind == Kind::Versioned,
            turn: tokio::sync::Mutex::new(()),
            history: RefCell::new(Key::new(self.kind == Kind::Versioned, expires_after_ms, stacks)),
            erased_ms: Cell::new(None),
            is_erased: Cell::new(false),
            was_lost: Cell::new(false),
            may_be_revived: Cell::new(false),
            is_given_up: Cell::new(false),
        });
        self.entries.borrow_mut().insert(key.into(), entry.clone());
        entry
    }

    /// Adds a key that has no object yet.
    pub(crate) fn add_empty(&self, key: &str, expires_after_ms: Option<u64>) -> Rc<Entry> {
        self.add(key, expires_after_ms, BTreeSet::from([Stack::new()]))
    }

    pub(crate) fn entry(&self, key: &str) -> Option<Rc<Entry>> {
        self.entries.borrow().get(key).cloned()
    }

    /// Returns its keys that begin with a prefix.
    pub(crate) fn entries(&self, prefix: &str) -> Vec<Rc<Entry>> {
        self.entries.borrow().values().filter(|entry| entry.key.starts_with(prefix)).cloned().collect()
    }
}

/// All buckets that were ever ordered.
#[derive(Default)]
pub(crate) struct Shadow(RefCell<Vec<Rc<Bucket>>>);

impl Shadow {
    /// Adds a bucket whose creation begins now.
    pub(crate) fn add(&self, name: &str, kind: Kind, source: Option<&str>, now_ms: u64) -> Rc<Bucket> {
        let bucket = Rc::new(Bucket {
            name: name.into(),
            kind,
            source: source.map(Into::into),
            standing: Cell::new(Standing::Uncertain),
            is_given_up: Cell::new(false),
            made_ms: Cell::new((now_ms, u64::MAX)),
            entries: RefCell::default(),
        });
        self.0.borrow_mut().push(bucket.clone());
        bucket
    }

    pub(crate) fn all(&self) -> Vec<Rc<Bucket>> {
        self.0.borrow().clone()
    }

    pub(crate) fn get(&self, name: &str) -> Option<Rc<Bucket>> {
        self.0.borrow().iter().find(|bucket| bucket.name == name).cloned()
    }

    /// Returns the buckets that must read as their history says.
    pub(crate) fn open(&self) -> Vec<Rc<Bucket>> {
        self.0.borrow().iter().filter(|bucket| bucket.standing.get() == Standing::Open).cloned().collect()
    }

    /// Returns their keys.
    pub(crate) fn open_entries(&self) -> Vec<Rc<Entry>> {
        self.open().iter().flat_map(|bucket| bucket.entries("")).filter(|entry| !entry.is_given_up.get()).collect()
    }

    /// Returns those of one kind.
    pub(crate) fn open_of(&self, kind: Kind) -> Vec<Rc<Bucket>> {
        self.open().into_iter().filter(|bucket| bucket.kind == kind).collect()
    }
}
