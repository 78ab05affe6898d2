//! The work of clients on plain objects.

use super::sides::Pair;
use super::steps::ObjectWork;
use crate::dice::Dice;

/// The keys that are overwritten.
const SHARED_KEYS: u64 = 3;
/// The time between two versions that a status must tell apart.
const BETWEEN_VERSIONS: std::time::Duration = std::time::Duration::from_secs(3);
/// What the keys begin with that are written only once.
pub(super) const NEW_PREFIX: &str = "plain/new-";

/// Returns the bytes of an object: most are stored with their metadata, and some in a stripe.
pub(super) fn content(dice: &Dice) -> Option<bytes::Bytes> {
    Some(dice.bytes(dice.pick([20, 20, 20, 9_000])).into())
}

/// Does one piece of work at a site that accepts writes. It ends at the first request that is not acknowledged.
pub(super) async fn work(pair: &Pair, dice: &Dice, site: usize, work: ObjectWork) -> Option<()> {
    let listing = pair.list(site).await?;
    match work {
        ObjectWork::Create => {
            let serial = pair.history.borrow_mut().next_serial();
            pair.write(site, &format!("{NEW_PREFIX}{serial}"), content(dice)).await
        }
        ObjectWork::Overwrite => {
            pair.write(site, &format!("plain/key-{}", dice.below(SHARED_KEYS)), content(dice)).await
        }
        ObjectWork::Delete => pair.write(site, dice.choose(&listing.served_keys("plain/"))?, None).await,
        ObjectWork::DeleteLatest => {
            let key = dice.choose(&listing.keys("plain/"))?;
            pair.delete_version(site, key, &listing.versions(key).first()?.id).await
        }
        ObjectWork::DeleteEarlier => {
            let key = format!("plain/key-{}", dice.below(SHARED_KEYS));
            pair.write(site, &key, content(dice)).await?;
            let earlier = pair.list(site).await?.served(&key)?.to_owned();
            tokio::time::sleep(BETWEEN_VERSIONS).await;
            pair.write(site, &key, content(dice)).await?;
            pair.delete_version(site, &key, &earlier).await
        }
        ObjectWork::Erase => {
            pair.erase(site, &[dice.choose(&listing.keys(NEW_PREFIX))?]).await;
            Some(())
        }
        ObjectWork::EraseAndRewrite => {
            let key = format!("again/{}", pair.history.borrow_mut().next_serial());
            pair.write(site, &key, content(dice)).await?;
            tokio::time::sleep(BETWEEN_VERSIONS).await;
            pair.erase(site, &[&key]).await;
            pair.write(site, &key, content(dice)).await?;
            let id = pair.list(site).await?.served(&key)?.to_owned();
            pair.history.borrow_mut().written.get_mut(&id)?.follows_erasure = true;
            Some(())
        }
        ObjectWork::CreateListed => pair.create_listed(dice, site).await,
        ObjectWork::PurgeListed => pair.purge_listed(site).await,
        ObjectWork::Tag => pair.retag(site).await,
        ObjectWork::ToggleHold => pair.hold(site, !pair.read_tagged(site).await?.is_held).await,
    }
}
