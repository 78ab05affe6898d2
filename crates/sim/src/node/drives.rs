//! Carries out `plinth disk add` on a simulated storage node. A real node does that on the folders of its machine.

use crate::cluster::Sizes;
use plinth_node::disks::{ReportRequest, report_now};
use plinth_node::service::ProcessControl;
use plinth_protocol::meta::{AdminReply, AdminRequest};
use plinth_protocol::storage::DeviceClass;
use plinth_protocol::{ClusterId, DiskId, Failure, FailureKind, NodeId};
use plinth_storage::{DiskConfig, StorageNode};
use plinth_transport::BoxFuture;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;
use tokio::sync::mpsc;

/// The drive bays of a simulated storage node.
#[derive(Clone)]
pub(crate) struct Bays {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) storage: StorageNode,
    pub(crate) class: DeviceClass,
    pub(crate) sizes: Sizes,
    pub(crate) reports: mpsc::Sender<ReportRequest>,
}

impl Bays {
    /// Formats a new drive of the size of the node's first one, and puts it into service.
    async fn add(&self, path: PathBuf) -> Result<AdminReply, Failure> {
        let refused = |error: plinth_storage::StorageError| Failure::new(FailureKind::Conflict, error.to_string());
        let mut name = DefaultHasher::new();
        path.hash(&mut name);
        let disk = DiskId(u128::from(self.node.0) << 64 | u128::from(name.finish()));
        let format = self.sizes.format(self.cluster, self.node, disk, path.clone());
        plinth_storage::format_disk(self.storage.host(), &format).map_err(refused)?;
        self.storage.add_disk(DiskConfig { path, expected: None, class: self.class }).await.map_err(refused)?;
        report_now(&self.reports).await;
        Ok(AdminReply::Done(format!("It is disk {disk}. To use it: plinth layout plan")))
    }
}

impl ProcessControl for Bays {
    fn control(&self, request: AdminRequest) -> BoxFuture<'static, Result<AdminReply, Failure>> {
        let bays = self.clone();
        Box::pin(async move {
            match request {
                AdminRequest::AddDiskFolder(folder) => bays.add(folder.path.into()).await,
                _ => Err(Failure::new(FailureKind::Invalid, "a simulated node can only add a disk")),
            }
        })
    }
}
