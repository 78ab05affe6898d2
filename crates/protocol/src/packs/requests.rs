//! The commands and queries for packs, and the cursor of the job that sends them.

use super::{PACK_ENTRIES_MAX, PACK_KEY_BYTES, PACKS, PackDigest, PackFacts, PackView, Place, Release, Switched};
use crate::bucket::lifecycle::BucketScanCursor;
use crate::cluster::pools::PoolId;
use crate::ids::{BucketId, HybridTime, VersionId};
use crate::object::{Body, check_key};
use crate::stripe::StripeRef;
use crate::wire::WireError;
use crate::{choice, record};

/// Most members of one switch.
pub const SWITCHES_MAX: usize = 200;
/// Most entries that one command releases.
pub const RELEASES_MAX: usize = 256;

choice! {
    /// A change that concerns packs. Each may be repeated.
    pub enum PackCommand {
        /// Stores the rows of a pack that was written. Answered with 1, or with 0 if its stripes were discarded.
        1 => Create(Box<CreatePack>),
        /// Makes objects members of a pack. Answered with how many have changed their place.
        2 => Switch(Box<SwitchToPack>),
        /// Records in the row of the pack with this key that all its entries were switched.
        3 => NoteSwitched((String, Switched)),
        /// Releases entries, and deletes each pack that has no other entries left.
        4 => Release(Vec<Release>),
        /// Adds a bounded number of rows to the shard's [`PackCounts`](super::PackCounts). Answered with 1 if more rows are
        /// left.
        5 => Count,
    }
}

record! {
    /// A new pack.
    pub struct CreatePack {
        1 => key: String,
        2 => facts: PackFacts,
        3 => body: Body,
    }
}

record! {
    /// Entries of one pack whose objects are to become its members.
    pub struct SwitchToPack {
        1 => pack: String,
        /// As in [`PackFacts`]. Shards judge their range by `home`: one that does not know a clone would take its rows
        /// for deleted.
        2 => bucket: BucketId,
        3 => home: BucketId,
        4 => pool: PoolId,
        /// All stripes of the pack.
        5 => stripes: Vec<StripeRef>,
        /// At most [`SWITCHES_MAX`], in ascending order of their entries.
        6 => members: Vec<SwitchMember>,
    }
}

record! {
    /// One entry of a switch, as the pack's table has it.
    pub struct SwitchMember {
        1 => key: String,
        2 => id: Option<VersionId>,
        3 => place: Place,
        4 => entry: u16,
        /// Its bytes in the pack.
        5 => offset: u64,
        6 => bytes: u64,
        7 => digest: PackDigest,
    }
}

fn require(holds: bool, field: &'static str) -> Result<(), WireError> {
    if holds { Ok(()) } else { Err(WireError::OutOfRange(field)) }
}

fn check_pack_key(key: &str) -> Result<(), WireError> {
    require(key.len() == PACK_KEY_BYTES && key.bytes().all(|digit| digit.is_ascii_hexdigit()), "pack")
}

impl PackCommand {
    /// Validates the fields that need no state.
    pub fn check(&self) -> Result<(), WireError> {
        match self {
            PackCommand::Create(create) => {
                let CreatePack { key, facts, body } = &**create;
                check_pack_key(key).and(check_key(&facts.first_key)).and(check_key(&facts.last_key))?;
                require((1..=PACK_ENTRIES_MAX).contains(&facts.entries.into()), "entries")?;
                require(!body.stripes().is_empty() && body.is_sealed_with(None), "body")?;
                body.check(create.size_bytes())
            }
            PackCommand::Switch(switch) => {
                let SwitchToPack { pack, bucket, stripes, members, .. } = &**switch;
                check_pack_key(pack).and(require(*bucket != PACKS, "bucket"))?;
                stripes.iter().try_for_each(StripeRef::check)?;
                let is_sorted = members.is_sorted_by(|one, next| one.entry < next.entry);
                require(members.len() <= SWITCHES_MAX && is_sorted, "members")?;
                let pack_bytes: u64 = stripes.iter().map(|stripe| stripe.payload_bytes).sum();
                members.iter().try_for_each(|member| {
                    require(member.offset.saturating_add(member.bytes) <= pack_bytes, "offset")?;
                    check_key(&member.key)
                })
            }
            PackCommand::NoteSwitched((key, _)) => check_pack_key(key),
            PackCommand::Release(all) => {
                require(all.len() <= RELEASES_MAX, "entries")?;
                all.iter().try_for_each(|release| check_pack_key(&release.at.pack))
            }
            PackCommand::Count => Ok(()),
        }
    }

    /// As [`Command::each_key`](crate::meta::Command::each_key). A switch lists every member, because a row that a split has
    /// given away looks deleted.
    pub(crate) fn each_key<'a>(&'a self, mut visit: impl FnMut(BucketId, &'a str)) {
        match self {
            PackCommand::Create(create) => visit(PACKS, &create.key),
            PackCommand::Switch(switch) => switch.members.iter().for_each(|member| visit(switch.home, &member.key)),
            PackCommand::NoteSwitched((key, _)) => visit(PACKS, key),
            PackCommand::Release(all) => all.iter().for_each(|release| visit(PACKS, &release.at.pack)),
            PackCommand::Count => {}
        }
    }
}

impl CreatePack {
    /// Returns the length of the pack.
    pub fn size_bytes(&self) -> u64 {
        self.body.stripes().iter().map(|stripe| stripe.payload_bytes).fold(0, u64::saturating_add)
    }
}

record! {
    /// Asks the shard that has a key of [`PACKS`] for the packs from that key on.
    pub struct PacksQuery {
        1 => from: String,
        2 => limit: u32,
    }
}

record! {
    /// Packs in the order of their keys, which is that of their creation.
    pub struct PacksPage {
        1 => packs: Vec<PackView>,
        /// Where the next page begins, in this shard or in the next one. Absent after the last page.
        2 => next: Option<String>,
        /// How long the shard keeps deleted data.
        3 => retention_ms: u64,
    }
}

record! {
    /// A position among the bodies of a bucket.
    #[derive(Default)]
    pub struct BodyPosition {
        1 => key: String,
        /// The position is behind the key's body with this id, or behind the one without an id for `VersionId::NULL`. If
        /// this is absent, the position is before all bodies of the key.
        2 => after: Option<VersionId>,
    }
}

choice! {
    /// Which small objects a query selects.
    pub enum SmallSelection {
        /// Those that can be packed, and were written before this time.
        1 => Packable(HybridTime),
        /// The members of the pack with the first key, up to the second key.
        2 => Members((String, String)),
        /// Those that are packed or can be packed, up to this key.
        3 => Any(String),
    }
}

record! {
    /// Asks the shard that has a position for the small objects from there on.
    pub struct SmallQuery {
        1 => bucket: BucketId,
        /// The bucket by whose id the keys are placed in shards.
        2 => home: BucketId,
        3 => from: BodyPosition,
        4 => selection: SmallSelection,
    }
}

record! {
    /// The body of one version, with the key and the id under which its row is stored.
    pub struct SmallObject {
        1 => key: String,
        2 => id: Option<VersionId>,
        3 => body: Body,
    }
}

record! {
    /// Small objects in the order of their rows. There may be none although others follow.
    pub struct SmallPage {
        1 => objects: Vec<SmallObject>,
        /// Where the next page begins, in this shard or in the next one. Absent after the last page.
        2 => next: Option<BodyPosition>,
        /// The bucket's home, as the shard knows it.
        3 => home: BucketId,
        /// How many versions the shard has looked at.
        4 => passed: u64,
    }
}

record! {
    /// The cursor of a pack job. The daily job begins with the default.
    #[derive(Default)]
    pub struct PackCursor {
        /// An operator has started the job, so it packs objects of any age, whatever the daily setting is.
        1 => is_requested: bool,
        /// Every earlier pack with an entry that no row names is rewritten.
        2 => rewrites_all: bool,
        /// If present, only the packs of this bucket are rewritten.
        3 => only: Option<BucketId>,
        /// As in [`Switched`]. Absent before the first step.
        4 => since: Option<HybridTime>,
        /// The key from which on packs have not been visited.
        5 => packs_from: String,
        /// The packs of earlier jobs have been visited.
        6 => has_caught_up: bool,
        /// Where the search for small objects goes on, and whether it has ended.
        7 => bucket_scan: BucketScanCursor,
        8 => position: BodyPosition,
        9 => has_searched: bool,
        /// The last step has only waited until a new pack may be switched.
        10 => is_waiting: bool,
        /// Objects that the job has copied into packs, and those that it has switched.
        11 => copied: u64,
        12 => switched: u64,
        /// Packs that it has rewritten.
        13 => rewritten: u64,
        /// Objects and packs that it had to leave as they are, and why it had to leave the last one.
        14 => left: u64,
        15 => obstacle: Option<String>,
        /// The time of the first step in milliseconds.
        16 => began_ms: u64,
        /// The pools to which it has written, or has tried to.
        17 => rooms: Vec<PoolRoom>,
        /// A pool has lacked room when the visit was at this key. The job writes nothing until it has switched all packs,
        /// and then goes back there.
        18 => postponed: Option<(String, PoolId)>,
        /// Since when, in milliseconds, it has waited for that room with all packs switched.
        19 => short_since_ms: Option<u64>,
    }
}

record! {
    /// The room that a pack job may take in one pool, in bytes without parity.
    pub struct PoolRoom {
        1 => pool: PoolId,
        /// What it leaves to clients.
        2 => reserve_bytes: u64,
        /// What it may write before it waits for garbage collection.
        3 => allowed_bytes: u64,
        /// It has waited for room in vain, and skips the pool.
        4 => is_given_up: bool,
    }
}
