//! Records why and when disks and nodes changed state, and manages the marks of disks: slow, suspect, cordoned.
//!
//! Gateways only send hints. The resulting mark is a preference that removes no fragment, few disks have one at a time,
//! and it expires by itself. So a wrong hint costs a little speed and nothing else.

use crate::StateError;
use crate::machine::apply::{Apply, decided, refuse};
use crate::store::row_keys;
use crate::store::rows::{Kept, NodeRow};
use crate::store::{Family, View};
use plinth_protocol::cluster::map::{DiskMark, DiskRecord, Feature, NodeRecord, State};
use plinth_protocol::meta::{
    Cause, Cordon, DecideState, DenyNode, DiskHint, Ejection, Member, Outcome, RefusalKind, Restrict, SetDiskState,
    SetNodeState, StateNote,
};
use plinth_protocol::repair::damage::MarkDisk;
use plinth_protocol::{DiskId, NodeId};

/// How long a disk stays marked after the last hint. It doubles when the disk relapses.
const HOLD_MS_MIN: u64 = 30_000;
/// The longest such time. A disk that has done well for as long starts anew.
const HOLD_MS_MAX: u64 = 32 * 60_000;
/// One disk in so many may be slow or suspect at a time, and at least one.
const EJECTED_PARTS: usize = 20;

/// Says why a disk has come into its state, where the command has no reason of its own.
pub(crate) fn disk_reason(before: Option<&DiskRecord>, now: &DiskRecord) -> &'static str {
    let Some(before) = before else { return "it was added" };
    match now.state {
        _ if before.state == now.state && now.leaving => "it is being emptied by order",
        _ if before.state == now.state => "it was taken back by order",
        State::Up | State::Draining => "its node has it in service again",
        State::Suspect | State::Down => "its node does not have it in service",
        State::Failed if now.is_failing() => "it was failing, and has been emptied",
        State::Failed => "a write or sync has failed",
        State::Retired => "it was emptied by order",
    }
}

impl<V: View> Apply<'_, V> {
    fn state_note(&self, member: Member) -> Result<Kept<StateNote>, StateError> {
        let row = self.read_kept(Family::Registry, &row_keys::state_note(member))?;
        Ok(row.unwrap_or_else(|| Kept::new(StateNote::default())))
    }

    fn node_record(&self, node: NodeId) -> Result<Option<NodeRecord>, StateError> {
        Ok(self.read::<NodeRow>(Family::Registry, &row_keys::node(node))?.map(|row| row.node))
    }

    fn state_of(&self, member: Member) -> Result<Option<State>, StateError> {
        Ok(match member {
            Member::Disk(disk) => {
                self.read::<DiskRecord>(Family::Registry, &row_keys::disk(disk))?.map(|disk| disk.state)
            }
            Member::Node(node) => self.node_record(node)?.map(|node| node.state),
        })
    }

    fn is_up(&self, disk: &DiskRecord) -> Result<bool, StateError> {
        Ok(disk.state == State::Up && self.state_of(Member::Node(disk.node))? == Some(State::Up))
    }

    /// Records that a state has changed now, and why.
    pub(crate) fn note_change(&mut self, member: Member, reason: &str) -> Result<(), StateError> {
        // Voters of an older version keep no such rows, and all replicas must have the same.
        if self.has_feature(Feature::StateNotes)? {
            let mut note = self.state_note(member)?;
            note.record.changed = Some(Cause { at: self.now, reason: reason.into() });
            self.rewrite(row_keys::state_note(member), &note);
        }
        Ok(())
    }

    /// Returns the marks with which a new disk of a node begins.
    pub(crate) fn first_marks(&self, node: NodeId) -> Result<Vec<DiskMark>, StateError> {
        Ok(self.state_note(Member::Node(node))?.record.cordon.map(|_| DiskMark::Cordoned).into_iter().collect())
    }

    /// Sets a state. What is retired stays so: the leader may have decided by a map from before.
    pub(crate) fn decide_state(&mut self, decide: &DecideState) -> Result<Outcome, StateError> {
        let DecideState { member, state, ref reason } = *decide;
        match self.state_of(member)? {
            Some(known) if known == state => return Ok(Outcome::Done),
            Some(State::Retired) => return Ok(refuse(RefusalKind::Invalid, "it is retired for good")),
            _ => {}
        }
        let outcome = match member {
            Member::Disk(disk) => {
                self.set_disk_state(&SetDiskState { disk, state: Some(state), used_bytes: None, quarantined: None })?
            }
            Member::Node(node) => self.set_node_state(&SetNodeState { node, state })?,
        };
        if !matches!(outcome, Outcome::Refused(_)) {
            self.note_change(member, reason)?;
        }
        Ok(outcome)
    }

    /// Marks a disk, or has it stay marked for longer. Answers how many disks the hint counts for: one or none.
    pub(crate) fn hint_disk(&mut self, hint: &DiskHint) -> Result<Outcome, StateError> {
        let header = decided!(self.header());
        let Some(gateway) = self.node_record(hint.node)? else {
            return Ok(refuse(RefusalKind::NoSuchNode, format!("{} is not registered", hint.node)));
        };
        let Some(mut disk) = self.read_kept::<DiskRecord>(Family::Registry, &row_keys::disk(hint.disk))? else {
            return Ok(refuse(RefusalKind::NoSuchDisk, format!("disk {} is not registered", hint.disk)));
        };
        let marked = disk.record.ejection();
        if !self.is_up(&disk.record)? || (marked.is_none() && !self.may_eject()?) {
            return Ok(Outcome::Changed(0));
        }
        let mut note = self.state_note(Member::Disk(hint.disk))?;
        let hold_ms = match &note.record.ejection {
            Some(last) if marked.is_some() => last.hold_ms,
            Some(last) if self.now.before(HOLD_MS_MAX) < last.until => last.hold_ms.saturating_mul(2).min(HOLD_MS_MAX),
            _ => HOLD_MS_MIN,
        };
        let (mark, what) = if hint.fails { (DiskMark::Suspect, "fail") } else { (DiskMark::Slow, "stall") };
        note.record.ejection = Some(Ejection { mark: marked.unwrap_or(mark), hold_ms, until: self.now.after(hold_ms) });
        if marked.is_none() {
            let reason = format!("requests of {} {what} while other disks answer", gateway.name);
            note.record.changed = Some(Cause { at: self.now, reason });
            disk.record.marks.insert(0, mark);
            self.rewrite(row_keys::disk(hint.disk), &disk);
            self.bump_epoch(header);
        }
        self.rewrite(row_keys::state_note(Member::Disk(hint.disk)), &note);
        Ok(Outcome::Changed(1))
    }

    fn may_eject(&self) -> Result<bool, StateError> {
        let mut disks = self.registered::<DiskRecord>(row_keys::registry::DISK)?;
        disks.retain(|disk| disk.state == State::Up);
        let ejected = disks.iter().filter_map(DiskRecord::ejection).count();
        Ok(disks.len() > 1 && ejected < (disks.len() / EJECTED_PARTS).max(1))
    }

    /// Ends a mark whose time is over, or that a worse state of the disk or its node explains.
    pub(crate) fn end_ejection(&mut self, id: DiskId) -> Result<Outcome, StateError> {
        let header = decided!(self.header());
        let disk = self.read_kept::<DiskRecord>(Family::Registry, &row_keys::disk(id))?;
        let Some(mut disk) = disk.filter(|disk| disk.record.ejection().is_some()) else {
            return Ok(Outcome::Changed(0));
        };
        let is_held = self.state_note(Member::Disk(id))?.record.ejection.is_some_and(|last| self.now < last.until);
        if is_held && self.is_up(&disk.record)? {
            return Ok(Outcome::Changed(0));
        }
        if disk.record.state == State::Up {
            self.note_change(Member::Disk(id), "it is no longer avoided as slow or suspect")?;
        }
        disk.record.marks.retain(|mark| !mark.is_ejection());
        self.rewrite(row_keys::disk(id), &disk);
        self.bump_epoch(header);
        Ok(Outcome::Changed(1))
    }

    /// Sets or removes a mark of damage. A failing disk is emptied, and is still read until that has ended.
    pub(crate) fn mark_disk(&mut self, command: &MarkDisk) -> Result<Outcome, StateError> {
        let header = decided!(self.header());
        let row = self.read_kept::<DiskRecord>(Family::Registry, &row_keys::disk(command.disk))?;
        let Some(mut disk) = row.filter(|row| command.node.is_none_or(|node| node == row.record.node)) else {
            return Ok(refuse(RefusalKind::NoSuchDisk, format!("disk {} is not registered there", command.disk)));
        };
        if command.mark == DiskMark::Erased && !matches!(disk.record.state, State::Failed | State::Retired) {
            return Ok(refuse(RefusalKind::Invalid, format!("{} is a disk of the cluster", disk.record.name)));
        }
        if disk.record.marks.contains(&command.mark) == command.is_set {
            return Ok(Outcome::Changed(0));
        }
        disk.record.marks.retain(|mark| *mark != command.mark);
        disk.record.marks.extend(command.is_set.then_some(command.mark));
        disk.record.marks.sort();
        if command.mark == DiskMark::Failing && command.is_set && !super::replacement::is_lost(&disk.record) {
            disk.record.leaving = true;
            self.note_change(Member::Disk(command.disk), &command.reason)?;
        }
        self.rewrite(row_keys::disk(command.disk), &disk);
        self.bump_epoch(header);
        Ok(Outcome::Changed(1))
    }

    /// Cordons a node, or ends that. Answers whether anything has changed.
    pub(crate) fn cordon(&mut self, command: &Cordon) -> Result<Outcome, StateError> {
        let header = decided!(self.header());
        if self.node_record(command.node)?.is_none() {
            return Ok(refuse(RefusalKind::NoSuchNode, format!("{} is not registered", command.node)));
        }
        let mut note = self.state_note(Member::Node(command.node))?;
        if note.record.cordon_ends.take().is_some() {
            self.rewrite(row_keys::state_note(Member::Node(command.node)), &note);
        }
        if note.record.cordon.is_some() == command.reason.is_some() {
            return Ok(Outcome::Changed(0));
        }
        note.record.cordon = command.reason.clone().map(|reason| Cause { at: self.now, reason });
        self.rewrite(row_keys::state_note(Member::Node(command.node)), &note);
        for own in
            self.registered::<DiskRecord>(row_keys::registry::DISK)?.iter().filter(|disk| disk.node == command.node)
        {
            let Some(mut disk) = self.read_kept::<DiskRecord>(Family::Registry, &row_keys::disk(own.disk))? else {
                continue;
            };
            disk.record.marks.retain(|mark| *mark != DiskMark::Cordoned);
            disk.record.marks.extend(command.reason.as_ref().map(|_| DiskMark::Cordoned));
            disk.record.marks.sort();
            self.rewrite(row_keys::disk(own.disk), &disk);
        }
        self.bump_epoch(header);
        Ok(Outcome::Changed(1))
    }

    /// Has a denial last until another request, or says that there is none.
    pub(crate) fn forget_end_of_denial(&mut self, node: NodeId) -> Result<(), StateError> {
        let mut note = self.state_note(Member::Node(node))?;
        if note.record.denial_ends.take().is_some() {
            self.rewrite(row_keys::state_note(Member::Node(node)), &note);
        }
        Ok(())
    }

    /// Cordons or denies a node for a time. A request that is in force is never cut short: its node may be stolen.
    pub(crate) fn restrict(&mut self, command: &Restrict) -> Result<Outcome, StateError> {
        let (header, node) = (decided!(self.header()), command.node);
        let before = self.state_note(Member::Node(node))?.record;
        let (is_in_force, ends, undo) = match command.cordon {
            Some(_) => (before.cordon.is_some(), before.cordon_ends, "uncordon"),
            None => (header.record.denied.contains(&node), before.denial_ends, "undeny"),
        };
        if is_in_force && ends.is_none() {
            return Ok(refuse(
                RefusalKind::Invalid,
                format!("such an order without an end is in force: {undo} it first"),
            ));
        }
        let outcome = match &command.cordon {
            Some(reason) => self.cordon(&Cordon { node, reason: Some(reason.clone()) })?,
            None => self.deny_node(&DenyNode { node, denied: true })?,
        };
        if matches!(outcome, Outcome::Refused(_)) {
            return Ok(outcome);
        }
        let mut note = self.state_note(Member::Node(node))?;
        let end = if command.cordon.is_some() { &mut note.record.cordon_ends } else { &mut note.record.denial_ends };
        *end = ends.max(Some(self.now.after(command.lasts_ms)));
        self.rewrite(row_keys::state_note(Member::Node(node)), &note);
        Ok(Outcome::Done)
    }

    /// Ends the cordon and the denial of a node whose time is over. Answers how many have ended.
    pub(crate) fn end_restrictions(&mut self, node: NodeId) -> Result<Outcome, StateError> {
        let note = self.state_note(Member::Node(node))?.record;
        let [cordon, denial] = [note.cordon_ends, note.denial_ends].map(|ends| ends.is_some_and(|at| at <= self.now));
        if cordon {
            self.cordon(&Cordon { node, reason: None })?;
        }
        if denial {
            self.deny_node(&DenyNode { node, denied: false })?;
        }
        Ok(Outcome::Changed(u64::from(cordon) + u64::from(denial)))
    }
}
