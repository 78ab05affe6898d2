//! Ends a node's background work at its stop.

use tokio::sync::watch;

/// Returns the result of the work, or nothing once the node stops. Requests to a cluster without a majority last until
/// their deadlines, which a stop must not wait for. The work is cut off as by a crash.
pub async fn unless_stopped<T>(stop: &mut watch::Receiver<bool>, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        result = work => Some(result),
        _ = stop.wait_for(|stop| *stop) => None,
    }
}
