//! `plinth pack`: shows what packing saves, and switches the daily packing on or off.

use super::answers::{PackStatus, PoolChange as Changed};
use super::feature::require;
use super::requests::OnOrOff;
use crate::operator::Operator;
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::packs::PackingView;
use plinth_diagnostics::wording::bytes_text;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::cluster::pools::PoolChange;
use plinth_protocol::meta::ClusterCommand;

/// Shows the counts of packs and of small objects.
pub(crate) async fn status(operator: &Operator) -> Result<Report<PackStatus>, Error> {
    let look = operator.look_confirmed().await?;
    require(&look.map, Feature::Packs)?;
    let view = PackingView::of(&look.map, &operator.shard_stats(&look).await);
    let packing = view.ok_or_else(|| Error::new(ErrorCode::UnexpectedAnswer, "the cluster has no packs"))?;
    let [packed, on_disks, saved, released, freeable] = [
        packing.packed_bytes,
        packing.pack_disk_bytes,
        packing.saved_bytes,
        packing.released_bytes,
        packing.freeable_bytes,
    ]
    .map(bytes_text);
    let lines = [
        ("PACKED", format!("{} objects with {packed}", packing.packed_objects)),
        ("PACKS", format!("{} with {on_disks} on disks; {} not yet in use", packing.packs, packing.unswitched_packs)),
        ("SAVED", format!("{saved} on disks")),
        ("DELETED", format!("{released} in packs wait for a rewrite")),
        ("UNPACKED", format!("{} small objects; packing them would free about {freeable}", packing.unpacked_objects)),
        ("DAILY", if packing.daily { "on" } else { "off" }.to_owned()),
    ];
    let mut text: String = lines.iter().map(|(name, text)| format!("{name:<9} {text}\n")).collect();
    if !packing.complete {
        text += "NOT COMPLETE: a shard did not answer, or is still counting its objects\n";
    }
    Ok(Report::done(PackStatus { packing }, text))
}

/// Switches the daily packing on or off.
pub(crate) async fn set_daily(operator: &Operator, setting: OnOrOff) -> Result<Report<Changed>, Error> {
    require(&operator.look_confirmed().await?.map, Feature::Packs)?;
    let (change, message) = match setting {
        OnOrOff::On => {
            (PoolChange::StartDailyPacking, "The daily job packs the small objects that are older than a day")
        }
        OnOrOff::Off => {
            (PoolChange::StopDailyPacking, "The daily job packs no further objects, but still rewrites sparse packs")
        }
    };
    operator.change(ClusterCommand::ChangePools(change).into()).await?;
    Ok(Report::done(Changed { message: message.into() }, message.to_owned()))
}
