//! Searches a bucket's bodies, page by page, for the objects that can be packed or for the members of one pack.

use crate::StateError;
use crate::machine::paging::read;
use crate::object::version_lookup;
use crate::ranges;
use crate::store::rows::{self, ShardRow, VersionRow};
use crate::store::{Family, View, row_keys};
use plinth_protocol::object::{ObjectBody, ObjectRow};
use plinth_protocol::packs::{BodyPosition, SmallObject, SmallPage, SmallQuery, SmallSelection};
use plinth_protocol::{HybridTime, VersionId};

/// Versions that one page looks at; few in unit tests, so that a search takes several pages.
const PAGE_ROWS_MAX: usize = if cfg!(test) { 3 } else { 1_000 };
/// Bytes of rows and keys that one page reads, but for the last row: a reply has room for 1 MiB.
const PAGE_BYTES_MAX: usize = 512 << 10;
/// Stored bytes of packable objects at which a page ends. The asker discards the rest of a page once a pack is full.
const PAGE_OBJECT_BYTES_MAX: u64 = 2 << 20;

/// Returns when the version was written whose body has this key.
fn written<V: View>(view: &V, place: &[u8]) -> Result<Option<HybridTime>, StateError> {
    if let Some(row) = read::<V, VersionRow>(view, Family::Versions, &row_keys::index(place))?.filter(|it| !it.gone) {
        return Ok(Some(row.modified));
    }
    Ok(read::<V, ObjectRow>(view, Family::Objects, place)?.map(|row| row.modified))
}

/// Returns the next small objects.
pub(crate) fn page<V: View>(view: &V, query: &SmallQuery) -> Result<SmallPage, StateError> {
    let SmallQuery { bucket, from, selection, .. } = query;
    let home = ranges::home(view, *bucket)?;
    let shard: Option<ShardRow> = read(view, Family::State, row_keys::SHARD)?;
    let is_beyond = |key: &str| matches!(selection, SmallSelection::Members((_, last)) | SmallSelection::Any(last) if key > last.as_str());
    let in_next_shard = super::next_shard_key(shard.as_ref(), query.home).filter(|key| !is_beyond(key));
    let next = in_next_shard.map(|key| BodyPosition { key, after: None });
    let mut page = SmallPage { objects: Vec::new(), next, home, passed: 0 };
    let counts = shard.and_then(|shard| shard.packing).map(|counting| counting.counts);
    if matches!(selection, SmallSelection::Packable(_))
        && counts.is_some_and(|it| it.is_complete && it.unpacked.count == 0)
    {
        return Ok(page);
    }
    let after = match from.after {
        Some(id) => row_keys::body(*bucket, &from.key, Some(id)),
        None => row_keys::prefix(*bucket, &from.key).start,
    };
    let mut read_bytes = 0;
    let mut object_bytes = 0;
    for (place, has_stripes) in version_lookup::bodies(view, Some(&after), PAGE_ROWS_MAX)? {
        let parsed = row_keys::parse(&place).map_err(rows::unreadable(Family::Bodies))?;
        if parsed.bucket != *bucket || is_beyond(&parsed.key) {
            break;
        }
        let id = row_keys::parse_body_id(parsed.suffix).map_err(rows::unreadable(Family::Bodies))?;
        page.passed += 1;
        if has_stripes && let Some(row) = view.get(Family::Bodies, &place)? {
            read_bytes += row.len() + parsed.key.len();
            let body = rows::decode::<ObjectBody>(Family::Bodies, &row)?.body;
            let is_selected = match selection {
                SmallSelection::Members((pack, _)) => body.member().is_some_and(|member| member.at.pack == *pack),
                SmallSelection::Any(_) => body.place().is_some(),
                SmallSelection::Packable(before) => {
                    body.packable().is_some() && written(view, &place)?.is_some_and(|time| time < *before)
                }
            };
            if is_selected {
                object_bytes += body.packable().map_or(0, |stripe| stripe.payload_bytes);
                page.objects.push(SmallObject { key: parsed.key.clone(), id, body });
            }
        }
        if page.passed == PAGE_ROWS_MAX as u64 || read_bytes >= PAGE_BYTES_MAX || object_bytes >= PAGE_OBJECT_BYTES_MAX
        {
            page.next = Some(BodyPosition { key: parsed.key, after: Some(id.unwrap_or(VersionId::NULL)) });
            break;
        }
    }
    Ok(page)
}
