//! The object reader: it fetches pieces of an object's stripes ahead of its caller, and returns their bytes in order.

pub(crate) mod cache;
pub(crate) mod decode;
pub(crate) mod fetch;
pub(crate) mod opening;
pub(crate) mod readers;
pub(crate) mod shared;

use crate::client::{Client, unexpected};
use crate::config::{
    READ_ACCOUNT_TIMES_FREE, READ_AHEAD_BYTES_MAX, READ_AHEAD_BYTES_ROTATING, READ_LEAN_BYTES_MAX, READ_SHARE_OF_FREE,
    piece_frames,
};
use crate::geometry::{Piece, payload_slices, pieces};
use crate::keys::sealing::DataKey;
use crate::share::{Share, with_held};
use crate::task::Task;
use crate::write::compression::Expanding;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use opening::SealedStripe;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::cluster::pools::Striping;
use plinth_protocol::frame::FRAME_BYTES;
use plinth_protocol::meta::{LIST_ENTRIES_MAX, ObjectView, PartsPage, PartsQuery, Query, Reply};
use plinth_protocol::object::{Body, COMPRESSED_CHUNK_BYTES, Compression, ObjectBody, PartRow, PartSpan};
use plinth_protocol::packs::Member;
use plinth_protocol::storage::DeviceClass;
use plinth_protocol::stripe::{Owner, StripeRef};
use plinth_protocol::{BucketId, Failure, FailureKind, HybridTime, UploadId, VersionId};
use plinth_transport::BoxFuture;
use readers::{LongRead, Reclaimable};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// How long the question for a page of part rows may take.
const PARTS_TIMEOUT: Duration = Duration::from_secs(10);
/// By how much a retention may seem shorter here than it was: clocks run at different rates.
const RETENTION_DOUBT: Duration = Duration::from_secs(10);
/// Bytes of part rows that one page should stay below.
const PARTS_PAGE_BYTES: u64 = 256 << 10;
/// Estimated bytes of a part row without its stripes.
const PART_ROW_BYTES: u64 = 300;
/// Estimated bytes of one stripe reference in a part row.
const STRIPE_REF_BYTES: u64 = 112;
/// Bytes of one compressed chunk in a part row.
const FRAME_ENTRY_BYTES: u64 = 4;

impl Client {
    /// Reads a range of an object, given as a query for it with `body` answered. A range beyond the
    /// object, or a view without body, makes the reader fail at its first bytes with `Invalid`. `data_key` is that of
    /// the body's envelope ([`Client::key_of`]).
    pub fn open(
        &self,
        bucket: BucketId,
        key: &str,
        view: &ObjectView,
        range: Range<u64>,
        data_key: Option<DataKey>,
    ) -> ObjectReader {
        let (bucket, key) = (view.row.home_bucket(bucket), view.row.home_key(key));
        let mut window = Window {
            client: self.clone(),
            opened: Instant::now(),
            whose: (bucket, key.into()),
            version: view.row.made(),
            body_id: view.row.link.as_ref().map_or(view.row.body_id(), |link| Some(link.version)),
            upload: view.row.upload,
            alive: None,
            expanding: Expanding::default(),
            sources: VecDeque::new(),
            parts: None,
            pieces: VecDeque::new(),
            fetches: FuturesOrdered::new(),
            fetching: VecDeque::new(),
            fetching_bytes: 0,
            ahead_bytes_max: READ_AHEAD_BYTES_MAX,
            paging: None,
            current: None,
            ready: VecDeque::new(),
            failure: None,
            asked: Instant::now(),
            is_awaited: false,
            uses_cache: false,
        };
        let body = view.body.as_ref().filter(|_| range.start <= range.end && range.end <= view.row.size_bytes);
        let named = data_key.as_ref().map(|key| key.envelope().key);
        let begun = match (body, view.row.upload) {
            (None, _) => Err(Failure::new(FailureKind::Invalid, "no such range, or no body to read")),
            (Some(body), _) if body.envelope.as_ref().map(|envelope| envelope.key) != named => {
                Err(Failure::new(FailureKind::Invalid, "the key is not the object's"))
            }
            (Some(ObjectBody { body: Body::Parts(spans), .. }), Some(upload)) => {
                window.parts = Parts::over(bucket, key, upload, spans, range, data_key);
                Ok(())
            }
            (Some(ObjectBody { body, compression, .. }), _) => {
                let (compression, size_bytes) = (compression.as_deref(), view.row.size_bytes);
                window.push(Whole { body, compression, size_bytes, part: None, key: data_key }, range)
            }
        };
        window.failure = begun.err();
        let window = Arc::new(Mutex::new(window));
        let number = self.inner.readers.enter(window.clone());
        ObjectReader { client: self.clone(), window, number }
    }
}

/// Yields an object's bytes in order, each verified.
pub struct ObjectReader {
    client: Client,
    /// Shared with [`Readers`](readers::Readers) alone, which empties it where its caller stalls.
    window: Arc<Mutex<Window>>,
    number: u64,
}

impl ObjectReader {
    /// Has the reader use the client's cache of frames. Jobs and checks don't: they must see what the disks have.
    pub fn cached(self) -> Self {
        self.window.lock().unwrap_or_else(PoisonError::into_inner).uses_cache = true;
        self
    }

    /// Returns the next bytes; nothing at the end. An error ends the body: bytes that were handed
    /// out before it are right, those that follow are lost.
    pub async fn next(&mut self) -> Option<Result<Bytes, Failure>> {
        std::future::poll_fn(|cx| self.poll_next(cx)).await
    }

    /// As [`ObjectReader::next`], for callers that poll.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Failure>>> {
        let mut window = self.window.lock().unwrap_or_else(PoisonError::into_inner);
        let polled = window.poll_expanded(cx);
        window.asked = Instant::now();
        window.is_awaited = polled.is_pending();
        polled
    }
}

impl Drop for ObjectReader {
    fn drop(&mut self) {
        self.client.inner.readers.leave(self.number);
    }
}

/// What a reader has under way and ready.
struct Window {
    client: Client,
    opened: Instant,
    /// Bucket and key.
    whose: (BucketId, String),
    /// When the object was committed.
    version: HybridTime,
    /// With bucket and key, these name the rows that have the stripes.
    body_id: Option<VersionId>,
    upload: Option<UploadId>,
    /// Of a long read: its hold ends when this is dropped.
    alive: Option<oneshot::Sender<()>>,
    expanding: Expanding,
    /// What follows, not yet cut into pieces.
    sources: VecDeque<Source>,
    /// Parts whose rows are not yet fetched.
    parts: Option<Parts>,
    pieces: VecDeque<(Arc<SealedStripe>, Piece)>,
    /// Pieces that are being fetched; they answer in order.
    fetches: FuturesOrdered<BoxFuture<'static, Result<Chunk, Failure>>>,
    /// What `fetches` are, in the same order.
    fetching: VecDeque<(Arc<SealedStripe>, Piece)>,
    fetching_bytes: usize,
    /// By the disks of the last stripe.
    ahead_bytes_max: usize,
    paging: Option<BoxFuture<'static, Result<Page, Failure>>>,
    /// The piece whose frames are in `ready`.
    current: Option<(Arc<SealedStripe>, Piece)>,
    ready: VecDeque<Bytes>,
    failure: Option<Failure>,
    /// When the caller last asked.
    asked: Instant,
    /// Whether the caller waits for what it asked.
    is_awaited: bool,
    uses_cache: bool,
}

/// Where some of the bytes are.
enum Source {
    /// Here: a part that was small enough for its row.
    Inline(Bytes),
    /// In this range of a stripe's payload.
    Stripe(Arc<SealedStripe>, Range<u64>),
}

/// The bytes of an object that is not made of parts, or of one part.
struct Whole<'a> {
    body: &'a Body,
    compression: Option<&'a Compression>,
    size_bytes: u64,
    part: Option<u16>,
    key: Option<DataKey>,
}

/// Part rows by number, each with its key.
type Page = Vec<(u16, PartRow, Option<DataKey>)>;

/// A fetched piece: a run of frames and the payload bytes of it that are wanted.
struct Chunk {
    frames: Bytes,
    wanted: Range<usize>,
}

impl Reclaimable for Window {
    fn as_long_read(&mut self) -> LongRead {
        let ((bucket, key), (alive, ended)) = (self.whose.clone(), oneshot::channel());
        self.alive = Some(alive);
        LongRead { bucket, key, version: self.version, opened: self.opened, ended }
    }

    fn break_off(&mut self, failure: Failure) {
        // A caller that waits is woken by what is under way.
        self.failure.get_or_insert(failure);
    }

    fn is_stalled(&self, now: Instant, after: Duration) -> bool {
        let keeps = || self.current.iter().chain(&self.pieces).any(|(stripe, _)| stripe.kept.holds_memory());
        !self.is_awaited && now >= self.asked + after && (self.fetching_bytes > 0 || !self.ready.is_empty() || keeps())
    }

    fn give_back(&mut self) {
        self.fetches = FuturesOrdered::new();
        self.fetching_bytes = 0;
        while let Some(piece) = self.fetching.pop_back() {
            self.pieces.push_front(piece);
        }
        self.current.iter().chain(&self.pieces).for_each(|(stripe, _)| stripe.kept.give_back());
        // Bytes that came with a row take no memory that is shared.
        let Some((stripe, piece)) = self.current.take().filter(|_| !self.ready.is_empty()) else { return };
        let handed_out = piece.count - self.ready.len();
        let rest = if handed_out > 0 { piece.split(handed_out).1 } else { piece };
        self.pieces.push_front((stripe, rest));
        self.ready.clear();
    }
}

impl Window {
    fn poll_expanded(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Failure>>> {
        loop {
            match self.expanding.poll() {
                Ok(Some(bytes)) => return Poll::Ready(Some(Ok(bytes))),
                Ok(None) => {}
                Err(failure) => {
                    self.abandon();
                    return Poll::Ready(Some(Err(failure)));
                }
            }
            match ready!(self.poll_next(cx)) {
                Some(Ok(stored)) => self.expanding.handle(stored),
                end => return Poll::Ready(end),
            }
        }
    }

    /// Returns the next stored bytes, opened.
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Failure>>> {
        loop {
            if let Some(bytes) = self.ready.pop_front() {
                self.client.inner.counters.bytes_read.add(bytes.len() as u64);
                return Poll::Ready(Some(Ok(bytes)));
            }
            if let Some(failure) = self.failure.take() {
                self.report(&failure);
                self.abandon();
                return Poll::Ready(Some(Err(failure)));
            }
            self.fetch_ahead();
            if self.fetches.is_empty() {
                match ready!(self.poll_idle(cx)) {
                    true => continue,
                    false => return Poll::Ready(None),
                }
            }
            match ready!(self.fetches.poll_next_unpin(cx)) {
                Some(Ok(chunk)) => self.cut(chunk),
                Some(Err(failure)) => {
                    self.note_unreadable(&failure);
                    self.failure = Some(failure);
                }
                None => {}
            }
        }
    }

    /// Has the damage of the stripe recorded whose fetch has just failed.
    fn note_unreadable(&self, failure: &Failure) {
        // The reader of a member has reported its pack.
        let Some((stripe, _)) = self.fetching.front().filter(|(stripe, _)| stripe.member.is_none()) else { return };
        let ((bucket, key), part) = (self.whose.clone(), stripe.part);
        let version = self.body_id.filter(|id| *id != VersionId::NULL && part.is_none());
        let owner = Owner { bucket, key, upload: part.and(self.upload), part, ordinal: 0, offset: 0, version };
        self.client.note_unreadable(&stripe.reference, failure, owner);
    }

    /// Tells the log of a read that is cut because its object has gone meanwhile.
    fn report(&self, failure: &Failure) {
        let (read_for, retention) = (self.opened.elapsed(), self.client.inner.config.deferred_delete_after);
        let gone = match failure.kind {
            FailureKind::NotFound => read_for >= retention.saturating_sub(RETENTION_DOUBT),
            // Part rows are those of another object, or of none; or the read has no hold.
            FailureKind::Conflict => true,
            _ => false,
        };
        if gone {
            tracing::warn!(
                event = "read_cut",
                bucket = %self.whose.0,
                key = self.whose.1,
                read_for_s = read_for.as_secs(),
                retention_s = retention.as_secs(),
                %failure,
                "read cut: it has outlasted the retention period without a hold, or its object has gone"
            );
        }
    }

    /// Gives up what is under way and what would follow.
    fn abandon(&mut self) {
        self.fetches = FuturesOrdered::new();
        self.fetching.clear();
        self.fetching_bytes = 0;
        self.sources.clear();
        self.pieces.clear();
        self.ready.clear();
        self.expanding = Expanding::default();
        (self.parts, self.paging, self.current) = (None, None, None);
    }

    /// Nothing is being fetched: gets the next page of part rows, or a little of the next piece.
    /// Ready with `false` at the end of the range.
    fn poll_idle(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        if !self.pieces.is_empty() {
            // Memory is scarce. Waiting for it would mean waiting for readers that may wait for this very one, as
            // copies do, or for clients that hardly read.
            self.client.inner.readers.reclaim(Instant::now());
            self.split_front(READ_LEAN_BYTES_MAX / FRAME_BYTES);
            let held = self.client.inner.read_budget.try_acquire(&self.client.tenant, self.front_bytes());
            self.fetch_next(held);
            return Poll::Ready(true);
        }
        if let Some(Source::Inline(bytes)) = self.sources.pop_front_if(|source| matches!(source, Source::Inline(_))) {
            self.current = None;
            self.ready.push_back(bytes);
            return Poll::Ready(true);
        }
        let Some(parts) = &self.parts else { return Poll::Ready(false) };
        let paging = self.paging.get_or_insert_with(|| Box::pin(parts.page(self.client.clone())));
        let page = ready!(paging.as_mut().poll(cx));
        self.paging = None;
        if let Err(failure) = page.and_then(|page| self.take_page(page)) {
            self.failure = Some(failure);
        }
        Poll::Ready(true)
    }

    /// Starts fetching pieces while there is room in the window and memory for more.
    fn fetch_ahead(&mut self) {
        while self.cut_sources() {
            let Client { inner, tenant, .. } = &self.client;
            let (free, own) = inner.read_budget.free_and_own(tenant);
            let left = free.saturating_mul(READ_ACCOUNT_TIMES_FREE).saturating_sub(own);
            let share = (free / READ_SHARE_OF_FREE).min(self.ahead_bytes_max).min(left);
            if self.front_bytes() > share {
                // Scarce: no more than the share, and that only after what is under way.
                if self.fetching_bytes > 0 || share <= READ_LEAN_BYTES_MAX {
                    return;
                }
                self.split_front(share / FRAME_BYTES);
            } else if self.fetching_bytes >= share {
                return;
            }
            let Client { inner, tenant, .. } = &self.client;
            let Some(held) = inner.read_budget.try_acquire(tenant, self.front_bytes()) else { return };
            self.fetch_next(Some(held));
        }
    }

    /// Returns the bytes of the next piece, which is there.
    fn front_bytes(&self) -> usize {
        self.pieces.front().map_or(0, |(_, piece)| piece.count * FRAME_BYTES)
    }

    /// Cuts the next piece after its first `frames`, where it has more.
    fn split_front(&mut self, frames: usize) {
        let Some((stripe, piece)) = self.pieces.front_mut() else { return };
        if piece.count > frames {
            let (head, rest) = piece.split(frames);
            let stripe = stripe.clone();
            *piece = rest;
            self.pieces.push_front((stripe, head));
        }
    }

    /// Sees to it that there are pieces; returns whether there are.
    fn cut_sources(&mut self) -> bool {
        while self.pieces.is_empty() {
            // Bytes that are here wait until what stands before them has been handed out.
            if matches!(self.sources.front(), Some(Source::Inline(_))) {
                return false;
            }
            let Some(Source::Stripe(stripe, range)) = self.sources.pop_front() else { return false };
            let view = self.client.view();
            let class = view.class_of(&stripe.reference);
            self.ahead_bytes_max =
                if class == DeviceClass::Hdd { READ_AHEAD_BYTES_ROTATING } else { READ_AHEAD_BYTES_MAX };
            let cut = pieces(&stripe.reference, range, piece_frames(class));
            stripe.kept.plan(&view, &stripe.reference, &cut);
            self.pieces.extend(cut.into_iter().map(|piece| (stripe.clone(), piece)));
        }
        true
    }

    fn fetch_next(&mut self, held: Option<Share>) {
        let (stripe, piece) = self.pieces.pop_front().expect("the caller saw it");
        let (client, uses_cache) = (self.client.clone(), self.uses_cache);
        self.fetching_bytes += piece.wanted.len();
        self.fetching.push_back((stripe.clone(), piece.clone()));
        // A task of its own: it goes on, and gives its turn back, also while nobody takes what the reader has.
        let fetch = Task::spawn(async move {
            let frames = client.fetch_opened(&stripe, &piece, uses_cache).await?;
            Ok(Chunk { frames: with_held(frames, held), wanted: piece.wanted })
        });
        self.fetches.push_back(Box::pin(fetch.done()));
    }

    /// Cuts the payload out of a run of frames: a slice of each, no copy.
    fn cut(&mut self, chunk: Chunk) {
        self.fetching_bytes -= chunk.wanted.len();
        self.current = self.fetching.pop_front();
        self.ready.extend(payload_slices(&chunk.frames, chunk.wanted));
    }

    /// Queues a range of an object or part.
    fn push(&mut self, whole: Whole<'_>, range: Range<u64>) -> Result<(), Failure> {
        let corrupt = |text: &str| Err(Failure::new(FailureKind::Corrupt, text));
        if range.is_empty() {
            return Ok(());
        }
        // Bytes in clear under an envelope are somebody else's.
        if !whole.body.is_sealed_with(whole.key.as_ref().map(|key| key.envelope().key)) {
            return corrupt("the bytes are not sealed as their envelope says");
        }
        let range = self.expanding.expect(whole.compression, whole.size_bytes, range)?;
        let bytes = match (whole.body, &whole.key) {
            (Body::Inline(bytes), _) => bytes.clone(),
            (Body::Sealed(sealed), Some(key)) => key.open_row(whole.part, sealed)?,
            (Body::Stripes(stripes), _) => return self.push_stripes(&whole, stripes, range),
            (Body::Packed(member), Some(key)) => return self.push_member(member, key, range),
            (Body::Sealed(_) | Body::Packed(_), None) => return corrupt("sealed bytes without a key"),
            (Body::Parts(_), _) => return corrupt("parts without an upload"),
        };
        if range.end > bytes.len() as u64 {
            return corrupt("the body does not hold the range");
        }
        self.sources.push_back(Source::Inline(bytes.slice(range.start as usize..range.end as usize)));
        Ok(())
    }

    /// Queues a range of a member of a pack, as if it were a stripe with one data fragment in the pack's placement group.
    fn push_member(&mut self, member: &Member, key: &DataKey, range: Range<u64>) -> Result<(), Failure> {
        let original = &member.original;
        let reference = StripeRef {
            pg: member.hint.first().map_or(original.pg, |hint| hint.pg),
            fragment_payload_bytes: original.payload_bytes.try_into().unwrap_or(0),
            ..original.clone()
        };
        check_stripe(&reference)?;
        if range.end > reference.payload_bytes {
            return Err(Failure::new(FailureKind::Corrupt, "the entry of the pack is shorter than the object"));
        }
        let key = Some(key.clone());
        let member = Some(Box::new(member.clone()));
        let stripe = SealedStripe { reference, key, part: None, offset: 0, kept: Default::default(), member };
        self.sources.push_back(Source::Stripe(Arc::new(stripe), range));
        Ok(())
    }

    fn push_stripes(&mut self, whole: &Whole<'_>, stripes: &[StripeRef], range: Range<u64>) -> Result<(), Failure> {
        let mut start = 0u64;
        for stripe in stripes {
            if stripe.plain_bytes.is_some() || stripe.pack_offset.is_some() {
                let text = format!("{}: no writer makes such a stripe", stripe.stripe);
                return Err(Failure::new(FailureKind::Invalid, text));
            }
            check_stripe(stripe)?;
            let end = start + stripe.payload_bytes;
            let wanted = range.start.max(start)..range.end.min(end);
            if wanted.start < wanted.end {
                let (reference, key, kept) = (stripe.clone(), whole.key.clone(), Default::default());
                let stripe =
                    Arc::new(SealedStripe { reference, key, part: whole.part, offset: start, kept, member: None });
                self.sources.push_back(Source::Stripe(stripe, wanted.start - start..wanted.end - start));
            }
            start = end;
        }
        let short = || Failure::new(FailureKind::Corrupt, "the stripes are shorter than the object");
        if start < range.end { Err(short()) } else { Ok(()) }
    }

    /// Queues what a page of part rows holds of the range.
    fn take_page(&mut self, page: Page) -> Result<(), Failure> {
        let gone = || Failure::new(FailureKind::Conflict, "the object changed while it was read");
        let Some(parts) = &mut self.parts else { return Ok(()) };
        let mut found = Vec::new();
        for (number, row, key) in page {
            let Some((span, range)) = parts.wanted.front() else { break };
            if number < span.number {
                continue; // Uploaded, but not part of the object.
            }
            if number != span.number || row.size_bytes != span.size_bytes {
                return Err(gone());
            }
            found.push((number, row, key, range.clone()));
            parts.wanted.pop_front();
        }
        if parts.wanted.is_empty() {
            self.parts = None;
        } else if found.is_empty() {
            return Err(gone());
        }
        found.into_iter().try_for_each(|(number, PartRow { body, compression, size_bytes, .. }, key, range)| {
            let compression = compression.as_deref();
            self.push(Whole { body: &body, compression, size_bytes, part: Some(number), key }, range)
        })
    }
}

/// Checks a stripe reference of a row before anything is computed from it.
pub(crate) fn check_stripe(stripe: &StripeRef) -> Result<(), Failure> {
    let corrupt = |error| Failure::new(FailureKind::Corrupt, format!("{}: {error}", stripe.stripe));
    stripe.check().map_err(corrupt)
}

/// The parts of an object that a range meets and whose rows are still to be fetched.
struct Parts {
    bucket: BucketId,
    key: String,
    upload: UploadId,
    /// Each with the range that is wanted of it.
    wanted: VecDeque<(PartSpan, Range<u64>)>,
    /// The key of those that have none of their own.
    shared: Option<DataKey>,
}

impl Parts {
    fn over(
        bucket: BucketId,
        key: &str,
        upload: UploadId,
        spans: &[PartSpan],
        range: Range<u64>,
        shared: Option<DataKey>,
    ) -> Option<Self> {
        let mut wanted = VecDeque::new();
        let mut start = 0u64;
        for span in spans {
            let end = start.saturating_add(span.size_bytes);
            let meets = range.start.max(start)..range.end.min(end);
            if meets.start < meets.end {
                wanted.push_back((span.clone(), meets.start - start..meets.end - start));
            }
            start = end;
        }
        (!wanted.is_empty()).then(|| Parts { bucket, key: key.into(), upload, wanted, shared })
    }

    /// Asks for the next rows: as many as should fit into one page.
    fn page(&self, client: Client) -> impl Future<Output = Result<Page, Failure>> + Send + use<> {
        let map = client.map();
        let stripe_bytes = |Striping { code, fragment_bytes_max, .. }| {
            u64::from(fragment_bytes_max).max(FRAME_BYTES as u64) * u64::from(code.k)
        };
        let stripe_bytes = map.pools().ids().map(|pool| stripe_bytes(map.striping(pool))).min().unwrap_or(1);
        let mut page_bytes = 0u64;
        let fits = |(span, _): &&(PartSpan, Range<u64>)| {
            let stripes = span.size_bytes.div_ceil(stripe_bytes.max(1));
            let frames = span.size_bytes / COMPRESSED_CHUNK_BYTES as u64 * FRAME_ENTRY_BYTES;
            page_bytes = stripes.saturating_mul(STRIPE_REF_BYTES).saturating_add(PART_ROW_BYTES + frames + page_bytes);
            page_bytes <= PARTS_PAGE_BYTES
        };
        let limit = (self.wanted.iter().take_while(fits).count().max(1) as u32).min(LIST_ENTRIES_MAX);
        let query = PartsQuery {
            bucket: self.bucket,
            key: self.key.clone(),
            upload: self.upload,
            from: self.wanted.front().map_or(0, |(span, _)| span.number),
            limit,
        };
        let (bucket, shared) = (self.bucket, self.shared.clone());
        async move {
            let group = client.group_of(query.bucket, &query.key);
            let ask = |query| client.query(group, query, Instant::now() + PARTS_TIMEOUT);
            let mut reply = ask(Query::Parts(query.clone())).await?;
            if matches!(reply, Reply::Absent(_)) && client.has_feature(Feature::SafePoint) {
                reply = ask(Query::KeptParts(query)).await?;
            }
            match reply {
                Reply::Parts(page) => with_keys(&client, bucket, page, shared).await,
                Reply::Absent(_) => Err(Failure::new(FailureKind::Conflict, "the object changed while it was read")),
                _ => Err(unexpected("Parts")),
            }
        }
    }
}

/// Gives each part its key: its own, else that of its object.
async fn with_keys(
    client: &Client,
    bucket: BucketId,
    page: PartsPage,
    shared: Option<DataKey>,
) -> Result<Page, Failure> {
    let mut parts = Page::with_capacity(page.parts.len());
    for (number, row) in page.parts {
        let key = match &row.envelope {
            Some(own) => Some(client.open_key(bucket, own, shared.as_ref().and_then(DataKey::customer)).await?),
            None => shared.clone(),
        };
        parts.push((number, row, key));
    }
    Ok(parts)
}
