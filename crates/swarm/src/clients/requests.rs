//! The requests that change one key, each with what it means for the key's shadow history.

use crate::attributes::{Asked, MARK};
use crate::dice::Dice;
use crate::findings::Oracle;
use crate::names::{CUSTOMER_KEY, KEPT, is_ballast};
use crate::objects::{REQUESTS_AT_ONCE, hold_request};
use crate::oracle::room;
use crate::s3::{Answer, Request, date_text, element};
use crate::scene::{Scene, Upload};
use crate::shadow::Entry;
use crate::shadow::key::{CLOCK_SLACK_MS, Change, Content, Ending, Version, current};
use futures_util::{StreamExt, stream};
use std::collections::BTreeSet;

/// An object grows by appends up to this size.
const APPENDED_BYTES_MAX: u64 = 60_000;

/// More parts than a shard removes with the command that aborts their upload.
const LONG_UPLOAD_PARTS: u64 = 70;

/// Changes one key. Whoever uses it has the key's turn.
#[derive(Clone, Copy)]
pub(crate) struct Writer<'a> {
    pub(crate) scene: &'a Scene,
    pub(crate) dice: &'a Dice,
    pub(crate) entry: &'a Entry,
}

impl Writer<'_> {
    fn request(&self, method: &'static str, query: &str) -> Request {
        Request::new(method, format!("/{}{query}", self.entry.path()))
    }

    /// Draws the size of an object: one that lies in its row, a small one, or one of several fragments.
    pub(crate) fn draw_size(&self) -> usize {
        let sizes = self.dice.pick([16..4_000, 16..4_000, 4_100..12_000, 4_100..12_000, 4_100..12_000, 12_000..40_000]);
        self.dice.within(if self.dice.one_in(40) { 262_200..300_000 } else { sizes }) as usize
    }

    fn begin(&self, change: Change) -> u64 {
        let (mut history, now_ms) = (self.entry.history.borrow_mut(), self.scene.now_ms());
        self.scene.count_freed(history.bytes_max(now_ms));
        history.begin(change, now_ms)
    }

    fn end(&self, number: u64, request: &Request, answer: &Answer) {
        let ending = match () {
            () if answer.is_done() => Ending::Done(answer.header("x-amz-version-id").map(Into::into)),
            () if answer.is_refused() => Ending::Refused,
            () => Ending::Unknown,
        };
        let is_allowed = self.entry.history.borrow_mut().end(number, ending, self.scene.now_ms());
        if !is_allowed && !self.entry.is_given_up.replace(true) {
            let states = self.entry.history.borrow_mut().stacks(self.scene.now_ms());
            let text = format!(
                "{} {} got {}, but the key is one of {states:?}",
                request.method,
                request.target,
                answer.summary()
            );
            self.scene.find(Oracle::Data, text);
        }
        room::judge_write(self.scene, request, answer);
    }

    async fn send(&self, change: Change, request: &Request) -> Answer {
        let number = self.begin(change);
        let answer = self.scene.site.s3(request).await;
        self.end(number, request, &answer);
        answer
    }

    /// Returns the content of the current object, if the history leaves no doubt about it.
    pub(crate) fn certain_content(&self, entry: &Entry) -> Option<Content> {
        let mut history = entry.history.borrow_mut();
        let contents = BTreeSet::from_iter(history.stacks(self.scene.now_ms()).iter().map(|stack| current(stack)));
        let is_certain = contents.len() == 1 && history.open_changes() == 0 && entry.erased_ms.get().is_none();
        contents.first().copied().flatten().filter(|_| is_certain)
    }

    /// Draws a version whose id is known.
    fn known_version(&self, is_meant: impl Fn(&Version) -> bool) -> Option<String> {
        let stacks = self.entry.history.borrow_mut().stacks(self.scene.now_ms());
        let ids = stacks.iter().flatten().filter(|version| is_meant(version)).filter_map(|version| version.id.clone());
        self.dice.choose(&Vec::from_iter(ids))
    }

    /// Writes an object. In a bucket with object lock, some are retained for a while.
    pub(crate) async fn put(&self, size: usize) -> Answer {
        let mut body = self.dice.bytes(size);
        if !is_ballast(&self.entry.key) && self.dice.one_in(2) {
            // So that it can be compressed.
            body.iter_mut().skip(16).for_each(|byte| *byte &= 0x0f);
        }
        let is_own = self.entry.key == CUSTOMER_KEY;
        let (content, mark) = (Content::of(&body), self.dice.draw());
        let mut version = Version { content: Some(content), ..Version::default() };
        let mut request = self.request("PUT", "").header(MARK, mark).with_customer_key(&self.entry.key).body(body);
        let asked = Asked {
            has_tags: self.dice.one_in(3),
            has_checksum: self.dice.one_in(2),
            uses_kms: !is_own && self.dice.one_in(8),
        };
        if asked.has_checksum {
            request = request.with_crc32();
        }
        if asked.has_tags {
            request = request.header("x-amz-tagging", "drawn=first");
        }
        if self.entry.is_versioned && self.dice.one_in(if self.entry.bucket == KEPT { 5 } else { 40 }) {
            version.retained_until_ms = (self.scene.now_ms() / 1000 + self.dice.within(5..40)) * 1000;
            request = request.with_md5().header("x-amz-object-lock-mode", "COMPLIANCE");
            request = request.header("x-amz-object-lock-retain-until-date", date_text(version.retained_until_ms));
        }
        if asked.uses_kms || !is_own && self.dice.one_in(8) {
            request = request.header("x-amz-server-side-encryption", if asked.uses_kms { "aws:kms" } else { "AES256" });
        }
        self.scene.count_write(size as u64);
        let attributes = self.scene.site.attributes.borrow().clone();
        attributes.ask(mark, content, asked);
        let answer = self.send(Change::Write(version), &request).await;
        attributes.note_etag(mark, content, answer.header("etag"));
        answer
    }

    /// Begins a multipart upload, and sends its only part.
    pub(crate) async fn open_upload(&self) -> Option<Upload> {
        if self.entry.key == CUSTOMER_KEY {
            return None;
        }
        let site = &self.scene.site;
        let created = site.s3(&self.request("POST", "?uploads").header(MARK, self.dice.draw())).await;
        let id = element(created.text(), "UploadId")?.to_owned();
        let body = self.dice.bytes(self.draw_size());
        let content = Content::of(&body);
        self.scene.count_write(content.bytes);
        let part = site.s3(&self.request("PUT", &format!("?partNumber=1&uploadId={id}")).body(body)).await;
        let (bucket, key) = (self.entry.bucket.clone(), self.entry.key.clone());
        Some(Upload { bucket, key, id, etag: part.header("etag")?.into(), content, sent_ms: self.scene.now_ms() })
    }

    /// Completes an upload of this key.
    pub(crate) async fn complete(&self, Upload { id, etag, content, .. }: &Upload) -> Answer {
        let part = format!("<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>");
        let request = self.request("POST", &format!("?uploadId={id}"));
        let request = request.body(format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"));
        self.send(Change::Write(Version { content: Some(*content), ..Version::default() }), &request).await
    }

    /// Writes an object by a multipart upload, or aborts that, or leaves it open until the run's end.
    pub(crate) async fn upload(&self) {
        let Some(upload) = self.open_upload().await else { return };
        tokio::time::sleep(self.dice.seconds(0..3)).await;
        match self.dice.below(8) {
            0 => self.scene.open_uploads.borrow_mut().push(upload),
            1 => drop(self.scene.site.s3(&self.request("DELETE", &format!("?uploadId={}", upload.id))).await),
            _ => drop(self.complete(&upload).await),
        }
    }

    /// Aborts an upload with so many parts that its shard takes it apart in the background.
    pub(crate) async fn abort_long_upload(&self) {
        let Some(Upload { id, .. }) = self.open_upload().await else { return };
        let put = async |number| {
            let part = self.request("PUT", &format!("?partNumber={number}&uploadId={id}"));
            let bytes = if number % 16 == 0 { self.draw_size() } else { 1 };
            self.scene.count_write(bytes as u64);
            self.scene.count_freed(bytes as u64);
            self.scene.site.s3(&part.body(self.dice.bytes(bytes))).await;
        };
        stream::iter(2..=LONG_UPLOAD_PARTS).for_each_concurrent(REQUESTS_AT_ONCE, put).await;
        self.scene.site.s3(&self.request("DELETE", &format!("?uploadId={id}"))).await;
    }

    /// Sends a request that the manual says is refused.
    async fn trespass(&self, request: &Request, why: &str) {
        if self.scene.site.s3(request).await.is_done() {
            self.scene.find(Oracle::Data, format!("{} {} succeeds, although {why}", request.method, request.target));
        }
    }

    /// Tries to change a snapshot.
    pub(crate) async fn change_snapshot(&self) {
        let request = match self.dice.below(3) {
            0 => self.request("PUT", "").body(self.dice.bytes(self.draw_size())),
            1 => self.request("DELETE", ""),
            _ => Request::new("DELETE", format!("/{}", self.entry.bucket)),
        };
        self.trespass(&request, "the bucket is a snapshot").await;
    }

    /// Tries to shorten a retention, or to delete the bucket of a version that has one.
    pub(crate) async fn defy_retention(&self) {
        let until_ms = self.scene.now_ms() + 2 * CLOCK_SLACK_MS;
        let Some(id) = self.known_version(|it| it.retained_until_ms > until_ms + CLOCK_SLACK_MS) else { return };
        let date = format!("<RetainUntilDate>{}</RetainUntilDate>", date_text(until_ms));
        let shorten = self.request("PUT", &format!("?retention&versionId={id}"));
        let shorten = shorten.body(format!("<Retention><Mode>COMPLIANCE</Mode>{date}</Retention>")).with_md5();
        let delete = Request::new("DELETE", format!("/{}", self.entry.bucket));
        let request = self.dice.pick([shorten.header("x-amz-bypass-governance-retention", true), delete]);
        self.trespass(&request, "a version has a retention").await;
    }

    /// Copies an object of the same bucket to this key, which may be its own.
    pub(crate) async fn copy(&self, source: &Entry) {
        let is_own = source.key == self.entry.key;
        let turn = source.turn.try_lock();
        let Some(content) = self.certain_content(source).filter(|_| is_own || turn.is_ok()) else { return };
        let request = self.request("PUT", "").header("x-amz-copy-source", source.path());
        let request = request.header("x-amz-metadata-directive", "REPLACE").header(MARK, self.dice.draw());
        self.scene.count_write(content.bytes);
        self.send_from(source, content, &request).await;
    }

    /// Sends a request that gives this key the content of another one.
    async fn send_from(&self, source: &Entry, content: Content, request: &Request) -> Answer {
        let (began_ms, forgotten_ms) = (self.scene.now_ms(), self.scene.forgotten_ms.get());
        let number = self.begin(Change::Write(Version { content: Some(content), ..Version::default() }));
        let answer = self.scene.site.s3(request).await;
        // If a recovery or a restore has changed the source meanwhile, the history does not know what was taken.
        let states = source.history.borrow_mut().stacks_between(began_ms + 1, self.scene.now_ms(), self.scene.now_ms());
        let has_changed = states.iter().any(|stack| current(stack).is_some_and(|other| other != content));
        let is_rolled_back = self.scene.roll_back.try_lock().is_err() || forgotten_ms != self.scene.forgotten_ms.get();
        if has_changed && is_rolled_back {
            self.entry.is_given_up.set(true);
        }
        self.end(number, request, &answer);
        answer
    }

    /// Deletes the current object.
    pub(crate) async fn delete(&self) {
        self.send(Change::Write(Version::default()), &self.request("DELETE", "")).await;
    }

    /// Deletes a version for good, which its lock must prevent.
    pub(crate) async fn destroy_version(&self) {
        let Some(id) = self.known_version(|_| true) else { return };
        self.send(Change::Destroy(id.clone()), &self.request("DELETE", &format!("?versionId={id}"))).await;
    }

    /// Places or ends a legal hold.
    pub(crate) async fn hold(&self, is_held: bool) {
        let Some(id) = self.known_version(|it| it.content.is_some() && it.is_held != is_held) else { return };
        let request = hold_request(&self.entry.bucket, &self.entry.key, &id, is_held);
        self.send(Change::Hold(id, is_held), &request).await;
    }

    /// Gives a version a retention, unless it has one.
    pub(crate) async fn retain(&self, time_ms: u64) -> bool {
        let Some(id) = self.known_version(|it| it.content.is_some() && it.retained_until_ms == 0) else { return false };
        let date = format!("<RetainUntilDate>{}</RetainUntilDate>", date_text(self.scene.now_ms() + time_ms));
        let request = self.request("PUT", &format!("?retention&versionId={id}"));
        let request = request.body(format!("<Retention><Mode>GOVERNANCE</Mode>{date}</Retention>")).with_md5();
        // Nothing else expects it.
        self.entry.is_given_up.set(true);
        self.scene.site.s3(&request).await.is_done()
    }

    /// Changes the tags, which must not change the object.
    pub(crate) async fn tag(&self) {
        let tags = format!(
            "<Tagging><TagSet><Tag><Key>drawn</Key><Value>{}</Value></Tag></TagSet></Tagging>",
            self.dice.draw()
        );
        self.scene.site.s3(&self.request("PUT", "?tagging").body(tags).with_md5()).await;
    }

    /// Changes the ACL, which must not change the object.
    pub(crate) async fn set_acl(&self) {
        self.scene.site.s3(&self.request("PUT", "?acl").header("x-amz-acl", "private")).await;
    }

    /// Appends at the end that the history knows of.
    pub(crate) async fn append(&self) {
        let Some(before) = self.certain_content(self.entry).filter(|it| it.bytes < APPENDED_BYTES_MAX) else {
            return drop(self.put(self.draw_size()).await);
        };
        let more = self.dice.bytes(self.draw_size());
        self.scene.count_write(before.bytes + more.len() as u64);
        let change = Change::Append(before.bytes, Content::of(&more));
        self.send(change, &self.request("PUT", "").header("x-amz-write-offset-bytes", before.bytes).body(more)).await;
    }

    /// Renames another object to this key.
    pub(crate) async fn rename(&self, source: &Entry) {
        let Ok(_turn) = source.turn.try_lock() else { return };
        let Some(content) = self.certain_content(source) else { return };
        let request = self.request("PUT", "?renameObject").header("x-amz-rename-source", source.path());
        let of_source = Writer { entry: source, ..*self };
        let removal = of_source.begin(Change::Write(Version::default()));
        let answer = self.send_from(source, content, &request).await;
        of_source.end(removal, &request, &answer);
    }
}
