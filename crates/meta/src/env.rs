//! `Env`: the clock, disks, threads, files and databases of a voter, provided by the operating system or by the
//! simulator.

use crate::MetaError;
use plinth_env::WallClock;
use plinth_journal::Host;
use plinth_state::store::file_system::{Files, SystemFiles};
use plinth_state::store::rocks::WRITE_BUFFERS_BYTES;
use plinth_state::{Databases, RocksDatabases};
use std::sync::Arc;

/// The world around a voter: that of the system, or the simulator's. Cheap to clone.
#[derive(Clone)]
pub struct Env {
    /// The wall clock.
    pub clock: WallClock,
    /// Disks and threads.
    pub host: Host,
    /// Files beside the disks: snapshots, and which database counts.
    pub files: Arc<dyn Files>,
    /// The groups' databases.
    pub databases: Arc<dyn Databases>,
}

impl Env {
    /// Returns the system's: io_uring, threads, its file system, and RocksDB with a cache of so many bytes.
    pub fn system(clock: WallClock, cache_bytes: usize) -> Self {
        let databases = Arc::new(RocksDatabases::new(cache_bytes, WRITE_BUFFERS_BYTES));
        Env { clock, host: Host::system(), files: Arc::new(SystemFiles), databases }
    }
}

impl Env {
    /// Runs what waits for a disk away from the tasks.
    pub(crate) fn blocking<R, F>(&self, work: F) -> impl Future<Output = Result<R, MetaError>> + Send + use<R, F>
    where
        R: Send + 'static,
        F: FnOnce() -> Result<R, MetaError> + Send + 'static,
    {
        let running = self.host.executor.run(work);
        async { running.await.unwrap_or_else(|| Err(MetaError::Stopped("the process ends".into()))) }
    }

    /// Drops what closes a database or takes a folder along: either may take long.
    pub(crate) async fn drop_away(&self, dropped: impl Send + 'static) -> Result<(), MetaError> {
        let dropping = || {
            drop(dropped);
            Ok(())
        };
        self.blocking(dropping).await
    }
}
