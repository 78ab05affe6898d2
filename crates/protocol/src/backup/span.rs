//! The range of shards that one backup agent copies, and the coverage of a cluster by several such ranges.
//!
//! A range runs from the start of one shard up to the start of another. A shard keeps its start for ever, and shards
//! never merge. So every shard lies wholly inside or wholly outside a range, and both halves of a split stay on the
//! same side. People write `g3..g7` for the shards from `g3` up to, but not including, `g7`, in the order of their keys.
//! `..g3` begins at the first shard, and `g7..` ends with the last one.

use crate::cluster::map::{ShardRecord, ShardStart};
use crate::ids::{BucketId, GroupId};
use crate::record;
use std::fmt;
use std::str::FromStr;

/// A bucket's home and an object key, which together decide the shard. See [`crate::cluster::ranges`].
type Place<'a> = (BucketId, &'a str);

/// The start of the first shard.
const FIRST_PLACE: Place<'static> = (BucketId(0), "");

record! {
    /// The start of a shard, as one end of a [`ShardSpan`].
    pub struct SpanBound {
        1 => group: GroupId,
        2 => start: ShardStart,
    }
}

record! {
    /// Consecutive shards. The default has all shards.
    #[derive(Default)]
    pub struct ShardSpan {
        /// The first shard of the range. Absent if that is the first shard of the cluster.
        1 => from: Option<SpanBound>,
        /// The first shard after the range. Absent if the range ends with the last shard of the cluster.
        2 => to: Option<SpanBound>,
    }
}

record! {
    /// A [`ShardSpan`] as people write it. It has no object keys, so it may be stored in plaintext.
    #[derive(Copy, Default)]
    pub struct SpanName {
        1 => from: Option<GroupId>,
        2 => to: Option<GroupId>,
    }
}

impl SpanBound {
    /// Returns the start of a shard.
    pub fn of(shard: &ShardRecord) -> SpanBound {
        SpanBound { group: shard.group, start: shard.start.clone() }
    }
}

impl ShardSpan {
    /// All shards.
    pub const WHOLE: ShardSpan = ShardSpan { from: None, to: None };

    /// Returns the range of a grant or a backup, in which an absent range means all shards.
    pub fn or_whole(span: &Option<ShardSpan>) -> &ShardSpan {
        static WHOLE: ShardSpan = ShardSpan::WHOLE;
        span.as_ref().unwrap_or(&WHOLE)
    }

    /// Returns the range as a grant or a backup stores it: absent if it has all shards.
    pub fn if_partial(self) -> Option<ShardSpan> {
        Some(self).filter(|span| !span.is_whole())
    }

    /// Returns the range of the shards at some positions, given all shards in the order of their keys.
    pub fn of_positions(shards: &[ShardRecord], positions: std::ops::Range<usize>) -> ShardSpan {
        let from = shards.get(positions.start).filter(|_| positions.start > 0).map(SpanBound::of);
        ShardSpan { from, to: shards.get(positions.end).map(SpanBound::of) }
    }

    /// Returns the first place in the range.
    pub fn start(&self) -> Place<'_> {
        self.from.as_ref().map_or(FIRST_PLACE, |bound| bound.start.place())
    }

    /// Returns the first place after the range, if there is one.
    pub fn end(&self) -> Option<Place<'_>> {
        self.to.as_ref().map(|bound| bound.start.place())
    }

    /// Returns whether the range has all shards.
    pub fn is_whole(&self) -> bool {
        self.start() == FIRST_PLACE && self.to.is_none()
    }

    /// Returns whether the range has no shard.
    pub fn is_empty(&self) -> bool {
        !self.contains(self.start())
    }

    /// Returns whether the range has a place: a bucket's home and an object key.
    pub fn contains(&self, place: Place<'_>) -> bool {
        self.start() <= place && self.end().is_none_or(|end| place < end)
    }

    /// Returns whether the range has a shard.
    pub fn has_shard(&self, shard: &ShardRecord) -> bool {
        self.contains(shard.start.place())
    }

    /// Returns whether the range has any key of a home.
    pub fn meets(&self, home: BucketId) -> bool {
        self.start().0 == home || self.contains((home, ""))
    }

    /// Returns whether the range has every key of a home.
    pub fn has_home(&self, home: BucketId) -> bool {
        self.start() <= (home, "") && self.end().is_none_or(|(bucket, _)| home < bucket)
    }

    /// Returns whether the range has every shard of another.
    pub fn includes(&self, other: &ShardSpan) -> bool {
        self.start() <= other.start() && !self.ends_before(other)
    }

    /// Returns the shards that both ranges have, if there are any.
    pub fn intersection(&self, other: &ShardSpan) -> Option<ShardSpan> {
        let from = if self.start() < other.start() { &other.from } else { &self.from };
        let to = if self.ends_before(other) { &self.to } else { &other.to };
        Some(ShardSpan { from: from.clone(), to: to.clone() }).filter(|both| !both.is_empty())
    }

    fn ends_before(&self, other: &ShardSpan) -> bool {
        self.end().is_some_and(|end| other.end().is_none_or(|other_end| end < other_end))
    }

    /// Returns the shards of some ranges as the fewest possible ranges, in the order of their keys.
    pub fn union<'a>(spans: impl IntoIterator<Item = &'a ShardSpan>) -> Vec<ShardSpan> {
        let mut sorted = Vec::from_iter(spans.into_iter().filter(|span| !span.is_empty()));
        sorted.sort_by(|left, right| left.start().cmp(&right.start()));
        let mut merged: Vec<ShardSpan> = Vec::new();
        for span in sorted {
            match merged.last_mut() {
                Some(last) if last.end().is_none_or(|end| span.start() <= end) => {
                    if last.ends_before(span) {
                        last.to = span.to.clone();
                    }
                }
                _ => merged.push(span.clone()),
            }
        }
        merged
    }

    /// Returns the parts of this range that none of some ranges has, in the order of their keys.
    pub fn gaps<'a>(&self, spans: impl IntoIterator<Item = &'a ShardSpan>) -> Vec<ShardSpan> {
        let mut gaps = Vec::new();
        let mut from = None;
        for span in ShardSpan::union(spans) {
            if span.from.is_some() {
                gaps.extend(self.intersection(&ShardSpan { from, to: span.from }));
            }
            if span.to.is_none() {
                return gaps;
            }
            from = span.to;
        }
        gaps.extend(self.intersection(&ShardSpan { from, to: None }));
        gaps
    }

    /// Returns the range as people write it.
    pub fn name(&self) -> SpanName {
        let group = |bound: &Option<SpanBound>| bound.as_ref().map(|bound| bound.group);
        SpanName { from: group(&self.from), to: group(&self.to) }
    }
}

impl SpanName {
    /// Returns the range of this name, given all shards in the order of their keys. The error is a sentence for people.
    pub fn resolve(&self, shards: &[ShardRecord]) -> Result<ShardSpan, String> {
        let position = |group: GroupId| {
            let found = shards.iter().position(|shard| shard.group == group);
            found.ok_or_else(|| format!("there is no shard {group}; see plinth shard list"))
        };
        let from = self.from.map(position).transpose()?.unwrap_or(0);
        let to = self.to.map(position).transpose()?.unwrap_or(shards.len());
        if from >= to {
            return Err(format!(
                "{self} has no shard: a range ends before the second shard that it names, in the order of plinth shard list"
            ));
        }
        Ok(ShardSpan::of_positions(shards, from..to))
    }
}

impl fmt::Display for SpanName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.from.is_none() && self.to.is_none() {
            return out.write_str("all");
        }
        let text = |group: Option<GroupId>| group.map_or(String::new(), |group| group.to_string());
        write!(out, "{}..{}", text(self.from), text(self.to))
    }
}

impl fmt::Display for ShardSpan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name().fmt(out)
    }
}

impl FromStr for SpanName {
    type Err = String;

    fn from_str(text: &str) -> Result<SpanName, String> {
        if text == "all" {
            return Ok(SpanName::default());
        }
        let malformed = || "a range of shards is written as g3..g7, ..g3, g7.. or all".to_string();
        let group = |name: &str| match name {
            "" => Ok(None),
            _ => name
                .strip_prefix('g')
                .and_then(|number| number.parse().ok())
                .map(GroupId)
                .map(Some)
                .ok_or_else(malformed),
        };
        let (from, to) = text.split_once("..").ok_or_else(malformed)?;
        Ok(SpanName { from: group(from)?, to: group(to)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the shards g1, g4, g2 and g3. The shard g4 was split from g1 inside bucket 5.
    fn shards() -> Vec<ShardRecord> {
        let shard = |(group, bucket, key): (_, _, &str)| ShardRecord {
            group: GroupId(group),
            start: ShardStart { bucket: BucketId(bucket), key: key.into() },
            voters: Vec::new(),
            parent: None,
            split: None,
            set: None,
            moving: None,
        };
        [(1, 0, ""), (4, 5, "m"), (2, 10, ""), (3, 20, "")].map(shard).into()
    }

    fn span(text: &str) -> ShardSpan {
        text.parse::<SpanName>().unwrap().resolve(&shards()).unwrap()
    }

    #[test]
    fn a_range_follows_the_order_of_keys_and_leaves_its_end_out() {
        let inside = |text| Vec::from_iter(shards().iter().filter(|it| span(text).has_shard(it)).map(|it| it.group.0));
        assert_eq!(inside("..g2"), [1, 4]);
        assert_eq!(inside("g4..g3"), [4, 2]);
        assert_eq!(inside("g3.."), [3]);
        assert_eq!(span("g1.."), ShardSpan::WHOLE);
        assert!(span("..g4").meets(BucketId(5)) && span("g4..").meets(BucketId(5)));
        assert!(!span("..g4").has_home(BucketId(5)) && !span("g4..").has_home(BucketId(5)));
        assert!(span("..g2").has_home(BucketId(9)) && !span("..g2").meets(BucketId(10)));
    }

    #[test]
    fn malformed_empty_and_unknown_ranges_are_refused() {
        for text in ["", "g3", "3..7", "g..", "g1...g2", "g-1.."] {
            assert!(text.parse::<SpanName>().is_err(), "{text}");
        }
        for text in ["g2..g2", "g2..g4", "..g1", "g0..", "..g9"] {
            assert!(text.parse::<SpanName>().unwrap().resolve(&shards()).is_err(), "{text}");
        }
    }

    #[test]
    fn gaps_are_exactly_the_shards_that_no_range_has() {
        let shards = shards();
        let all = Vec::from_iter((0..4).flat_map(|from| (from + 1..=4).map(move |to| from..to)));
        let all = Vec::from_iter(all.into_iter().map(|positions| ShardSpan::of_positions(&shards, positions)));
        for wanted in &all {
            assert_eq!(wanted.gaps([]), std::slice::from_ref(wanted));
            for (first, second) in all.iter().flat_map(|first| all.iter().map(move |second| (first, second))) {
                let gaps = wanted.gaps([first, second]);
                for shard in &shards {
                    let is_missing = wanted.has_shard(shard) && !first.has_shard(shard) && !second.has_shard(shard);
                    assert_eq!(gaps.iter().any(|gap| gap.has_shard(shard)), is_missing, "{wanted} {first} {second}");
                }
                assert!(gaps.iter().all(|gap| !gap.is_empty()));
                assert_eq!(first.includes(wanted), wanted.gaps([first]).is_empty());
            }
        }
    }
}
