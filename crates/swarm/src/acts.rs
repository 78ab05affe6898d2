//! Carries out the steps of a plan, as an operator or a bulk loader would.

mod actor;
mod backups;
mod buckets;
mod cluster;
mod keys;

pub(crate) use actor::Actor;
pub(crate) use cluster::give_up_hastily;

use crate::plan::Act;

/// Does one step.
pub(crate) async fn perform(actor: &Actor, act: Act) {
    actor.scene.site.trace.note(format_args!("step {}: {act:?}", actor.number));
    let changes_layout = matches!(act, Act::Repack | Act::Rebalance | Act::Drain | Act::Cordon);
    let count_change = || actor.scene.layout_changes.update(|count| count + u64::from(changes_layout));
    count_change();
    match act {
        Act::Command(line) => drop(actor.give(line).await),
        Act::Steer(job) => cluster::steer(actor, job).await,
        Act::Load => buckets::load(actor).await,
        Act::Unload => buckets::unload(actor).await,
        Act::Quota => buckets::set_quota(actor).await,
        Act::Snapshot => buckets::snapshot(actor).await,
        Act::Clone => buckets::clone_of(actor, None).await,
        Act::DeleteSnapshot => buckets::delete_snapshot(actor).await,
        Act::Recover => buckets::recover_prefix(actor, actor.dice.pick(["", "", "k/", "k/1", "people/"])).await,
        Act::Transition => buckets::transition(actor).await,
        Act::Split => cluster::split(actor).await,
        Act::Move => cluster::move_shard(actor).await,
        Act::Reindex => cluster::reindex(actor).await,
        Act::Repack => cluster::repack(actor).await,
        Act::Rebalance => cluster::rebalance(actor).await,
        Act::Drain => cluster::drain(actor).await,
        Act::Cordon => cluster::cordon(actor).await,
        Act::Haste => cluster::be_hasty(actor).await,
        Act::KillBackup => backups::kill(actor),
        Act::KillRoutine | Act::FillRepository | Act::RotPack => backups::disturb_routine(actor, act).await,
        Act::CutRepository => backups::cut_off(actor).await,
        Act::Reencrypt => keys::reencrypt(actor).await,
        Act::Rotate => keys::rotate(actor).await,
        Act::Veto => keys::veto(actor).await,
        Act::Shred => keys::shred(actor).await,
        Act::Erase => keys::erase(actor).await,
        Act::Prune => backups::prune(actor).await,
        Act::Copy => backups::copy(actor).await,
        Act::Verify => backups::verify(actor).await,
        Act::DelayAgent => backups::delay(actor).await,
        Act::NoteCoverage => backups::note_coverage(actor).await,
        Act::Ranges(agents) => backups::divide(actor, agents).await,
        Act::RestoreBeside => backups::restore_beside(actor).await,
        Act::RestoreOver => backups::restore_over(actor).await,
    }
    count_change();
}
