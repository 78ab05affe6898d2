//! Measures the time and memory of a repository with many small blobs: a full backup, an incremental one, and reading all.
//!
//! `cargo run -p plinth-backup --example blobs [BLOBS]`. The repository is in a temporary folder, and no cluster takes part.

// A measurement reads the real clock, and its own process's figures.
#![allow(clippy::disallowed_methods)]

use bytes::Bytes;
use plinth_backup::contents::{BlobId, Contents, StripeName};
use plinth_backup::repository::{Folder, Repository};
use plinth_iam::kms::SecretKey;
use plinth_protocol::{ClusterId, HybridTime};
use std::error::Error;
use std::sync::Arc;
use std::time::Instant;

/// Returns names that are spread as hashes are.
fn name(number: u64) -> StripeName {
    StripeName(u128::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835))
}

fn contents(latest: u64) -> Contents {
    Contents {
        cluster: ClusterId(1),
        cluster_name: "measured".into(),
        earliest: HybridTime(1),
        latest: HybridTime(latest),
        groups: Vec::new(),
        keks: Vec::new(),
        unreadable: Vec::new(),
        epoch: None,
        location: None,
        controls: None,
        shards: None,
        agents: Vec::new(),
        calendar: Default::default(),
    }
}

fn report(what: &str, began: &mut Instant) -> Result<(), Box<dyn Error>> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap_or_default().trim();
    println!("{what}: {:.1?}; most memory so far {peak}", std::mem::replace(began, Instant::now()).elapsed());
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let blobs: u64 = std::env::args().nth(1).map_or(Ok(1_000_000), |count| count.parse())?;
    let (folder, key) = (tempfile::tempdir()?, SecretKey::new(&Vec::from_iter(0..32))?);
    let repository = Repository::create(Arc::new(Folder::new(folder.path())), &key).await?;
    let (mut began, mut last) = (Instant::now(), None);
    for (what, numbers) in [("a full backup", 0..blobs), ("an incremental one", blobs..blobs + 1_000)] {
        let writer = repository.writer(last.as_ref()).await?;
        writer.inherit().await?;
        for number in numbers.clone() {
            writer.put_stripe(name(number), Bytes::copy_from_slice(&number.to_be_bytes())).await?;
            // A pull waits for the cluster, and the packs are written meanwhile.
            if number % 1_000 == 0 {
                tokio::task::yield_now().await;
            }
        }
        last = Some(writer.commit(contents(numbers.end)).await?);
        report(what, &mut began)?;
    }
    let reader = repository.reader(&last.ok_or("no backup")?).await?;
    for number in 0..blobs {
        assert_eq!(reader.get(BlobId::Stripe(name(number))).await?[..], number.to_be_bytes());
    }
    report("reading all", &mut began)
}
