//! Moves one version to the pool of a colder storage class: a repack of its body or of each part, then the change of
//! its class. Nothing else of the version changes, and a transition that was cut short goes on where it stopped.

use crate::client::{Client, unexpected};
use crate::rewrites::{Rewriter, stored_bytes_of};
use plinth_protocol::bucket::lifecycle::Transition;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::cluster::pools::PoolId;
use plinth_protocol::meta::{JobCommand, ObjectQuery, Outcome, PartsQuery, Query, Reply};
use plinth_protocol::object::Body;
use plinth_protocol::stripe::{Owner, StripeRef};
use plinth_protocol::{Failure, GroupId};
use std::time::Duration;
use tokio::time::Instant;

/// How long a question or a commit may take.
const META_TIMEOUT: Duration = Duration::from_secs(30);
/// Part rows of one page. That of a part of 5 GiB takes some 100 KiB.
const PARTS_AT_A_TIME: u32 = 8;

impl Client {
    /// Carries out a transition into a pool. Returns false if the version or the bucket's rules have changed since they
    /// were judged, or its bytes are shared. It fails with a [`Wait`](crate::rewrites::Wait) if a body or a part is not admitted.
    pub async fn transition(
        &self,
        rewriter: &Rewriter<'_>,
        transition: &Transition,
        pool: PoolId,
    ) -> Result<bool, Failure> {
        let (bucket, judged) = (transition.bucket, &transition.version);
        let group = self.group_of(bucket, &judged.key);
        let query = ObjectQuery { bucket, key: judged.key.clone(), body: true, version: Some(judged.version) };
        let query =
            if self.has_feature(Feature::SplitSafeRules) { Query::UnsharedObject(query) } else { Query::Object(query) };
        let Reply::Object(view) = self.ask_shard(group, query).await? else { return Ok(false) };
        let (row, body) = (&view.row, view.body.as_ref().ok_or_else(|| unexpected("Object"))?);
        if row.request != judged.request || row.link.is_some() {
            return Ok(false);
        }
        let key = row.home_key(&judged.key).to_owned();
        let owner = Owner { bucket, key: key.clone(), upload: None, part: None, ordinal: 0, offset: 0, version: None };
        let move_stripes = async |owner: Owner, stripes: &[StripeRef]| {
            let map = self.map();
            if stripes.iter().all(|stripe| map.pg(stripe.pg).is_some_and(|pg| pg.pool == pool)) {
                return Ok(());
            }
            let permit = rewriter.admit(group, pool, stored_bytes_of(stripes)).await?;
            let outcome = self.rewrite_stripes(&permit, (owner, stripes), Some(transition)).await;
            permit.conclude(outcome)
        };
        let of_body = Owner { version: row.body_id(), ..owner.clone() };
        match &body.body {
            Body::Stripes(stripes) => move_stripes(of_body, stripes).await?,
            Body::Packed(member) if member.pool != pool => {
                let permit = rewriter.admit(group, pool, member.original.payload_bytes).await?;
                let outcome = self.unpack_into(&permit, (of_body, member), transition).await;
                permit.pace(member.original.payload_bytes).await;
                permit.conclude(outcome)?;
            }
            Body::Packed(_) | Body::Inline(_) | Body::Sealed(_) | Body::Parts(_) => {}
        }
        if let (Some(upload), Body::Parts(spans)) = (row.upload, &body.body) {
            for spans in spans.chunks(PARTS_AT_A_TIME as usize) {
                let mut left = spans;
                while let Some(first) = left.first() {
                    let (key, from) = (key.clone(), first.number);
                    let query = PartsQuery { bucket, key, upload, from, limit: PARTS_AT_A_TIME };
                    let Reply::Parts(page) = self.ask_shard(group, Query::Parts(query)).await? else {
                        return Ok(false);
                    };
                    let Some(last) = page.parts.last().map(|(number, _)| *number) else { return Ok(false) };
                    for (number, part) in page.parts.iter().filter(|(at, _)| left.iter().any(|it| it.number == *at)) {
                        let owner = Owner { upload: Some(upload), part: Some(*number), ..owner.clone() };
                        move_stripes(owner, part.body.stripes()).await?;
                    }
                    left = &left[left.partition_point(|span| span.number <= last)..];
                }
            }
        }
        let command = JobCommand::Transition(transition.clone()).into();
        Ok(self.mutate(group, command, None, Instant::now() + META_TIMEOUT).await? == Outcome::Changed(1))
    }

    async fn ask_shard(&self, group: GroupId, query: Query) -> Result<Reply, Failure> {
        self.query(group, query, Instant::now() + META_TIMEOUT).await
    }
}
