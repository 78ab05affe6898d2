//! Removes packs that were lost before their switch. Such a pack has only copies, but as long as it has a row, its stripe
//! counts as lost and keeps the moves of its disks from ending. The pack job may be paused or waiting, so this is continuous work.

use plinth_client::Client;
use plinth_protocol::{Failure, HybridTime};

/// Packs that are asked for at a time.
const PACKS_AT_A_TIME: u32 = 64;

/// Releases the entries that no row names, in all lost packs whose switch has not ended.
pub(super) async fn abandon_unswitched(client: &Client) -> Result<(), Failure> {
    let mut next = Some(String::new());
    while let Some(from) = next {
        let page = client.packs(&from, PACKS_AT_A_TIME).await?;
        for pack in page.packs.iter().filter(|pack| pack.row.switched.is_none()) {
            if client.abandon_if_lost(pack, HybridTime(0)).await? {
                tracing::info!(pack = pack.key, "a pack that was lost before its switch is given up");
            }
        }
        next = page.next;
    }
    Ok(())
}
