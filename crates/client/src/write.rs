//! The object writer: it keeps a tiny object inline, for its metadata row, and writes a larger one stripe by stripe.

pub(crate) mod compression;
pub(crate) mod deliver;
pub(crate) mod filling;
mod gathering;
pub(crate) mod send;
pub(crate) mod skipping;
pub(crate) mod writer_id;
pub(crate) mod writer_lease;

use crate::client::Client;
use crate::config::{SHORT_STRIPES_MAX, SLOW_STRIPE, STAGED_BYTES_MAX, STRIPES_IN_FLIGHT_MAX};
use crate::geometry::StripeShape;
use crate::keys::sealing::{DataKey, FramePlace};
use crate::rewrites::attempts::Attempts;
use crate::share::Share;
use crate::task::Task;
use bytes::Bytes;
use compression::{Chunk, Compressing};
use filling::{Filling, Seals};
use gathering::Gathered;
use plinth_memory::classes::Pool;
use plinth_protocol::cluster::pools::PoolId;
use plinth_protocol::frame::SEAL_BYTES;
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::object::{Body, COMPRESSED_CHUNK_BYTES, Content, INLINE_BYTES_MAX};
use plinth_protocol::storage::IoClass;
use plinth_protocol::stripe::{Code, Owner, Sealing, StripeRef};
use plinth_protocol::{Failure, FailureKind};
use send::{Destination, Label, Sent};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::time::Instant;

/// What happens to an object's bytes before they are erasure-coded.
#[derive(Clone, Default)]
pub struct Storing {
    /// They are sealed with this key. Absent: they are stored in clear.
    pub key: Option<DataKey>,
    /// They are compressed first, if a sample shrinks.
    pub compresses: bool,
}

impl From<Option<DataKey>> for Storing {
    fn from(key: Option<DataKey>) -> Self {
        Storing { key, compresses: false }
    }
}

impl Client {
    /// Starts an object or part. The writer fills in the owner's ordinal and offset; `size_hint` is
    /// the object's size in bytes where it is known: a wrong one costs space, nothing else.
    pub fn write(&self, owner: Owner, size_hint: Option<u64>, storing: Storing) -> ObjectWriter {
        let is_tiny = size_hint.is_some_and(|size| size <= INLINE_BYTES_MAX as u64);
        ObjectWriter {
            compressing: (storing.compresses && !is_tiny).then(|| (Box::default(), size_hint)),
            key: storing.key.map(|key| (key, self.draw())),
            label: None,
            class: StorageClass::Standard,
            pool: None,
            io_class: IoClass::Write,
            may_narrow: true,
            attempts: None,
            client: self.clone(),
            owner: Owner { ordinal: 0, offset: 0, ..owner },
            size_hint,
            staged: Vec::new(),
            gathered: Gathered::default(),
            inline_bytes_max: INLINE_BYTES_MAX,
            open: None,
            opened_at: Instant::now(),
            short_stripes: 0,
            done: Vec::new(),
            in_flight: VecDeque::new(),
        }
    }
}

/// Takes an object's bytes and makes them durable. Dropping it abandons the object: what reached
/// the disks is garbage that nothing refers to.
pub struct ObjectWriter {
    client: Client,
    /// Whose bytes the next stripe holds; its offset is where that stripe starts.
    owner: Owner,
    /// How many bytes will be stored.
    size_hint: Option<u64>,
    /// With the object's size before compression.
    compressing: Option<(Box<Compressing>, Option<u64>)>,
    /// With the id of this write.
    key: Option<(DataKey, u128)>,
    /// Made for the first stripe, unless it is given.
    pub(crate) label: Option<Label>,
    class: StorageClass,
    /// Chosen by the class for the first stripe, unless it is given. All stripes of a row are in one pool.
    pub(crate) pool: Option<PoolId>,
    /// `Repair` may use the space beyond the write stop.
    pub(crate) io_class: IoClass,
    /// False for a rewrite of stored bytes, which can wait until a rack is back.
    pub(crate) may_narrow: bool,
    /// Where a rewrite records its stripes, so that those which are not committed can be deleted.
    pub(crate) attempts: Option<Arc<Attempts>>,
    /// Bytes that have come since the last stripe, while they are too few to open one for: all of them may yet go into
    /// the row, or their sender may be slow.
    staged: Vec<u8>,
    /// The bytes after those, while stripe buffers are scarce and the bytes would not fill a stripe.
    gathered: Gathered,
    /// Most bytes that go into the row.
    inline_bytes_max: usize,
    /// The stripe that is being filled, and its memory.
    open: Option<(Filling, Share)>,
    /// When that stripe was opened.
    opened_at: Instant,
    /// Stripes that were closed early.
    short_stripes: usize,
    done: Vec<StripeRef>,
    /// Stripes on their way; dropped, they are cancelled.
    in_flight: VecDeque<Task<Sent>>,
}

/// A stripe that is not open yet.
#[derive(Clone, Copy)]
struct NextStripe {
    code: Code,
    shape: StripeShape,
}

impl NextStripe {
    /// Returns the bytes of its buffers when it is full.
    fn memory_bytes(self) -> usize {
        self.shape.fragment_sizes(self.code).map(Pool::capacity).sum()
    }
}

impl ObjectWriter {
    /// Takes the next bytes; waits while the client's memory for writing is taken or too many of
    /// the object's stripes are on their way. After an error the object can only be dropped.
    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<(), Failure> {
        while let Some((compressing, _)) = self.compressing.as_mut().filter(|_| !bytes.is_empty()) {
            bytes = compressing.take(bytes);
            if compressing.waiting_bytes() == COMPRESSED_CHUNK_BYTES {
                Box::pin(self.close_chunk()).await?;
            }
        }
        self.store(bytes).await
    }

    /// Has even a few bytes go into a stripe: the command that commits them has no room.
    pub fn keep_out_of_row(&mut self) {
        self.inline_bytes_max = 0;
    }

    /// Has the bytes go to the pool of a storage class. Before the first of them.
    pub fn store_as(&mut self, class: StorageClass) {
        self.class = class;
    }

    /// Stores the chunk that waits to be compressed, if there is one.
    async fn close_chunk(&mut self) -> Result<(), Failure> {
        let Some((compressing, size)) = self.compressing.as_mut().filter(|(it, _)| it.waiting_bytes() > 0) else {
            return Ok(());
        };
        match compressing.close_chunk()? {
            Chunk::Frame(frame) => {
                self.size_hint = size.map(|size| compressing.estimate(size));
                self.store(&frame).await
            }
            Chunk::NotWorth(chunk) => {
                self.compressing = None;
                self.store(&chunk).await
            }
        }
    }

    /// Takes one block that is sealed already. `run_bytes` are those up to the end of the next block that is not full, or of
    /// the last one: a stripe ends there.
    pub(crate) async fn write_sealed(
        &mut self,
        sealing: Sealing,
        (block, seal): (&[u8], [u8; SEAL_BYTES]),
        run_bytes: u64,
    ) -> Result<(), Failure> {
        if self.open.is_none() {
            self.size_hint = Some(self.owner.offset + run_bytes);
        }
        let filling = self.open_stripe().await?;
        filling.seals = Seals::Given(sealing, seal);
        if filling.take(block) < block.len() {
            return Err(Failure::new(FailureKind::Corrupt, "a sealed block does not fit into a frame"));
        }
        if filling.is_full() { self.dispatch().await } else { Ok(()) }
    }

    async fn store(&mut self, mut bytes: &[u8]) -> Result<(), Failure> {
        while !bytes.is_empty() {
            if self.open.is_none() && self.waiting_bytes() + bytes.len() < STAGED_BYTES_MAX && self.gathered.len() == 0
            {
                // A seal is added without another copy.
                self.staged.reserve(bytes.len() + SEAL_BYTES);
                self.staged.extend_from_slice(bytes);
                return Ok(());
            }
            if self.open.is_none() {
                bytes = self.open_or_gather(bytes).await?;
                if bytes.is_empty() {
                    return Ok(());
                }
                self.fill_with_waiting().await?;
            }
            bytes = self.fill_one(bytes).await?;
        }
        Ok(())
    }

    /// Returns how many bytes wait for a stripe.
    fn waiting_bytes(&self) -> usize {
        self.staged.len() + self.gathered.len()
    }

    /// Decides where bytes go that would not fill the next stripe. They get the stripe if that leaves half of the stripe buffers
    /// to writers whose bytes are at hand. Otherwise they are gathered. Returns the bytes that are not gathered.
    async fn open_or_gather<'a>(&mut self, bytes: &'a [u8]) -> Result<&'a [u8], Failure> {
        let next = self.next_stripe();
        if self.waiting_bytes() + bytes.len() >= next.shape.payload_max {
            return Ok(bytes);
        }
        let budget = &self.client.inner.write_budget;
        let tenant = &self.client.tenant;
        if self.gathered.len() == 0
            && let Some(held) = budget.try_acquire_if(tenant, next.memory_bytes(), |then| then.held <= then.free)
        {
            self.open_with(next, held).await?;
            return Ok(bytes);
        }
        Ok(self.gathered.take(&self.client, bytes))
    }

    /// Moves the staged and the gathered bytes into stripes.
    async fn fill_with_waiting(&mut self) -> Result<(), Failure> {
        let staged = std::mem::take(&mut self.staged);
        self.fill(&staged).await?;
        for (chunk, _held) in std::mem::take(&mut self.gathered).into_chunks() {
            self.fill(&chunk).await?;
            // Sealing and coding a whole stripe at once would keep the thread from other requests for milliseconds.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Returns the bytes of the object that are yet to come for the open stripe, or for the next one. A caller that pauses
    /// only where these end holds no stripe buffer meanwhile, unless the object is compressed.
    pub fn rest_of_stripe(&self) -> std::ops::Range<u64> {
        let (taken, max) = match &self.open {
            Some((filling, _)) => (filling.payload(), filling.payload_max()),
            None => {
                let map = self.client.map();
                let pool = self.pool.unwrap_or(map.pools().mapping_or_standard(self.class).pool);
                (self.waiting_bytes(), StripeShape::choose(map.striping(pool), None).payload_max)
            }
        };
        let start = self.compressing.as_ref().map_or(self.owner.offset + taken as u64, |(it, _)| it.taken_bytes());
        start..start + max.saturating_sub(taken).max(1) as u64
    }

    /// Takes note that the sender of the object is silent. Where others wait for memory, the open stripe is sent as it
    /// is, so that its memory comes free. Fails with `Busy` where that has happened too often for one object.
    pub async fn handle_stall(&mut self) -> Result<(), Failure> {
        if self.open.is_none() || !self.client.inner.write_budget.is_wanted() {
            return Ok(());
        }
        self.send_short().await
    }

    /// Takes note that the sender of the object is slow, though not silent. A stripe that has long been open is sent as it is if an
    /// account waits that holds less. Otherwise a few bytes a second would keep the memory for hours. Fails like a stall.
    pub async fn handle_slowness(&mut self) -> Result<(), Failure> {
        let Some((_, held)) = self.open.as_ref().filter(|_| self.opened_at.elapsed() >= SLOW_STRIPE) else {
            return Ok(());
        };
        if !self.client.inner.write_budget.is_wanted_by_lighter(&self.client.tenant, held.bytes()) {
            return Ok(());
        }
        self.send_short().await
    }

    /// Sends the open stripe before it is full.
    async fn send_short(&mut self) -> Result<(), Failure> {
        if self.short_stripes >= SHORT_STRIPES_MAX {
            return Err(Failure::new(FailureKind::Busy, "others wait for the memory that a slow upload holds"));
        }
        self.short_stripes += 1;
        self.dispatch().await
    }

    async fn fill(&mut self, mut bytes: &[u8]) -> Result<(), Failure> {
        while !bytes.is_empty() {
            bytes = self.fill_one(bytes).await?;
        }
        Ok(())
    }

    /// Fills the open stripe, or a new one; returns the bytes that it has no room for.
    async fn fill_one<'a>(&mut self, bytes: &'a [u8]) -> Result<&'a [u8], Failure> {
        let filling = self.open_stripe().await?;
        let taken = filling.take(bytes);
        let rest = &bytes[taken..];
        if filling.is_full() && !(rest.is_empty() && self.is_all()) {
            self.dispatch().await?;
        }
        Ok(rest)
    }

    /// Returns whether the object is complete if the hint is right: then its last stripe is sent by
    /// `finish` itself, without a task of its own.
    fn is_all(&self) -> bool {
        let payload = self.open.as_ref().map_or(0, |(filling, _)| filling.payload() as u64);
        self.size_hint == Some(self.owner.offset + payload)
    }

    /// Returns the open stripe; opens one, when its memory is free, where there is none.
    async fn open_stripe(&mut self) -> Result<&mut Filling, Failure> {
        if self.open.is_none() {
            let next = self.next_stripe();
            let held =
                self.client.inner.write_budget.acquire_or_reserve(&self.client.tenant, next.memory_bytes()).await;
            self.open_with(next, held).await?;
        }
        Ok(&mut self.open.as_mut().expect("opened above").0)
    }

    /// Returns what the next stripe will look like. The first call chooses the pool.
    fn next_stripe(&mut self) -> NextStripe {
        let view = self.client.view();
        let inner = &self.client.inner;
        // A short part belongs to a large object.
        let size = self.size_hint.filter(|_| self.owner.part.is_none());
        let choose = || view.choose_pool(self.class, size, &inner.rng, inner.uptime.ms());
        let striping = view.map.striping(*self.pool.get_or_insert_with(choose));
        let left = self.size_hint.and_then(|size| size.checked_sub(self.owner.offset)).filter(|&left| left > 0);
        NextStripe { code: striping.code, shape: StripeShape::choose(striping, left) }
    }

    /// Opens a stripe whose memory is reserved.
    async fn open_with(&mut self, NextStripe { code, shape }: NextStripe, held: Share) -> Result<(), Failure> {
        let stripe = self.client.new_stripe_id().await?;
        let mut filling = Filling::new(stripe, code, shape, &self.client.inner.pool)?;
        if let Some((key, id)) = &self.key {
            let Owner { part, offset, .. } = self.owner;
            filling.seals = Seals::Key(key.clone(), FramePlace { sealing: key.sealing(*id), part, offset });
        }
        self.open = Some((filling, held));
        self.opened_at = Instant::now();
        Ok(())
    }

    /// Sends the open stripe in a task of its own; waits while too many are on their way.
    async fn dispatch(&mut self) -> Result<(), Failure> {
        while self.in_flight.len() >= STRIPES_IN_FLIGHT_MAX {
            let oldest = self.in_flight.pop_front().expect("not empty");
            self.done.extend(oldest.done().await?);
        }
        let (filling, held) = self.open.take().expect("a stripe is open");
        let label = self.next_label(filling.payload());
        let client = self.client.clone();
        self.in_flight.push_back(Task::spawn(async move {
            let reference = client.send_stripe(filling.close(), label).await;
            drop(held);
            reference
        }));
        Ok(())
    }

    /// Returns the destination of the stripe that is closed now, and moves on after it.
    fn next_label(&mut self, payload: usize) -> Destination {
        let new = || Label::new(self.key.as_ref().map(|(key, _)| key), self.compressing.is_some());
        let (owner, label) = (self.owner.clone(), self.label.get_or_insert_with(new).clone());
        self.owner.ordinal += 1;
        self.owner.offset += payload as u64;
        let pool = self.pool.expect("a stripe was opened");
        Destination {
            io_class: self.io_class,
            pool,
            owner,
            label,
            may_narrow: self.may_narrow,
            attempts: self.attempts.clone(),
        }
    }

    /// Makes the rest durable; returns where the bytes are. Nothing refers to them until the caller
    /// commits a row with this content.
    pub async fn finish(mut self) -> Result<Content, Failure> {
        if self.compressing.is_some() {
            Box::pin(self.close_chunk()).await?;
        }
        let body = self.finish_body().await?;
        let envelope = self.key.map(|(key, _)| Box::new(key.envelope().clone()));
        Ok(Content { body, envelope, compression: self.compressing.and_then(|(it, _)| it.finish()) })
    }

    async fn finish_body(&mut self) -> Result<Body, Failure> {
        if self.open.is_none() && self.owner.ordinal == 0 && self.waiting_bytes() <= self.inline_bytes_max {
            let staged = std::mem::take(&mut self.staged);
            return Ok(match &self.key {
                Some((key, _)) if !staged.is_empty() => Body::Sealed(key.seal_row(self.owner.part, staged)),
                _ => Body::Inline(Bytes::from(staged)),
            });
        }
        self.fill_with_waiting().await?;
        let last = match self.open.take() {
            Some((filling, held)) => {
                let label = self.next_label(filling.payload());
                let reference = self.client.send_stripe(filling.close(), label).await?;
                drop(held);
                Some(reference)
            }
            None => None,
        };
        while let Some(oldest) = self.in_flight.pop_front() {
            self.done.extend(oldest.done().await?);
        }
        self.done.extend(last.into_iter().flatten());
        Ok(Body::Stripes(std::mem::take(&mut self.done)))
    }
}
