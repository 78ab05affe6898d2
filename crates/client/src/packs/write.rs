//! Writes packs, checks them, and switches their objects to them.

use super::{META_TIMEOUT, digest};
use crate::client::{Client, unexpected};
use crate::geometry::{StripeShape, stripe_disk_bytes};
use crate::rewrites::Permit;
use crate::write::Storing;
use crate::write::send::Label;
use bytes::Bytes;
use plinth_protocol::cluster::pools::Striping;
use plinth_protocol::object::Body;
use plinth_protocol::packs::{
    CreatePack, PACK_ENTRIES_MAX, PACKS, PackCommand, PackFacts, PackTable, PackView, SWITCHES_MAX, SmallObject,
    SwitchMember, SwitchToPack, Switched, TABLE_ENTRY_BYTES, TableEntry, disk_bytes, pack_owner, packed_bytes,
};
use plinth_protocol::stripe::{Owner, StripeRef};
use plinth_protocol::{BucketId, Failure, FailureKind, HybridTime};

/// Largest pack in bytes, however large a stripe of its pool is. A job holds two copies of it in memory.
const PACK_BYTES_MAX: u64 = 32 << 20;

/// Decides which objects fit into one pack, which is one stripe of a pool.
#[derive(Debug, Clone, Copy)]
pub struct PackPlan {
    striping: Striping,
    entries: usize,
    /// The estimated length of the pack.
    bytes: u64,
    /// What the objects take on the disks as stripes of their own.
    own_disk_bytes: u64,
    bytes_max: u64,
}

impl PackPlan {
    /// Plans an empty pack. It is no larger than a batch of rewrites, because one permit must cover its whole switch.
    pub fn new(striping: Striping, batch_bytes_max: u64) -> Self {
        let stripe_bytes = PACK_BYTES_MAX.min(StripeShape::choose(striping, None).payload_max as u64);
        let bytes_max = stripe_bytes.min(batch_bytes_max);
        PackPlan { striping, entries: 0, bytes: 0, own_disk_bytes: 0, bytes_max }
    }

    /// Returns the estimated length of the pack.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the length of a full pack.
    pub fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// Returns the plan with one more object; nothing if that does not fit. The first object always fits.
    pub fn with(self, object: &SmallObject) -> Option<Self> {
        let stripes = object.body.stored_stripes();
        let entry_bytes = stripes.iter().map(packed_bytes).sum::<u64>() + TABLE_ENTRY_BYTES + object.key.len() as u64;
        let next = PackPlan {
            entries: self.entries + 1,
            bytes: self.bytes + entry_bytes,
            own_disk_bytes: self.own_disk_bytes + stripes.iter().map(disk_bytes).sum::<u64>(),
            ..self
        };
        (self.entries == 0 || next.entries <= PACK_ENTRIES_MAX && next.bytes <= self.bytes_max).then_some(next)
    }

    /// Returns whether the pack takes less space on the disks than its objects do as stripes of their own.
    pub fn saves_space(&self) -> bool {
        self.entries > 1 && stripe_disk_bytes(self.striping, self.bytes) < self.own_disk_bytes
    }
}

/// The blocks of an object, read for a new pack.
pub struct Copied {
    object: SmallObject,
    blocks: Bytes,
    label: Label,
}

impl Copied {
    /// Returns how many bytes were read.
    pub fn bytes(&self) -> u64 {
        self.blocks.len() as u64
    }
}

/// Returns the label that a table has for one of its entries.
pub(super) fn label_in(table: &PackTable, number: u16) -> Label {
    let Some(entry) = table.entries.get(usize::from(number)) else { return Label::default() };
    let kek = table.kek_of(entry).cloned().map(Box::new);
    Label { envelope: entry.envelope.clone(), kek, is_compressed: entry.is_compressed, made: entry.made }
}

fn table_of((bucket, home): (BucketId, BucketId), copies: &[Copied]) -> Result<PackTable, Failure> {
    let mut table = PackTable { bucket, home, keks: Vec::new(), entries: Vec::new() };
    for Copied { object, blocks, label } in copies {
        let kek = label.kek.as_deref().map(|kek| {
            let position = table.keks.iter().position(|known| known == kek).unwrap_or(table.keks.len());
            if position == table.keks.len() {
                table.keks.push(kek.clone());
            }
            position as u16
        });
        table.entries.push(TableEntry {
            key: object.key.clone(),
            id: object.id,
            place: object.body.place().ok_or_else(|| unexpected("an object that can't be packed"))?,
            original: StripeRef { missing: None, away: None, ..object.body.stored_stripes()[0].clone() },
            digest: digest(blocks),
            envelope: label.envelope.clone(),
            kek,
            is_compressed: label.is_compressed,
            made: label.made,
        });
    }
    Ok(table)
}

impl Client {
    /// Reads an object that has a stripe of its own, for a pack.
    pub async fn copy_unpacked(&self, bucket: BucketId, object: SmallObject) -> Result<Copied, Failure> {
        let stripe = object.body.packable().ok_or_else(|| unexpected("an object that can't be packed"))?;
        let blocks = self.read_against_parity(stripe).await;
        if blocks.is_err() {
            // Without a record, the status would go on counting the stripe as whole.
            let owner = Owner { bucket, version: object.id, ..pack_owner(&object.key) };
            self.record_damage_of_read(&owner, stripe.stripe).await.ok();
        }
        let blocks = blocks?;
        let label = self.label_of(object.body.stripes()).await.unwrap_or_default();
        Ok(Copied { object, blocks, label })
    }

    /// Reads a member of the pack that has this table, for a new pack.
    pub async fn copy_member(&self, object: SmallObject, table: &PackTable) -> Result<Copied, Failure> {
        let member = object.body.member().ok_or_else(|| unexpected("an object that is not packed"))?;
        let blocks = self.read_member(member).await?;
        let label = label_in(table, member.at.entry);
        Ok(Copied { object, blocks, label })
    }

    /// Reads a stripe, and fails unless its parity confirms the bytes. A forged fragment must not get fresh parity.
    async fn read_against_parity(&self, stripe: &StripeRef) -> Result<Bytes, Failure> {
        let read = self.read_stripe_checked(stripe, None).await?;
        if !read.is_checked && stripe.code.m > 0 {
            return Err(Failure::new(FailureKind::Unavailable, "no spare fragment is left to check its bytes"));
        }
        Ok(read.payload)
    }

    /// Writes a pack of objects of one bucket, and commits its row. No object changes yet.
    ///
    /// Fails with `Conflict` if a disk has not taken its fragment.
    pub async fn write_pack(
        &self,
        permit: Permit<'_>,
        key: &str,
        (bucket, home): (BucketId, BucketId),
        copies: Vec<Copied>,
    ) -> Result<(), Failure> {
        let outcome = self.create_pack(&permit, key, (bucket, home), copies).await;
        permit.conclude(outcome)
    }

    async fn create_pack(
        &self,
        permit: &Permit<'_>,
        key: &str,
        (bucket, home): (BucketId, BucketId),
        mut copies: Vec<Copied>,
    ) -> Result<(), Failure> {
        copies.sort_by(|one, other| (&one.object.key, one.object.id).cmp(&(&other.object.key, other.object.id)));
        let table = table_of((bucket, home), &copies)?;
        let Some((first, last)) = table.entries.first().zip(table.entries.last()) else { return Ok(()) };
        let head = table.to_head();
        let facts = PackFacts {
            bucket,
            home,
            first_key: first.key.clone(),
            last_key: last.key.clone(),
            pool: permit.pool(),
            entries: table.entries.len() as u16,
            table_bytes: head.len() as u64,
            table_digest: digest(&head),
        };
        let size_bytes = facts.table_bytes + copies.iter().map(Copied::bytes).sum::<u64>();
        let mut writer = self.write(pack_owner(key), Some(size_bytes), Storing::default());
        writer.keep_out_of_row();
        permit.direct(&mut writer);
        let unpacked = copies.iter().map(|copy| &copy.object.body).filter(|body| body.member().is_none());
        let parity_min = unpacked.map(Body::parity).max().unwrap_or(0);
        writer.write(&head).await?;
        for copy in copies {
            writer.write(&copy.blocks).await?;
        }
        let body: Body = self.finish_whole(writer).await?.body;
        if body.stripes().iter().any(|stripe| stripe.code.m < parity_min) {
            // Its switch would be refused for ever.
            permit.abandon(&pack_owner(key), &body);
            return Err(Failure::new(FailureKind::Conflict, "the pool's code has changed while a pack was written"));
        }
        let create = PackCommand::Create(Box::new(CreatePack { key: key.into(), facts, body }));
        match self.change_packs(self.group_of(PACKS, key), create, META_TIMEOUT).await? {
            0 => Err(Failure::new(FailureKind::Conflict, "a disk did not take its fragment of a pack")),
            _ => Ok(()),
        }
    }

    /// Reads a whole pack back, and returns its table if every entry has the bytes that were written. Before its first
    /// switch, a pack must also have all its fragments: its objects are about to lose their own.
    pub async fn check_pack(&self, pack: &PackView) -> Result<PackTable, Failure> {
        let mut parts = Vec::new();
        for stripe in &pack.stripes {
            if pack.row.switched.is_none() && !self.is_whole(&pack_owner(&pack.key), stripe).await? {
                return Err(Failure::new(
                    FailureKind::Unavailable,
                    "some of its fragments are missing or out of reach",
                ));
            }
            parts.push(self.read_against_parity(stripe).await?);
        }
        let bytes = if let [only] = &parts[..] { only.clone() } else { parts.concat().into() };
        let has_digest = |range: std::ops::Range<u64>, wanted| {
            bytes.get(range.start as usize..range.end as usize).is_some_and(|found| digest(found) == wanted)
        };
        let (table, table_bytes) = PackTable::from_head(&bytes)?;
        if !has_digest(0..table_bytes, pack.row.facts.table_digest)
            || !table.located(table_bytes).all(|(_, entry, range)| has_digest(range, entry.digest))
        {
            return Err(Failure::new(FailureKind::Corrupt, "it does not have the bytes that were written"));
        }
        Ok(table)
    }

    /// Switches all unreleased entries of a checked pack, and records that in its row with `since`. Returns how many objects
    /// have become its members. `_permits` has one permit for each shard of the entries, unless the switch
    /// rescues objects.
    pub async fn switch_pack(
        &self,
        _permits: &[Permit<'_>],
        pack: &PackView,
        table: &PackTable,
        since: HybridTime,
    ) -> Result<u64, Failure> {
        let PackFacts { bucket, home, pool, table_bytes, .. } = pack.row.facts;
        let mut members = Vec::new();
        for (number, entry, range) in table.located(table_bytes).filter(|(number, ..)| !pack.row.is_released(*number)) {
            members.push(SwitchMember {
                key: entry.key.clone(),
                id: entry.id,
                place: entry.place.clone(),
                entry: number,
                offset: range.start,
                bytes: range.end - range.start,
                digest: entry.digest,
            });
        }
        let mut switched = 0;
        for some in members.chunks(SWITCHES_MAX) {
            let stripes = pack.stripes.clone();
            let switch = SwitchToPack { pack: pack.key.clone(), bucket, home, pool, stripes, members: some.to_vec() };
            let group = self.group_of(home, &some[0].key);
            switched += self.change_packs(group, PackCommand::Switch(Box::new(switch)), META_TIMEOUT).await?;
        }
        self.note_switched(pack, since).await?;
        Ok(switched)
    }

    pub(super) async fn note_switched(&self, pack: &PackView, since: HybridTime) -> Result<(), Failure> {
        let stripe = pack.stripes.first().ok_or_else(|| unexpected("a pack without stripes"))?.stripe;
        let note = PackCommand::NoteSwitched((pack.key.clone(), Switched { stripe, since }));
        self.change_packs(self.group_of(PACKS, &pack.key), note, META_TIMEOUT).await.map(drop)
    }
}
