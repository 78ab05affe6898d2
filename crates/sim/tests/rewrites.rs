//! Tests of the admission of rewrites in whole simulated clusters. The swarm draws it beside the other features.

use crate::moves::ask;
use crate::objects::{bucket, content, get, put};
use crate::world::bucket_of;
use plinth_client::Client;
use plinth_client::rewrites::{Purpose, Rewriter, Wait, stored_bytes_of};
use plinth_protocol::meta::StripesQuery;
use plinth_protocol::{Failure, Role, StripeId};
use plinth_sim::{Shape, Speed, Trace, World};
use std::time::Duration;

const BYTES: usize = 900_000;
/// Bytes a second, at which the first stripe is written after 4 s and the last one after 9 s.
const RATE: u64 = 100_000;
/// Longer than a deletion takes.
const SETTLE: Duration = Duration::from_secs(40);

async fn repack(client: &Client) -> Result<Result<(), Failure>, Wait> {
    let group = client.each_shard().next().unwrap();
    let query = StripesQuery { after: None, from: StripeId(0), to: None, groups: Vec::new() };
    let row = client.stripes_page(group, query).await.unwrap().rows.remove(0);
    let rewriter = Rewriter::new(client, Purpose::Repack, &Some(RATE));
    let permit = rewriter.admit(group, Default::default(), stored_bytes_of(&row.stripes)).await?;
    Ok(client.repack(permit, &row).await)
}

#[test]
fn a_rewrite_that_fails_leaves_no_fragment_behind() {
    let shape = Shape { storages: 5, fragment_bytes_max: 128 << 10, ..Shape::default() };
    let mut world = World::start_with(1, shape, Speed::FLASH, Trace::default(), |limits| limits.retention_ms = 6_000);
    ask(&mut world, "an object is written", async |client| {
        put(&client, bucket(&client).await, "key", &content(1, BYTES)).await;
    });
    world.wait(Duration::from_secs(5));
    let before = world.stored_fragments();
    world.client(async |client| {
        assert!(repack(&client).await.unwrap().is_err());
        client.discard_abandoned().await.unwrap();
    });
    world.wait(Duration::from_secs(6));
    assert!(world.stored_fragments().len() > before.len(), "it has written something");
    // The further stripes miss their quorum.
    let stopped = world.nodes_with(Role::Storage).split_off(3);
    stopped.iter().for_each(|node| world.kill(*node));
    assert!(world.run(Duration::from_secs(120)), "the rewrite fails");
    stopped.iter().for_each(|node| world.restart(*node));
    world.wait(SETTLE);
    assert_eq!(world.stored_fragments(), before);
    ask(&mut world, "the object is read", async |client| {
        assert!(get(&client, bucket_of(&client).await, "key").await == Some(content(1, BYTES)));
    });
}
