//! Decides which commands get an audit record, and puts each into words. A command without a decision does not compile.
//!
//! The leader writes the words into the log entry. So they can change between versions without a feature level.

use super::details::{self, clauses, list, variant};
use super::hex;
use crate::store::rows::{self, BucketName, NodeRow};
use crate::store::{Family, row_keys};
use plinth_protocol::access::{AccessCommand, Act};
use plinth_protocol::audit::AuditCommand;
use plinth_protocol::backup::archive::ArchiveCommand;
use plinth_protocol::bucket::BucketChange;
use plinth_protocol::cluster::map::DiskMark;
use plinth_protocol::cluster::map::{DiskRecord, Feature};
use plinth_protocol::cluster::ranges::ShardCommand;
use plinth_protocol::iam::{DirectoryChange, Edit, Entity, EntityKind};
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::keys::rotation::KeyTarget;
use plinth_protocol::meta::*;
use plinth_protocol::object::BucketRow;
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, DiskId, NodeId, VersionId};

/// Keys that the record of a lifecycle rule's batch names.
const EXPIRED_KEYS_MAX: usize = 16;

/// Returns the row of the system group's registry under a key. It may be a moment old.
pub type Registry<'a> = &'a dyn Fn(&[u8]) -> Option<Vec<u8>>;

struct Words<'a> {
    registry: Registry<'a>,
    by_operator: bool,
}

/// Bytes of an act's detail. The policies of any one entity fit.
const DETAIL_BYTES_MAX: usize = 64 << 10;

/// Cuts an act's detail to what the voters of a feature level record alike, and marks the cut.
pub fn bound(act: &mut Act, level: u32) {
    let bytes_max =
        if level >= Feature::CheckedTrail.level() { DETAIL_BYTES_MAX } else { plinth_audit::TEXT_BYTES_MAX };
    act.detail = plinth_audit::shortened(&act.detail, bytes_max);
}

/// What an act is about: its resource, and the account that owns that.
type About = (String, String);

/// Returns the act that a command is, if it gets a record. Steps of an act and background work get none.
pub fn describe(command: &Command, by_operator: bool, registry: Registry<'_>) -> Option<Act> {
    let words = Words { registry, by_operator };
    match command {
        Command::Object(command) => words.object_command(command),
        Command::Bucket(command) => words.bucket_command(command),
        Command::Cluster(command) => words.cluster_command(command),
        Command::Iam(command) => words.iam_command(command),
        Command::Archive(command) => archive_command(command),
        Command::Import(command) => import_command(command),
        Command::Job(command) => words.job_command(command),
        Command::Key(command) => words.key_command(command),
        Command::Audit(command) => audit_command(command),
        Command::Access(command) => Some(access_command(command)),
        Command::Shard(ShardCommand::Plan(plan)) => {
            Some(because(&plan.reason, act("SplitShard", words.bucket(plan.at.bucket), "")))
        }
        Command::Shard(ShardCommand::PlanMove(plan)) => {
            Some(because(&plan.reason, act("MoveShard", named("group", plan.group.0), format!("set {}", plan.set))))
        }
        Command::Shard(ShardCommand::SetNodes(set)) => {
            Some(act("SetNodes", named("set", set.number), list(&set.nodes)))
        }
        Command::Shard(ShardCommand::RecoverSet(recovery)) => {
            Some(act("RecoverSet", named("node", recovery.node.0), list(&recovery.lost)))
        }
        Command::Erasure(command) => words.erasure_command(command),
        Command::Shard(_) | Command::Usage(_) => None,
    }
}

fn act(action: &str, (resource, owner): About, detail: impl ToString) -> Act {
    Act { action: action.into(), resource, owner, detail: detail.to_string(), ..Act::default() }
}

fn because(reason: &str, act: Act) -> Act {
    Act { reason: reason.into(), ..act }
}

fn named(kind: &str, name: impl std::fmt::Display) -> About {
    (format!("{kind}:{name}"), String::new())
}

fn cluster() -> About {
    ("cluster".into(), String::new())
}

/// Returns the roles of a join token, and the nodes that it names.
fn token_rights(token: &plinth_protocol::meta::JoinTokenRow) -> String {
    std::iter::once(list(&token.roles)).chain(token.names.iter().cloned()).collect::<Vec<_>>().join(" ")
}

impl Words<'_> {
    fn row<T: Wire>(&self, key: &[u8]) -> Option<T> {
        rows::decode(Family::Registry, &(self.registry)(key)?).ok()
    }

    fn bucket(&self, id: BucketId) -> About {
        let name = self.row::<BucketName>(&row_keys::bucket_id(id));
        let row = name.and_then(|it| self.row::<BucketRow>(&row_keys::bucket_name(&it.name)));
        row.map_or_else(|| named("bucket", id), |row| (row.name, row.owner))
    }

    fn node(&self, id: NodeId) -> About {
        named("node", self.row::<NodeRow>(&row_keys::node(id)).map_or_else(|| id.to_string(), |row| row.node.name))
    }

    fn disk(&self, id: DiskId) -> String {
        self.row::<DiskRecord>(&row_keys::disk(id)).map_or_else(|| id.to_string(), |row| row.name)
    }

    fn on_version(
        &self,
        action: &str,
        (bucket, key, version): (BucketId, &str, Option<VersionId>),
        detail: String,
    ) -> Act {
        let (bucket, owner) = self.bucket(bucket);
        let version = version.map(|id| if id == VersionId::NULL { "null".into() } else { id.to_string() });
        Act { version: version.unwrap_or_default(), ..act(action, (format!("{bucket}/{key}"), owner), detail) }
    }

    fn object_command(&self, command: &ObjectCommand) -> Option<Act> {
        use ObjectCommand::*;
        match command {
            DeleteObject(it) => {
                let detail = if it.bypass { "bypasses governance retention" } else { "" };
                it.version.map(|id| self.on_version("DeleteVersion", (it.bucket, &it.key, Some(id)), detail.into()))
            }
            ChangeObject(it) => {
                let detail = match &it.change {
                    ObjectChange::Retention(change) => details::retention(change),
                    ObjectChange::LegalHold(hold) => format!("legal hold {}", variant(hold)),
                    ObjectChange::Replica(_) => "the lock and the tags of another location".into(),
                    ObjectChange::Tags(_) | ObjectChange::Envelope(_) => return None,
                };
                Some(self.on_version("ChangeLock", (it.bucket, &it.key, it.version), detail))
            }
            // Data access: the gateway records it.
            PutObject(_) | CreateUpload(_) | PutPart(_) | CompleteUpload(_) | AbortUpload(_) | SetObjectAcl(_)
            | AppendObject(_) | Transact(_) | ReplaceMetadata(_) => None,
        }
    }

    fn bucket_command(&self, command: &BucketCommand) -> Option<Act> {
        use BucketCommand::*;
        let change_text = |change: &BucketChange| match change {
            BucketChange::PutDocument(document) => format!("put {:?} {}", document.name.kind, document.name.id),
            BucketChange::DeleteDocument(name) => format!("delete {:?} {}", name.kind, name.id),
            BucketChange::Origin(origin) => format!("{:?} of {}", origin.kind, self.bucket(origin.parent).0),
            BucketChange::Versioning(state) => format!("versioning {}", variant(state)),
            BucketChange::Lock(rule) => details::lock(rule),
            BucketChange::Atomic => "atomic commits".into(),
            BucketChange::Notifications(it) if it.rules.is_empty() => "no events".into(),
            BucketChange::Notifications(it) => clauses(
                it.rules.iter().map(|rule| Some(format!("events of {}*{} to {}", rule.prefix, rule.suffix, rule.arn))),
            ),
            BucketChange::Replication(change) => details::replication(change),
        };
        Some(match command {
            CreateBucket(it) => {
                let changes: Vec<String> = it.changes.iter().map(change_text).collect();
                act("CreateBucket", (it.name.clone(), it.owner.clone()), changes.join("; "))
            }
            BeginDeleteBucket(id) | BeginDeleteAttempt(id) => act("DeleteBucket", self.bucket(*id), "begins"),
            KeepBucket(id) | ReopenBucket(BucketAttempt { bucket: id, .. }) => act("KeepBucket", self.bucket(*id), ""),
            PauseAttempt(_) => return None,
            ConfigureBucket(it) => act("ConfigureBucket", self.bucket(it.bucket), change_text(&it.change).trim_end()),
            OpenBucket(_) | CloseBucket(_) | OpenAttempt(_) | CloseAttempt(_) | ActivateBucket(_) | RemoveBucket(_)
            | ActivateAttempt(_) | RemoveAttempt(_) | LearnRules(_) | SettleRules(_) | OpenWithRules(_)
            | AttachBucket(_) | ReleaseSnapshot(_) | PrepareSnapshot(_) | TakeSnapshot(_) | ReturnRoom(_)
            | GrantRoom(_) => return None,
        })
    }

    fn date_ms(&self, stamp: plinth_protocol::HybridTime) -> u64 {
        let header: Option<crate::store::rows::MapHeader> = self.row(&row_keys::header());
        header.map_or(stamp.millis(), |header| header.calendar.date_ms(stamp))
    }

    fn of_disk(&self, disk: plinth_protocol::DiskId) -> About {
        named("disk", self.disk(disk))
    }

    fn cluster_command(&self, command: &ClusterCommand) -> Option<Act> {
        use ClusterCommand::*;
        let token = |hash: &[u8; 32]| named("token", hex(&hash[..6]));
        let disks = |ids: &[DiskId]| ids.iter().map(|id| self.disk(*id)).collect::<Vec<_>>().join(" ");
        Some(match command {
            ConfirmTime => act("ConfirmClock", cluster(), ""),
            CorrectTime(it) => {
                act("CorrectClock", cluster(), format!("dates are {} s before stamps", it.offset_ms() / 1000))
            }
            Cordon(it) => {
                let action = if it.reason.is_some() { "CordonNode" } else { "UncordonNode" };
                because(it.reason.as_deref().unwrap_or_default(), act(action, self.node(it.node), ""))
            }
            Restrict(it) => {
                let action = if it.cordon.is_some() { "CordonNode" } else { "DenyNode" };
                let detail = format!("for {} s", it.lasts_ms / 1000);
                because(it.cordon.as_deref().unwrap_or_default(), act(action, self.node(it.node), detail))
            }
            SetDomain(it) => {
                let others: String = it.nodes.iter().skip(1).map(|id| format!(", with {}", self.node(*id).0)).collect();
                let first = it.nodes.first().map_or_else(cluster, |id| self.node(*id));
                act("SetDomain", first, format!("to {}{others}", it.domain))
            }
            DenyNode(it) => act(if it.denied { "DenyNode" } else { "UndenyNode" }, self.node(it.node), ""),
            CreateJoinToken(it) => act("CreateJoinToken", token(&it.hash), token_rights(it)),
            RevokeJoinToken(hash) => act("RevokeJoinToken", token(hash), ""),
            ConsumeJoinToken(it) => act("UseJoinToken", token(&it.hash), list(&it.roles)),
            AdmitNode(it) => {
                let node = &it.register.node;
                let detail = format!("{} at {} by {}", list(&node.roles), node.address, token(&it.token).0);
                act("AdmitNode", named("node", &node.name), detail)
            }
            RegisterNode(it) => act("RegisterNode", named("node", &it.node.name), list(&it.node.roles)),
            RecordCertificate(it) => {
                let kind = if it.roles.iter().any(|role| role.is_granted()) { "grant" } else { "operator" };
                let about = it.operator.as_ref().map_or_else(|| self.node(it.node), |name| named(kind, name));
                let until = plinth_audit::search::time_text(it.valid_until_s.saturating_mul(1000));
                act("RecordCertificate", about, format!("{:032x} until {until}", it.serial))
            }
            RevokeCertificate(serial) => act("RevokeCertificate", named("certificate", format!("{serial:032x}")), ""),
            RaiseFeatureLevel(level) => act("RaiseFeatureLevel", cluster(), level),
            MarkDisk(it) if it.mark == DiskMark::Erased => act("EraseDrive", self.of_disk(it.disk), &it.reason),
            // The cluster does these by itself too, which is no act.
            CreatePlan(_) | CommitPlan(_) | ChangePlacement(_) | SetLeaving(_) | SetVoters(_) | DecideState(_)
            | SetNodeState(_) | SetDiskState(_) | MarkDisk(_)
                if !self.by_operator =>
            {
                return None;
            }
            CreatePlan(it) => because(&it.request.reason, act("MakePlan", cluster(), details::plan(&it.request))),
            CommitPlan(it) => because(&it.approval.reason, act("ApplyPlan", named("plan", it.approval.name), "")),
            ChangePlacement(it) => act("ChangePlacement", cluster(), placement(it)),
            ChangePools(it) => act("ChangePools", cluster(), details::pools(it)),
            SetLeaving(it) => act(if it.leaving { "DrainDisks" } else { "ReturnDisks" }, cluster(), disks(&it.disks)),
            SetVoters(it) => act("SetVoters", named("group", it.shard.group.0), list(&it.shard.voters)),
            DecideState(it) => {
                let about = match it.member {
                    Member::Disk(id) => self.of_disk(id),
                    Member::Node(id) => self.node(id),
                };
                because(&it.reason, act("SetState", about, format!("{:?}", it.state)))
            }
            SetNodeState(it) => act("SetState", self.node(it.node), format!("{:?}", it.state)),
            SetDiskState(it) => act("SetState", self.of_disk(it.disk), format!("{:?}", it.state)),
            MarkDisk(it) => act("MarkDisk", self.of_disk(it.disk), format!("{:?} {}", it.mark, it.is_set)),
            // A recovery is written offline, and records itself.
            NoteClock(_) | Recover(_) | RaiseFence(_) | RaiseRules(_) | RegisterWriter(_) | Found(_)
            | RegisterDisk(_) | HintDisk(_) | EndEjection(_) | EndRestrictions(_) | RecordVoter(_)
            | AnnounceAddress(_) | SettleRebuilt(_) | EndMoves(_) | RecordDisk(_) => return None,
        })
    }

    fn iam_command(&self, command: &IamCommand) -> Option<Act> {
        Some(match command {
            IamCommand::CreateAccessKey(it) => act("CreateRootKey", (format!("key:{}", it.id), it.account.clone()), ""),
            IamCommand::RevokeAccessKey(id) => {
                let owner = self.row::<rows::KeyOwner>(&row_keys::key_owner(id)).map(|owner| owner.account);
                act("RevokeAccessKey", (format!("key:{id}"), owner.unwrap_or_default()), "")
            }
            IamCommand::ChangeDirectory(change) => self.directory_change(change),
            IamCommand::ClearLockout(it) => {
                act("ClearLockout", named("key", &it.key), it.source.as_deref().unwrap_or(""))
            }
            IamCommand::PairSite(it) => {
                let side = if it.is_home { "source" } else { "standby" };
                act(
                    "PairSite",
                    named("site", &it.peer),
                    format!("at {}, as the {side} of {}", it.url, list(&it.accounts)),
                )
            }
            IamCommand::UnpairSite => act("UnpairSite", cluster(), ""),
            IamCommand::MoveSite(it) | IamCommand::FollowSite(it) => {
                act("MoveSite", cluster(), format!("{} in generation {}", it.to.role.name(), it.to.generation))
            }
            IamCommand::FollowAccount(it) => {
                Act { action: "FollowAccount".into(), ..self.directory_change(&it.change) }
            }
            IamCommand::AcceptChange(id) => act("AcceptChange", named("change", id), ""),
            IamCommand::StartDrill => act("StartSiteDrill", cluster(), ""),
            IamCommand::StartFullDrill => act("StartSiteDrill", cluster(), "all bytes"),
            IamCommand::ReportKeys(_) | IamCommand::RewrapSecrets(_) | IamCommand::ReportSite(_) => return None,
        })
    }

    /// Names the first entity as the resource, and says of each what it has become.
    fn directory_change(&self, change: &DirectoryChange) -> Act {
        let resource = |edit: &Edit| {
            let key = edit.key(&change.account);
            match key.kind {
                EntityKind::Account => format!("account:{}", key.account),
                EntityKind::Share => format!("share:{}", key.name.rsplit('/').next().unwrap_or_default()),
                EntityKind::Publication => key.name,
                EntityKind::Bucket | EntityKind::Label => self.bucket(BucketId(key.name.parse().unwrap_or(0))).0,
                kind => format!("{}:{}", format!("{kind:?}").to_lowercase(), key.name),
            }
        };
        let text =
            |edit: &Edit| format!("{} {}", resource(edit), edit.entity().map_or("removed".into(), details::entity));
        let detail: Vec<String> = change.edits.iter().map(text).collect();
        let first = change.edits.first().map(resource).unwrap_or_default();
        let action = match change.edits.first() {
            Some(Edit::Put(Entity::Label(_))) => "SetLabel",
            Some(Edit::Remove((EntityKind::Label, _))) => "ClearLabel",
            Some(Edit::Put(Entity::Share(share))) if share.ended_ms.is_some() => "EndShare",
            Some(Edit::Put(Entity::Share(_))) => "CreateShare",
            Some(Edit::Put(Entity::Publication(_))) => "Publish",
            Some(Edit::Remove((EntityKind::Publication, _))) => "Withdraw",
            _ => "ChangeIdentities",
        };
        // A label in front must not hide a change of identities from a search.
        let is_pure = change.edits.iter().all(|edit| edit.key(&change.account).kind.is_of_sharing());
        act(if is_pure { action } else { "ChangeIdentities" }, (first, change.account.clone()), detail.join("; "))
    }

    fn job_command(&self, command: &JobCommand) -> Option<Act> {
        use JobCommand::*;
        Some(match command {
            Expire(it) => {
                let keys: Vec<&str> = it.expiries.iter().take(EXPIRED_KEYS_MAX).map(|one| &*one.key).collect();
                act("ExpireVersions", self.bucket(it.bucket), format!("{}: {}", it.expiries.len(), keys.join(" ")))
            }
            CreateJob(_) | ControlJob(_) | Restore(_) | ChangeQueue(_) | ChangeCopies(_) | RecoverKeys(_)
                if !self.by_operator =>
            {
                return None;
            }
            CreateJob(it) => because(&it.reason, act("StartJob", named("job", format!("{:?}", it.kind)), "")),
            ControlJob(it) => {
                let detail = match &it.request {
                    JobRequest::Throttle(Some(rate)) => format!("Throttle to {rate}"),
                    JobRequest::Throttle(None) => "Throttle off".into(),
                    other => variant(other),
                };
                because(&it.reason, act("ControlJob", named("job", it.job), detail))
            }
            Restore(it) => act("RestoreCondemned", cluster(), format!("{} stripes", it.stripes.len())),
            ChangeQueue(it) => act("ChangeEvents", named("target", &it.queue.target), details::queue(&it.change)),
            ChangeCopies(it) => act(
                "ChangeReplication",
                self.bucket(it.queue.bucket),
                format!("{} for {}", variant(&it.change), it.queue.destination),
            ),
            RecoverKeys(it) => {
                let to = plinth_audit::search::time_text(self.date_ms(it.moment.at));
                act("RecoverBucket", self.bucket(it.moment.bucket), format!("to {to}, below \"{}\"", it.prefix))
            }
            FillIn(_) | FinishDeletes(_) | TakeApart | Repack(_) | Transition(_) | LearnMoves(_) | ScanMoved
            | Condemn(_) | SettleMoves(_) | LeaseJob(_) | ReportJob(_) | IssueToken(_) | MarkMissing(_)
            | RecordDamage(_) | WriteOff(_) | AdvanceSafePoint(_) | HoldRead(_) | ReleaseRead(_) | ParkDeletes(_)
            | LearnQuotas(_) | Reseal(_) | QueueCopies(_) | FillClone(_) | ReportUpgrade(_) | IndexStripes
            | DivideJob(_) | DistrustIndex | SettleKeys(_) | FillInMany(_) | Pack(_) | SettleRecovery(_) => {
                return None;
            }
            RebuildIndex => act("RebuildIndex", cluster(), ""),
        })
    }

    fn erasure_command(&self, command: &ErasureCommand) -> Option<Act> {
        use ErasureCommand::*;
        Some(match command {
            StartErasure(it) => {
                let about = it.buckets.first().map_or_else(cluster, |id| self.bucket(*id));
                let keys =
                    it.selectors.iter().map(|one| format!("{}{}", one.key, if one.is_prefix { "*" } else { "" }));
                because(&it.reason, act("StartErasure", about, Vec::from_iter(keys).join(" ")))
            }
            EraseVersion(it) => self.on_version("DeleteVersion", (it.bucket, &it.key, it.version), "an erasure".into()),
            ConfirmErasure(it) => because(&it.reason, act("ConfirmErasure", named("erasure", it.id), &it.remnant)),
            ReportErasure(_) | AdvanceErasure(_) => return None,
        })
    }

    fn key_command(&self, command: &KeyCommand) -> Option<Act> {
        use KeyCommand::*;
        let kek = |scope: KekScope| match scope {
            KekScope::Bucket(id) => self.bucket(id),
            KekScope::Secrets => named("kek", "secrets"),
        };
        Some(match command {
            AddKek(it) => act("AddKek", kek(it.scope), format!("version {}", it.version.number)),
            RetireKeks(it) => act("RetireKeks", kek(it.scope), format!("below version {}", it.below)),
            ForgetKeks(it) => act("DestroyKeks", kek(it.scope), format!("below version {}", it.below)),
            PlaceVeto(it) => {
                let target = match &it.target {
                    KeyTarget::All => "all keys".into(),
                    KeyTarget::Account(name) => format!("account:{name}"),
                    KeyTarget::Bucket(id) => self.bucket(*id).0,
                };
                because(&it.placed.reason, act("PlaceVeto", named("veto", &it.name), target))
            }
            LiftVeto(it) => act("LiftVeto", named("veto", &it.name), ""),
            StartShred(it) => {
                let resource = it.bucket.clone().unwrap_or_else(|| format!("account:{}", it.account));
                because(&it.reason, act("StartShred", (resource, it.account.clone()), ""))
            }
            CancelShred(it) => because(&it.reason, act("CancelShred", named("job", it.job), "")),
            StepShred(it) => act("StepShred", named("job", it.job), variant(&it.step)),
            RaiseMinKekVersion(_) | Rewrap(_) | ReportRekey(_) | TickKeys(_) | CondemnKeks(_) | SetGate(_) => {
                return None;
            }
        })
    }
}

fn archive_command(command: &ArchiveCommand) -> Option<Act> {
    use ArchiveCommand::*;
    Some(match command {
        Grant(it) => {
            let shards = it.shards.map(|shards| format!(", shards {shards}")).unwrap_or_default();
            act("Grant", named("grant", &it.name), format!("{}, id {}{shards}", it.role, it.domain))
        }
        RevokeGrant(id) => act("RevokeGrant", named("grant", id), ""),
        BindGrant(it) => act("BindGrant", named("grant", it.domain), hex(&it.recipient)),
        ReportBackup(it) => act(
            if it.is_drill { "ReportDrill" } else { "ReportBackup" },
            cluster(),
            it.failure.as_deref().unwrap_or(""),
        ),
        DropAgent((id, bytes)) => act("DropAgent", named("grant", id), format!("it held more than {bytes} bytes")),
        FollowArchive(_) | MarkArchive(_) | ConfirmCopy(_) | ReportLevel(_) | ReportRepository(_) | TrimArchive => {
            return None;
        }
    })
}

fn import_command(command: &ImportCommand) -> Option<Act> {
    use ImportCommand::*;
    Some(match command {
        BeginRestore(it) => {
            act("BeginRestore", named("restore", it.id), format!("{} of {}", it.subject, it.source_name))
        }
        EndRestore(id) => act("EndRestore", named("restore", id), ""),
        SettleRestore((id, reason)) => because(reason, act("SettleRestore", named("restore", id), "")),
        ReportRange(it) => act("ReportRange", named("restore", it.restore), it.restored.as_ref()?),
        ImportErasure(it) => act("ImportErasure", named("erasure", it.id), ""),
        ImportRestore(_) | Import(_) | ImportPart(_) | ReplaceLost(_) | ImportTombstones(_) => return None,
    })
}

fn audit_command(command: &AuditCommand) -> Option<Act> {
    match command {
        AuditCommand::NoteExpired(it) => Some(act("ExpireRecords", named("stream", &it.stream), it.number)),
        AuditCommand::NoteFlaw(it) => {
            Some(act("FlawInTrail", named("stream", &it.stream), format!("records {} to {}", it.first, it.last)))
        }
        AuditCommand::NoteChecked(_)
        | AuditCommand::AddCheckpoint(_)
        | AuditCommand::NoteArchived(_)
        | AuditCommand::TrimRecords(_) => None,
    }
}

fn placement(change: &plinth_protocol::meta::ChangePlacement) -> String {
    format!("{} groups {}", change.add.len(), list(change.code))
}

fn access_command(command: &AccessCommand) -> Act {
    use AccessCommand::*;
    match command {
        PutOperator(it) | RecoverOfficer(it) => {
            let until = plinth_audit::search::time_text(it.ends_ms);
            act(
                if matches!(command, PutOperator(_)) { "PutOperator" } else { "RecoverOfficer" },
                named("operator", &it.name),
                format!("{} until {until}, key {}", it.role.name(), hex(&it.key)),
            )
        }
        RevokeOperator(name) => act("RevokeOperator", named("operator", name), ""),
        AcknowledgeFlaws(reason) => because(reason, act("AcknowledgeFlaws", cluster(), "")),
        ReportConsole(it) => act("ListAccounts", named("console", &it.url), format!("{} accounts", it.accounts.len())),
        EnforceRoles => act("EnforceRoles", cluster(), ""),
        SetProfile(level) => act("SetProfile", cluster(), level.map_or("none".into(), |level| format!("vn-l{level}"))),
        ExemptReads((bucket, true)) => act("ExemptReads", (bucket.clone(), String::new()), ""),
        ExemptReads((bucket, false)) => act("RecordReads", (bucket.clone(), String::new()), ""),
        AllowWipe(disk) => act("AllowWipe", named("disk", disk), ""),
        Approve(id) => act("Approve", named("proposal", id), ""),
        Reject(id) => act("Reject", named("proposal", id), ""),
        ConfirmReview(digest) => act("ConfirmReview", cluster(), hex(digest)),
        BeginRotation(it) => act("BeginCaRotation", cluster(), format!("root {}", hex(&it.next.root.fingerprint))),
        AdvanceRotation(number) => act("AdvanceCaRotation", cluster(), format!("after change {number}")),
        DenySigner(node) => act("DenySigner", cluster(), node.to_string()),
    }
}
