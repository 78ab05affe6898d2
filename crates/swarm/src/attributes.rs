//! What an object keeps beside its bytes: metadata, ETag, tags, checksum, kind of encryption, time and retention.
//!
//! Each write gives its object a mark in the user metadata. Whatever rewrites, links or restores the object must keep the
//! mark, and all that belongs to it.

use crate::s3::Answer;
use crate::shadow::key::Content;
use std::cell::RefCell;
use std::collections::BTreeMap;

/// The header of the mark.
pub(crate) const MARK: &str = "x-amz-meta-mark";
/// The headers that never change for a version id.
const OF_VERSION: [&str; 4] = [MARK, "last-modified", "x-amz-object-lock-mode", "x-amz-object-lock-retain-until-date"];

type Headers = Vec<Option<String>>;
/// What an object's write has asked for, and its ETag once an answer has told it.
type Known = (Asked, Option<String>);

/// What a write has asked for.
#[derive(Default, Clone, Copy)]
pub(crate) struct Asked {
    pub(crate) has_tags: bool,
    pub(crate) has_checksum: bool,
    pub(crate) uses_kms: bool,
}

/// What is known of all objects of a run, in every cluster.
#[derive(Default)]
pub(crate) struct Attributes {
    /// By mark and content, since an append keeps the mark. The ETag is that of the first answer.
    objects: RefCell<BTreeMap<(String, Content), Known>>,
    /// By key and version id.
    versions: RefCell<BTreeMap<(String, String), Headers>>,
}

impl Attributes {
    /// Notes what a write asks for, before it is sent.
    pub(crate) fn ask(&self, mark: u64, content: Content, asked: Asked) {
        self.objects.borrow_mut().insert((mark.to_string(), content), (asked, None));
    }

    /// Notes the ETag that a write has got.
    pub(crate) fn note_etag(&self, mark: u64, content: Content, etag: Option<&str>) {
        if let Some((_, known @ None)) = self.objects.borrow_mut().get_mut(&(mark.to_string(), content)) {
            *known = etag.map(Into::into);
        }
    }

    /// Forgets the headers of the versions, whose dates a correction of the cluster's time has changed.
    pub(crate) fn forget_dates(&self) {
        self.versions.borrow_mut().clear();
    }

    /// Says what is wrong with the headers of a GET that has brought this content for a key.
    pub(crate) fn flaw(&self, key: &str, answer: &Answer, content: Content) -> Option<String> {
        let Some(mark) = answer.header(MARK) else { return Some("it has lost its metadata".into()) };
        let etag = answer.header("etag").unwrap_or_default();
        let mut objects = self.objects.borrow_mut();
        let (asked, known) = objects.entry((mark.into(), content)).or_default();
        let known = known.get_or_insert_with(|| etag.into());
        let losses = [
            (known != etag, "its ETag"),
            (asked.has_tags && answer.header("x-amz-tagging-count").is_none(), "its tags"),
            (asked.has_checksum && answer.header("x-amz-checksum-crc32").is_none(), "its checksum"),
            (asked.uses_kms && answer.header("x-amz-server-side-encryption") != Some("aws:kms"), "SSE-KMS"),
        ];
        if let Some((_, what)) = losses.iter().find(|(is_lost, _)| *is_lost) {
            return Some(format!("it has lost {what}"));
        }
        let id = answer.header("x-amz-version-id").filter(|id| *id != "null")?;
        let now = Vec::from_iter(OF_VERSION.map(|name| answer.header(name).map(String::from)));
        let mut versions = self.versions.borrow_mut();
        let first = versions.entry((key.into(), id.into())).or_insert_with(|| now.clone());
        (*first != now).then(|| format!("version {id} had {first:?}, and has {now:?}"))
    }
}
