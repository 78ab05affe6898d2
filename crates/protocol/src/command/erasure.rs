//! Commands that erase object keys.

use super::object::DeleteObject;
use crate::choice;
use crate::keys::erasure::{ConfirmErasure, ReportErasure, StartErasure};

choice! {
    /// A step of an erasure.
    pub enum ErasureCommand {
        810 => StartErasure(StartErasure),
        /// As `DeleteObject`, but a standby takes it too.
        811 => EraseVersion(DeleteObject),
        812 => ReportErasure(ReportErasure),
        /// Takes the next step towards the destruction of an erasure's old KEK versions, if one is due.
        813 => AdvanceErasure(u64),
        814 => ConfirmErasure(ConfirmErasure),
    }
}
