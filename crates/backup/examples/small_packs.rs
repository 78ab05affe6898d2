//! Adds many tiny packs to the newest backup in a bucket, so that a test has a large repository without its terabytes.
//!
//! `small_packs URL BUCKET PREFIX COUNT`, with the access key in `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`, and the backup
//! key's digits in `BACKUP_KEY`. The packs are not locked.

use bytes::Bytes;
use plinth_backup::contents::StripeName;
use plinth_backup::repository::{Bucket, Options, Repository, from_hex};
use plinth_iam::kms::SecretKey;
use plinth_remote::{Remote, Settings};
use std::env::var;
use std::error::Error;
use std::sync::Arc;

/// Packs that are uploaded at a time.
const PACKS_AT_ONCE: u128 = 16;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [url, bucket, prefix, count] = &arguments[..] else { return Err("usage: URL BUCKET PREFIX COUNT".into()) };
    let options = Options { pack_bytes: 1, ..Options::default() };
    let settings = Settings::new(url, &var("AWS_ACCESS_KEY_ID")?, &var("AWS_SECRET_ACCESS_KEY")?);
    let target = Bucket::new(Remote::open(&settings, options.clock.clone())?, bucket, prefix);
    let key = SecretKey::new(&from_hex::<32>(var("BACKUP_KEY")?.trim()).ok_or("not a backup key")?)?;
    let repository = Repository::open_with(Arc::new(target), &key, options).await?;
    let newest = repository.latest().await?.ok_or("no backup")?;
    let writer = repository.writer(Some(&newest)).await?;
    writer.inherit().await?;
    for number in 0..count.parse()? {
        writer.put_stripe(StripeName(number), Bytes::from_static(b"filler")).await?;
        if number % PACKS_AT_ONCE == 0 {
            writer.flush().await?;
        }
    }
    println!("{}", writer.commit(newest.contents).await?.packs());
    Ok(())
}
