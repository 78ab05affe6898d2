//! The rows of packs, and the commands that create, mark and release them. docs/internals/packs.md explains the protocol.
//!
//! A pack has three rows under the bucket id [`PACKS`], which come and go in one batch:
//!
//! | family   | key                              | row                                                                  |
//! |----------|----------------------------------|----------------------------------------------------------------------|
//! | state    | 48, then the key of its body     | `PackRow`                                                            |
//! | bodies   | as for an object without an id   | `ObjectBody` with its stripes, which repair treats like any others   |
//! | versions | as for a `null` version's id     | `VersionRow`, through which the walks over all bodies find it        |
//!
//! It has no row among the objects, so no counter of objects includes it. Backups leave all three out.

pub(crate) mod counts;
pub(crate) mod search;
mod switch;

use crate::StateError;
use crate::machine::apply::{Apply, count_down, count_up, decided};
use crate::machine::paging::{Taken, each_row, read};
use crate::object::stripe_holder::Holder;
use crate::store::rows::{self, Kept, ShardRow, VersionRow};
use crate::store::{Family, KeyRange, View, row_keys};
use plinth_env::{InjectedFault, injected};
use plinth_protocol::BucketId;
use plinth_protocol::meta::{Outcome, RETENTION_MS};
use plinth_protocol::object::{ObjectBody, ObjectRow, StoredHeaders};
use plinth_protocol::packs::{
    CreatePack, PACKS, PackCommand, PackEntry, PackRow, PackView, PacksPage, PacksQuery, Release,
};
use plinth_protocol::wire::WireError;

fn holder(key: &str) -> Holder<'_> {
    Holder { bucket: PACKS, key, part: None, id: None }
}

/// Returns the key of a pack's row, given that of its body.
fn row_key(body: &[u8]) -> Vec<u8> {
    [&[row_keys::PACK][..], body].concat()
}

/// Returns the range of the rows of all packs.
pub(crate) fn all_rows() -> KeyRange {
    KeyRange::of_prefix(&row_key(&PACKS.0.to_be_bytes()))
}

/// Returns the prefix that the bodies or the version ids of all packs share, if a key is one of these.
pub(crate) fn prefix_of(family: Family, key: &[u8]) -> Option<&[u8]> {
    let head = match family {
        Family::Bodies => 0,
        Family::Versions if key.first() == Some(&row_keys::INDEX) => 1,
        _ => return None,
    };
    key.get(..head + size_of::<BucketId>()).filter(|prefix| prefix[head..] == PACKS.0.to_be_bytes())
}

/// Returns the key at which the next shard begins, if it has further keys of a home.
fn next_shard_key(shard: Option<&ShardRow>, home: BucketId) -> Option<String> {
    let end = shard?.range.as_ref()?.end.as_ref()?;
    (end.bucket == home).then(|| end.key.clone())
}

fn without_body() -> StateError {
    StateError::Row { family: Family::Bodies.name(), source: WireError::Truncated }
}

impl<V: View> Apply<'_, V> {
    pub(crate) fn pack_command(&mut self, command: &PackCommand) -> Result<Outcome, StateError> {
        match command {
            PackCommand::Create(create) => self.create_pack(create),
            PackCommand::Switch(switch) => self.switch_to_pack(switch),
            PackCommand::NoteSwitched((key, switched)) => {
                self.change_pack(key, |row| row.switched = Some(*switched)).map(|_| Outcome::Done)
            }
            PackCommand::Release(all) => all.iter().try_for_each(|it| self.release(it)).map(|()| Outcome::Done),
            PackCommand::Count => self.count_next_rows(),
        }
    }

    /// Returns whether a version is stored in this entry.
    pub(crate) fn is_in_entry(
        &self,
        bucket: BucketId,
        key: &str,
        row: &ObjectRow,
        entry: &PackEntry,
    ) -> Result<bool, StateError> {
        let body: Option<ObjectBody> = self.read(Family::Bodies, &Holder::of_object(bucket, key, row).row())?;
        Ok(body.is_some_and(|body| body.body.member().is_some_and(|member| member.at == *entry)))
    }

    fn create_pack(&mut self, create: &CreatePack) -> Result<Outcome, StateError> {
        let holder = holder(&create.key);
        let facts = create.facts.clone();
        let place = holder.row();
        // Keys are random, so only a late copy of the same command finds its row.
        if self.get(Family::State, &row_key(&place))?.is_some() {
            return Ok(Outcome::Changed(1));
        }
        decided!(Ok::<_, StateError>(self.check_body(&create.body, create.size_bytes())));
        let Some(body) = self.with_parity(0, &create.body)? else {
            return self.discard_rewritten(holder, &create.body);
        };
        let released = vec![0; usize::from(facts.entries).div_ceil(8)].into();
        let row =
            PackRow { facts, created: self.now, released, released_bytes: 0, first_release: None, switched: None };
        self.track_stripes(holder, &body);
        self.count_pack_row(&place, &row, count_up);
        self.put(Family::State, row_key(&place), &row);
        let version = VersionRow { modified: self.now, stripes: true, gone: false };
        self.put(Family::Versions, row_keys::index(&place), &version);
        let headers = StoredHeaders { standard: Vec::new(), user: Vec::new() };
        self.put(Family::Bodies, place, &ObjectBody::new(headers, body.into()));
        Ok(Outcome::Changed(1))
    }

    /// Changes the row of a pack, and returns it. Does nothing if the pack is gone.
    fn change_pack(&mut self, key: &str, change: impl FnOnce(&mut PackRow)) -> Result<Option<PackRow>, StateError> {
        let place = holder(key).row();
        let row: Option<Kept<PackRow>> = self.read_kept(Family::State, &row_key(&place))?;
        let Some(mut row) = row else { return Ok(None) };
        self.count_pack_row(&place, &row.record, count_down);
        change(&mut row.record);
        self.count_pack_row(&place, &row.record, count_up);
        self.batch.put(Family::State, row_key(&place), row.encode());
        Ok(Some(row.record))
    }

    /// Sets the bit of an entry, and deletes the pack with its last bit.
    fn release(&mut self, Release { at, bytes }: &Release) -> Result<(), StateError> {
        let now = self.now;
        let changed = self.change_pack(&at.pack, |row| {
            if at.entry < row.facts.entries && !row.is_released(at.entry) {
                let mut bits = row.released.to_vec();
                bits[usize::from(at.entry / 8)] |= 1 << (at.entry % 8);
                row.released = bits.into();
                count_up(&mut row.released_bytes, *bytes);
                row.first_release.get_or_insert(now);
            }
        })?;
        let Some(row) = changed else { return Ok(()) };
        let unreleased = (0..row.facts.entries).filter(|entry| !row.is_released(*entry)).count();
        if unreleased > usize::from(injected(InjectedFault::DeletePackEarly)) {
            return Ok(());
        }
        let holder = holder(&at.pack);
        let place = holder.row();
        let body: ObjectBody = self.read(Family::Bodies, &place)?.ok_or_else(without_body)?;
        // The shards of the members have counted these bytes against the limits of the agents, which have copied them since.
        self.free_of_charge(|apply| apply.free(holder, &body.body))?;
        self.count_pack_row(&place, &row, count_down);
        self.batch.delete(Family::State, row_key(&place));
        self.batch.delete(Family::Versions, row_keys::index(&place));
        self.batch.delete(Family::Bodies, place);
        Ok(())
    }
}

/// Returns the shard's packs from a key on.
pub(crate) fn page<V: View>(view: &V, query: &PacksQuery) -> Result<PacksPage, StateError> {
    let range = KeyRange { start: row_key(&holder(&query.from).row()), ..all_rows() };
    let mut packs: Vec<PackView> = Vec::new();
    let has_more = each_row(view, Family::State, &range, query.limit.max(1), |place, row| {
        let place = row_keys::untagged(place);
        let key = row_keys::parse_object(place).map_err(rows::unreadable(Family::State))?.into_owned();
        let body: ObjectBody = read(view, Family::Bodies, place)?.ok_or_else(without_body)?;
        packs.push(PackView { key, row: rows::decode(Family::State, row)?, stripes: body.body.stripes().to_vec() });
        Ok(Taken::Line)
    })?;
    let shard: Option<ShardRow> = read(view, Family::State, row_keys::SHARD)?;
    let next = match packs.last().filter(|_| has_more) {
        Some(last) => Some(last.next_key()),
        None => next_shard_key(shard.as_ref(), PACKS),
    };
    let retention_ms = shard.and_then(|shard| shard.safe_point).map_or(RETENTION_MS, |it| it.periods.retention_ms);
    Ok(PacksPage { packs, next, retention_ms })
}
