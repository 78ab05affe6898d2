//! Rewriting one object or part with the code of new stripes: through the ordinary reader and writer.

use crate::client::{Client, unexpected};
use plinth_protocol::meta::{JobCommand, ObjectView, Outcome, Repack, StripesRow};
use plinth_protocol::object::{Body, Etag, ObjectBody, ObjectRow, StoredHeaders};
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{Failure, FailureKind, GroupId, HybridTime, RequestId};
use std::time::Duration;
use tokio::time::Instant;

/// How long the commit may take: longer than an election, since giving up leaves orphans.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns stripes as an object that can be read.
fn as_object(stripes: &[StripeRef]) -> ObjectView {
    let size_bytes = stripes.iter().map(StripeRef::object_bytes).fold(0, u64::saturating_add);
    let etag = Etag { md5: [0; 16], parts: None };
    let row = ObjectRow::new(size_bytes, etag, HybridTime(0), RequestId(0));
    let headers = StoredHeaders { standard: Vec::new(), user: Vec::new() };
    ObjectView { row, body: Some(ObjectBody { headers, body: Body::Stripes(stripes.to_vec()) }) }
}

impl Client {
    /// Writes the bytes of a row anew, and has the row refer to them. `row` has all of its stripes; `pace` is awaited after
    /// each piece, with its bytes.
    ///
    /// Fails with `Conflict` where the row has changed meanwhile, or would lose redundancy.
    pub async fn repack<F: Future<Output = ()>>(
        &self,
        group: GroupId,
        row: &StripesRow,
        pace: impl Fn(u64) -> F,
    ) -> Result<(), Failure> {
        let view = as_object(&row.stripes);
        let size_bytes = view.row.size_bytes;
        let owner = row.owner();
        let mut reader = self.open(row.bucket, &row.key, &view, 0..size_bytes);
        let mut writer = self.write(owner.clone(), Some(size_bytes));
        while let Some(bytes) = reader.next().await.transpose()? {
            writer.write(&bytes).await?;
            pace(bytes.len() as u64).await;
        }
        let mut body = writer.finish().await?;
        if let Body::Stripes(stripes) = &mut body {
            for stripe in stripes {
                self.make_whole(stripe).await;
            }
        }
        let old = row.stripes.iter().map(|stripe| stripe.stripe).collect();
        let command = JobCommand::Repack(Repack { owner, old, size_bytes, body });
        match self.mutate(group, command.into(), None, Instant::now() + COMMIT_TIMEOUT).await? {
            Outcome::Changed(0) => {
                Err(Failure::new(FailureKind::Conflict, "it has changed, or a disk did not take its new fragment"))
            }
            Outcome::Changed(_) => Ok(()),
            Outcome::Refused(refusal) => Err(Failure::new(FailureKind::Conflict, refusal.text)),
            _ => Err(unexpected("Repack")),
        }
    }

    /// Tries to write the fragment that a write has not waited for. The shard takes only whole stripes, and deletes others.
    async fn make_whole(&self, stripe: &mut StripeRef) {
        let view = self.view();
        for index in stripe.indexes() {
            let Some(location) = view.fragment_location(stripe, index).filter(|_| stripe.is_missing(index)) else {
                continue;
            };
            // The put that the writer gave up may have arrived after all.
            if self.mend_fragment(stripe, index).await.is_ok()
                || self.has_fragment(location, stripe.fragment(index)).await.unwrap_or(false)
            {
                stripe.missing = stripe.missing.map(|bits| bits & !(1 << index)).filter(|bits| *bits != 0);
            }
        }
    }
}
