//! The table of the admin API's operations. A request without a row is refused, and so is a parameter that its row does
//! not name.

use crate::refusal::Refusal;
use crate::settings::Role::{self, Administrator, Operator, Technical};
use plinth_admin::bucket::requests::{self as bucket, ListBuckets};
use plinth_admin::cluster::requests::{self as cluster, restriction_time};
use plinth_admin::health::requests::ShowStatus;
use plinth_admin::iam::requests::{self as iam, AccountName, AccountSettings, KeyId};
use plinth_admin::iam::usage::ShowUsage;
use plinth_admin::inspection::requests::{ListDrives, ShowEvents};
use plinth_admin::jobs::requests::{ListJobs, PauseJob, ResumeJob};
use plinth_admin::keys::requests::StartErasure;
use plinth_admin::operations::AnyOperation;
use plinth_admin::reason;
use plinth_admin::security::access::requests::{CertifySignIn, ListProposals, RejectProposal};
use plinth_admin::security::audit::requests::{SearchAudit, Wanted};
use plinth_admin::security::compliance::requests::CheckControls;
use plinth_admin::sharing::requests as sharing;
use plinth_admin::site::requests::ShowSite;
use std::collections::BTreeMap;
use std::fmt::Display;

/// What all paths of the API begin with.
pub const ROOT: &str = "/api/v1";
/// The parameters by which every list is cut.
pub const PAGING: [&str; 3] = ["contains", "offset", "limit"];
/// Longest value of a parameter, in bytes.
const VALUE_BYTES_MAX: usize = 2_048;
/// The parameter that holds a policy.
pub const DOCUMENT: &str = "document";
/// Its longest value, in bytes: the limit of a bucket policy.
pub const DOCUMENT_BYTES_MAX: usize = 20 << 10;
/// Changes of the cluster that are shown.
const CHANGES_MAX: u32 = 50;
/// Audit records that are shown.
const RECORDS_MAX: u32 = 200;
/// Audit records that a caller may ask for instead.
pub const SCANNED_RECORDS_MAX: u32 = 2_000;

/// The parameters of a request, from its path, its query and its body.
pub type Parameters = BTreeMap<String, String>;

/// Builds the request of an operation from its parameters.
pub type Build = fn(&Given<'_>) -> Result<Box<dyn AnyOperation>, Refusal>;

/// Reads parameters by their types. One that is empty counts as absent.
pub struct Given<'a>(pub &'a Parameters);

impl Given<'_> {
    fn text(&self, name: &str) -> String {
        self.0.get(name).cloned().unwrap_or_default()
    }

    fn optional(&self, name: &str) -> Option<String> {
        Some(self.text(name)).filter(|text| !text.is_empty())
    }

    fn read<T, E: Display>(&self, name: &str, parse: fn(&str) -> Result<T, E>) -> Result<T, Refusal> {
        let text = self.text(name);
        parse(&text).map_err(|why| Refusal::invalid(format!("invalid value '{text}' for {name}: {why}")))
    }

    /// Reads one that may be left out.
    pub fn read_optional<T, E: Display>(
        &self,
        name: &str,
        parse: fn(&str) -> Result<T, E>,
    ) -> Result<Option<T>, Refusal> {
        self.optional(name).map(|_| self.read(name, parse)).transpose()
    }

    /// Returns the user, group or policy that `name` and `account` say.
    fn name(&self) -> iam::Name {
        iam::Name { name: self.text("name"), account: self.text("account") }
    }

    fn new_name(&self) -> iam::NewName {
        iam::NewName { name: self.name(), path: None }
    }

    fn members(&self) -> iam::Members {
        iam::Members { name: self.name(), user: vec![self.text("user")] }
    }

    fn holder(&self) -> iam::Holder {
        iam::Holder { user: self.optional("user"), group: self.optional("group"), role: None }
    }

    fn target(&self) -> bucket::Target {
        bucket::Target { account: Some(self.text("account")), bucket: self.optional("bucket") }
    }

    /// Reads limits by the rules of `plinth quota set`.
    fn limits(&self) -> Result<bucket::Limits, Refusal> {
        let limits = bucket::Limits {
            bytes: self.read_optional("bytes", bucket::size)?,
            objects: self.read_optional("objects", bucket::count)?,
            buckets: self.read_optional("buckets", bucket::count)?,
            requests_per_second: self.read_optional("requests_per_second", bucket::request_rate)?,
            bytes_per_second: self.read_optional("bytes_per_second", bucket::bandwidth)?,
        };
        let of_account = limits.buckets.or(limits.requests_per_second).or(limits.bytes_per_second);
        match (of_account, limits.bytes.or(limits.objects)) {
            (None, None) => Err(Refusal::invalid("name a limit to change")),
            (Some(_), _) if self.optional("bucket").is_some() => {
                Err(Refusal::invalid("a bucket has only the limits bytes and objects"))
            }
            _ => Ok(limits),
        }
    }
}

/// What carries a request out.
#[derive(Debug, Clone, Copy)]
pub enum Work {
    /// An operation on the cluster: the words of the command that does the same, and how its request is built.
    Command(&'static str, Build),
    /// The same for one that answers with a list, which is then cut by [`PAGING`].
    List(&'static str, Build),
    Explain,
    SignIn,
    SignOut,
    ShowSession,
    Prove,
    ChangePassword,
    Capacity,
    Traffic,
    Alerts,
    UseKey,
    ListRequests,
    GrantRequest,
    DeclineRequest,
    /// S3 requests under the person's own access key, or else the console's.
    S3(S3Work),
}

/// What is done only under the person's own access key.
#[derive(Debug, Clone, Copy)]
pub enum AgencyWork {
    ListUsers,
    ShowUser,
    /// This action of the IAM API.
    ChangeUser(&'static str),
    SearchTrail,
    ListRequests,
    /// A request for the operation with this id.
    Ask(&'static str),
    WithdrawRequest,
}

/// What is asked of a gateway.
#[derive(Debug, Clone, Copy)]
pub enum S3Work {
    Agency(AgencyWork),
    ListShares,
    ShowUsage,
    ListBuckets,
    CreateBucket,
    DeleteBucket,
    ShowSettings,
    SetVersioning,
    SetPolicy,
    AddRule,
    RemoveRule,
    ListObjects,
    ListVersions,
    ShowObject,
    Preview,
    ListTables,
    ShowTable,
    /// A row of [`TRANSFERS`].
    Transfer,
    DeleteObject,
    SignLink,
    SignForm,
}

/// Whether an operation needs a one-time code of the last minutes.
#[derive(Debug, Clone, Copy)]
enum Guard {
    /// It does: it can destroy something, widen access or end a protection.
    Guarded,
    /// It does, unless its parameter `method` is `GET`.
    GuardedUnlessGet,
    /// It does if its parameter `replace` is true.
    GuardedIfReplacing,
    /// The session is enough.
    Unguarded,
}

/// One request of the API.
#[derive(Debug)]
pub struct Operation {
    /// Its name in the OpenAPI description.
    pub id: &'static str,
    /// Method and path below [`ROOT`].
    pub route: &'static str,
    /// The other parameters: `name` is optional, `name!` required, and `name?` true or false.
    options: &'static str,
    /// The least role of the staff; none for signing in.
    pub role: Option<Role>,
    /// Whether it needs a one-time code.
    guard: Guard,
    /// What carries it out.
    pub work: Work,
    /// The kind of its answer.
    pub kind: &'static str,
    /// What it does.
    pub summary: &'static str,
}

/// A parameter of an operation.
#[derive(Debug, Clone, Copy)]
pub struct Parameter {
    /// Its name.
    pub name: &'static str,
    /// Whether it is a part of the path.
    pub is_in_path: bool,
    /// Whether it must be given.
    pub is_required: bool,
    /// Whether it is true or false.
    pub is_flag: bool,
}

macro_rules! operations {
    ($($id:ident: $route:literal, $options:literal, $role:expr, $guard:ident, $kind:ident, $summary:literal, $work:expr;)*) => {
        &[$(Operation {
            id: stringify!($id), route: $route, options: $options, role: $role, guard: Guard::$guard, work: $work,
            kind: stringify!($kind), summary: $summary
        },)*]
    };
}

macro_rules! command {
    ($words:literal, $given:pat => $request:expr) => {
        Work::Command($words, |$given| Ok(Box::new($request)))
    };
}

macro_rules! list {
    ($words:literal, $given:pat => $request:expr) => {
        Work::List($words, |$given| Ok(Box::new($request)))
    };
}

const fn of_agency(work: AgencyWork) -> Work {
    Work::S3(S3Work::Agency(work))
}

fn outcome(text: &str) -> Result<String, &'static str> {
    let is_known = ["done", "begun", "denied", "failed", "unknown"].contains(&text);
    if is_known { Ok(text.into()) } else { Err("expected done, begun, denied, failed or unknown") }
}

fn record_count(text: &str) -> Result<u32, String> {
    let count = text.parse::<u32>().ok().filter(|count| (1..=SCANNED_RECORDS_MAX).contains(count));
    count.ok_or_else(|| format!("expected 1 to {SCANNED_RECORDS_MAX}"))
}

/// All of them. One with the parameter `confirm` destroys something.
pub const OPERATIONS: &[Operation] = operations! {
    sign_in: "POST /session", "name! password! code!", None, Unguarded, Session,
        "Begins a session. Send its token as `Authorization: Bearer`.",
        Work::SignIn;
    show_session: "GET /session", "", Some(Technical), Unguarded, Session,
        "Tells who the caller is.",
        Work::ShowSession;
    sign_out: "POST /session/end", "", Some(Technical), Unguarded, Session,
        "Ends the session.",
        Work::SignOut;
    prove: "POST /session/proof", "code!", Some(Technical), Unguarded, Session,
        "Takes a one-time code, so that the session may destroy something in the next 5 minutes.",
        Work::Prove;
    change_password: "POST /session/password", "password! new_password!", Some(Technical), Unguarded, Session,
        "Changes the caller's password, and ends all its sessions. The answer has a new token.",
        Work::ChangePassword;
    use_key: "POST /session/key", "access_key! secret_key!", Some(Administrator), Unguarded, Session,
        "Lets the session reach buckets and objects with the caller's own access key, which must be allowed to list buckets.",
        Work::UseKey;
    certify: "POST /session/certificate", "request!", Some(Technical), Guarded, SignInCertificate,
        "Certifies the caller's own key as an operator's for 8 hours. It needs a one-time code of the last 5 minutes.",
        command!("", it => CertifySignIn { request: it.text("request") });
    audit: "GET /audit", "resource prefix actor account action share outcome since until limit", Some(Administrator), Unguarded, AuditRecords,
        "The latest audit records that match. Once roles are enforced, the caller's role as an operator decides instead.",
        command!("audit search", it => SearchAudit { limit: it.read_optional("limit", record_count)?.unwrap_or(RECORDS_MAX), wanted: Wanted {
            resource: it.optional("resource"), prefix: it.optional("prefix"), actor: it.optional("actor"),
            account: it.optional("account"), action: it.optional("action"), since: it.optional("since"),
            until: it.optional("until"), share: it.optional("share"), outcome: it.read_optional("outcome", outcome)?,
            ..Default::default()
        } });
    own_audit: "GET /session/audit", "prefix actor action since until", Some(Administrator), Unguarded, AuditRecords,
        "The latest audit records of the account of the caller's own access key, which must be allowed iam:LookupAuditRecords.",
        of_agency(AgencyWork::SearchTrail);
    compliance: "GET /compliance", "", Some(Administrator), Unguarded, ComplianceReport,
        "The controls as they are now: unsigned, without probes or attestations. Once roles are enforced, the caller's role as an operator decides instead.",
        command!("compliance report", _ => CheckControls);
    proposals: "GET /proposals", "", Some(Administrator), Unguarded, ProposalList,
        "The acts that need a second person. Once roles are enforced, the caller's role as an operator decides instead.",
        command!("access proposals", _ => ListProposals);
    reject_proposal: "POST /proposals/{proposal}/reject", "", Some(Administrator), Unguarded, ProposalList,
        "Withdraws the caller's own proposal. A security officer rejects any, also an approved one that is not used yet.",
        command!("access reject", it => RejectProposal { id: it.read("proposal", str::parse)? });
    status: "GET /status", "", Some(Technical), Unguarded, Status,
        "The verdict on the cluster.",
        command!("status", _ => ShowStatus { exit_status: false });
    explain: "GET /codes/{code}", "", Some(Technical), Unguarded, Code,
        "What a code means.",
        Work::Explain;
    alerts: "GET /alerts", "", Some(Technical), Unguarded, AlertList,
        "The alerts of Alertmanager, if one is configured.",
        Work::Alerts;
    changes: "GET /changes", "", Some(Operator), Unguarded, LogLines,
        "The latest changes of the cluster.",
        command!("events --changes", _ => ShowEvents { follow: false, changes: true, limit: CHANGES_MAX });
    capacity: "GET /capacity", "", Some(Technical), Unguarded, Capacity,
        "Used capacity, its history, and a forecast.",
        Work::Capacity;
    traffic: "GET /traffic", "period node", Some(Technical), Unguarded, TrafficHistory,
        "Requests, throughput and latency of the cluster or of a node. The period is 5m, 1h (the default), 24h or 7d.",
        Work::Traffic;
    nodes: "GET /nodes", "", Some(Technical), Unguarded, NodeList,
        "All nodes.",
        list!("node list", _ => cluster::ListNodes);
    node: "GET /nodes/{name}", "", Some(Technical), Unguarded, Node,
        "One node.",
        command!("node show", it => cluster::ShowNode { name: it.text("name") });
    drives: "GET /nodes/{name}/drives", "", Some(Technical), Unguarded, DriveList,
        "The drives of a node, with their serial numbers and health.",
        command!("", it => ListDrives { name: it.text("name") });
    stop_check: "GET /nodes/{name}/stop-check", "", Some(Technical), Unguarded, StopCheck,
        "Whether a node may stop now.",
        command!("node stop-check", it => cluster::CheckStop { names: vec![it.text("name")] });
    cordon: "POST /nodes/{name}/cordon", "reason for", Some(Operator), Unguarded, NodeChange,
        "Keeps new stripes off a node.",
        command!("node cordon", it => cluster::CordonNode {
            name: it.text("name"), reason: it.read("reason", reason::any)?,
            lasts: it.read_optional("for", restriction_time)?
        });
    uncordon: "POST /nodes/{name}/uncordon", "", Some(Operator), Unguarded, NodeChange,
        "Lets a node take new stripes again.",
        command!("node uncordon", it => cluster::UncordonNode { name: it.text("name") });
    disks: "GET /disks", "", Some(Technical), Unguarded, DiskList,
        "All disks.",
        list!("disk list", _ => cluster::ListDisks);
    disk: "GET /disks/{name}", "", Some(Technical), Unguarded, Disk,
        "One disk. Write the slash in its name as %2F.",
        command!("disk show", it => cluster::ShowDisk { name: it.text("name") });
    replace_disk: "POST /disks/{name}/replace", "confirm!", Some(Operator), Guarded, DiskChange,
        "Declares that a disk which is down is lost, so that its data is rebuilt.",
        command!("disk replace", it => cluster::ReplaceDisk { name: Some(it.text("name")), domain: None, accept_losses: false });
    site: "GET /site", "", Some(Technical), Unguarded, SiteStatus,
        "Whether the standby site could take over, and what it lacks.",
        command!("site status", _ => ShowSite { keys: false });
    jobs: "GET /jobs", "", Some(Technical), Unguarded, JobList,
        "Background work.",
        list!("job list", _ => ListJobs);
    pause_job: "POST /jobs/{job}/pause", "reason!", Some(Operator), Unguarded, JobChange,
        "Pauses a job.",
        command!("job pause", it => PauseJob {
            job: it.read("job", str::parse)?, reason: it.read("reason", reason::required)?
        });
    resume_job: "POST /jobs/{job}/resume", "reason", Some(Operator), Unguarded, JobChange,
        "Resumes a job.",
        command!("job resume", it => ResumeJob {
            job: it.read("job", str::parse)?, urgent: false, reason: it.read("reason", reason::any)?
        });
    pools: "GET /pools", "", Some(Technical), Unguarded, PoolList,
        "The pools, and the storage classes that use them.",
        list!("pool list", _ => cluster::ListPools);
    shards: "GET /shards", "", Some(Technical), Unguarded, ShardList,
        "The object shards with their ranges, leaders and sizes.",
        list!("shard list", _ => cluster::ListShards);
    plans: "GET /plans", "", Some(Technical), Unguarded, LayoutHistory,
        "The layout plans that were made.",
        list!("layout history", _ => cluster::ListPlans);
    plan: "GET /plans/{plan}", "", Some(Technical), Unguarded, LayoutPlan,
        "A plan and its consequences.",
        command!("layout show", it => cluster::ShowLayout { plan: Some(it.read("plan", str::parse)?) });
    make_plan: "POST /plans", "code drain rebalance? reason pool", Some(Operator), Unguarded, LayoutPlan,
        "Creates a plan. Nothing else is changed.",
        command!("layout plan", it => cluster::PlanLayout {
            pool: it.read_optional("pool", cluster::pool_name)?,
            code: it.read_optional("code", str::parse)?, drain: Vec::from_iter(it.optional("drain")),
            rebalance: it.text("rebalance") == "true", reason: it.read("reason", reason::any)?, ..Default::default()
        });
    apply_plan: "POST /plans/{plan}/apply", "reason confirm!", Some(Operator), Guarded, LayoutChange,
        "Applies a plan.",
        command!("layout apply", it => cluster::ApplyLayout {
            plan: Some(it.read("plan", str::parse)?), reason: it.read("reason", reason::any)?
        });
    buckets: "GET /buckets", "", Some(Technical), Unguarded, BucketList,
        "All buckets.",
        list!("bucket list", _ => ListBuckets);
    snapshots: "GET /snapshots", "", Some(Administrator), Unguarded, SnapshotList,
        "The snapshots of all buckets.",
        list!("bucket snapshot list", _ => bucket::ListSnapshots { bucket: None });
    own_buckets: "GET /session/buckets", "", Some(Administrator), Unguarded, OwnBucketList,
        "The buckets of the account of the access key in use.",
        Work::S3(S3Work::ListBuckets);
    create_bucket: "POST /buckets/{bucket}", "", Some(Administrator), Unguarded, BucketChange,
        "Creates a bucket in the account of the access key in use.",
        Work::S3(S3Work::CreateBucket);
    delete_bucket: "POST /buckets/{bucket}/delete", "confirm!", Some(Administrator), Guarded, BucketChange,
        "Deletes an empty bucket.",
        Work::S3(S3Work::DeleteBucket);
    bucket_settings: "GET /buckets/{bucket}/settings", "", Some(Administrator), Unguarded, BucketSettings,
        "A bucket's versioning, policy and lifecycle rules.",
        Work::S3(S3Work::ShowSettings);
    set_versioning: "POST /buckets/{bucket}/versioning", "status!", Some(Administrator), Guarded, BucketChange,
        "Sets a bucket's versioning to Enabled or Suspended.",
        Work::S3(S3Work::SetVersioning);
    set_bucket_policy: "POST /buckets/{bucket}/policy", "document! confirm!", Some(Administrator), Guarded, BucketChange,
        "Replaces a bucket's policy. An empty document removes it.",
        Work::S3(S3Work::SetPolicy);
    add_rule: "POST /buckets/{bucket}/rules", "rule! prefix days noncurrent_days confirm!", Some(Administrator), Guarded, BucketChange,
        "Adds a lifecycle rule that deletes objects or old versions by their age, also those that exist.",
        Work::S3(S3Work::AddRule);
    remove_rule: "POST /buckets/{bucket}/rules/remove", "rule!", Some(Administrator), Guarded, BucketChange,
        "Removes a lifecycle rule.",
        Work::S3(S3Work::RemoveRule);
    versions: "GET /buckets/{bucket}/versions", "prefix after_key after_version", Some(Administrator), Unguarded, VersionList,
        "One page of the versions below a prefix.",
        Work::S3(S3Work::ListVersions);
    delete_object: "POST /buckets/{bucket}/objects/delete", "key! version confirm!", Some(Administrator), Guarded, BucketChange,
        "Deletes an object. A named version, and an object of a bucket without versioning, are deleted permanently.",
        Work::S3(S3Work::DeleteObject);
    objects: "GET /buckets/{bucket}/objects", "prefix after", Some(Administrator), Unguarded, ObjectList,
        "One page of a folder, as the access key in use sees it.",
        Work::S3(S3Work::ListObjects);
    object: "GET /buckets/{bucket}/object", "key! version", Some(Administrator), Unguarded, ObjectDetails,
        "An object's properties, tags and lock.",
        Work::S3(S3Work::ShowObject);
    preview: "GET /buckets/{bucket}/preview", "key! version", Some(Administrator), Unguarded, ObjectPreview,
        "The first 64 KiB of an object that is a text, or the type of one that is an image.",
        Work::S3(S3Work::Preview);
    tables: "GET /buckets/{bucket}/tables", "", Some(Administrator), Unguarded, WarehouseList,
        "The Iceberg tables and views of a bucket.",
        Work::S3(S3Work::ListTables);
    table: "GET /buckets/{bucket}/table", "name!", Some(Administrator), Unguarded, WarehouseTable,
        "A table's schema and its latest snapshots. Its name begins with its namespace and a dot.",
        Work::S3(S3Work::ShowTable);
    sign_link: "POST /buckets/{bucket}/links", "key! method! version", Some(Administrator), GuardedUnlessGet, Presigned,
        "Signs a link that reads (GET) or writes (PUT) an object for 15 minutes.",
        Work::S3(S3Work::SignLink);
    sign_form: "POST /buckets/{bucket}/forms", "prefix", Some(Administrator), Guarded, Presigned,
        "Signs a form that writes objects below a prefix for 15 minutes.",
        Work::S3(S3Work::SignForm);
    accounts: "GET /accounts", "", Some(Administrator), Unguarded, AccountList,
        "All accounts of S3.",
        list!("account list", _ => iam::ListAccounts);
    create_account: "POST /accounts/{name}", "description", Some(Administrator), Unguarded, Account,
        "Creates an account.",
        command!("account create", it => iam::CreateAccount {
            settings: AccountSettings { name: it.text("name"), description: it.optional("description"), ..Default::default() }
        });
    suspend_account: "POST /accounts/{name}/suspend", "confirm!", Some(Administrator), Guarded, Account,
        "Suspends an account: all its requests are refused.",
        command!("account suspend", it => iam::SuspendAccount { account: AccountName { name: it.text("name") } });
    resume_account: "POST /accounts/{name}/resume", "", Some(Administrator), Guarded, Account,
        "Ends a suspension.",
        command!("account resume", it => iam::ResumeAccount { account: AccountName { name: it.text("name") } });
    delete_account: "POST /accounts/{name}/delete", "confirm!", Some(Administrator), Guarded, Account,
        "Deletes an account that has no buckets, with its users, policies and keys.",
        command!("account delete", it => iam::DeleteAccount { name: it.text("name"), confirm: it.text("confirm") });
    users: "GET /users", "account!", Some(Administrator), Unguarded, UserList,
        "The users of an account.",
        list!("user list", it => iam::ListUsers { account: it.text("account") });
    create_user: "POST /users/{name}", "account!", Some(Administrator), Unguarded, User,
        "Creates a user, without rights.",
        command!("user create", it => iam::CreateUser {
            new: it.new_name(), attributes: iam::Attributes { boundary: None, tag: Vec::new() }
        });
    disable_user: "POST /users/{name}/disable", "account!", Some(Administrator), Unguarded, User,
        "Disables a user: all its requests are refused.",
        command!("user disable", it => iam::DisableUser { name: it.name() });
    enable_user: "POST /users/{name}/enable", "account!", Some(Administrator), Guarded, User,
        "Enables a disabled user.",
        command!("user enable", it => iam::EnableUser { name: it.name() });
    delete_user: "POST /users/{name}/delete", "account! confirm!", Some(Administrator), Guarded, Deletion,
        "Deletes a user who has no keys, policies or groups.",
        command!("user delete", it => iam::DeleteUser { name: it.name() });
    own_users: "GET /session/users", "", Some(Administrator), Unguarded, OwnUserList,
        "The users of the account of the caller's own access key. IAM authorises this and the following operations for that key.",
        of_agency(AgencyWork::ListUsers);
    own_user: "GET /session/users/{name}", "", Some(Administrator), Unguarded, OwnUser,
        "The keys and managed policies of a user of the caller's account.",
        of_agency(AgencyWork::ShowUser);
    create_own_user: "POST /session/users/{name}", "", Some(Administrator), Unguarded, OwnUserChange,
        "Creates a user of the caller's account, without rights.",
        of_agency(AgencyWork::ChangeUser("CreateUser"));
    set_own_user_status: "POST /session/users/{name}/status", "status!", Some(Administrator), Guarded, OwnUserChange,
        "Sets a user of the caller's account to Active or Inactive.",
        of_agency(AgencyWork::ChangeUser("UpdateUserStatus"));
    delete_own_user: "POST /session/users/{name}/delete", "confirm!", Some(Administrator), Guarded, OwnUserChange,
        "Deletes a user of the caller's account who has no keys, policies or groups.",
        of_agency(AgencyWork::ChangeUser("DeleteUser"));
    attach_own_policy: "POST /session/users/{name}/attach", "policy!", Some(Administrator), Guarded, OwnUserChange,
        "Gives a user of the caller's account the policy with this ARN.",
        of_agency(AgencyWork::ChangeUser("AttachUserPolicy"));
    detach_own_policy: "POST /session/users/{name}/detach", "policy!", Some(Administrator), Guarded, OwnUserChange,
        "Detaches a policy from a user of the caller's account.",
        of_agency(AgencyWork::ChangeUser("DetachUserPolicy"));
    create_own_key: "POST /session/users/{name}/keys", "confirm!", Some(Administrator), Guarded, OwnUserChange,
        "Creates an access key for a user of the caller's account. Its secret is shown once.",
        of_agency(AgencyWork::ChangeUser("CreateAccessKey"));
    set_own_key_status: "POST /session/users/{name}/keys/{id}/status", "status!", Some(Administrator), Guarded, OwnUserChange,
        "Sets an access key of a user of the caller's account to Active or Inactive.",
        of_agency(AgencyWork::ChangeUser("UpdateAccessKey"));
    delete_own_key: "POST /session/users/{name}/keys/{id}/delete", "confirm!", Some(Administrator), Guarded, OwnUserChange,
        "Removes an access key of a user of the caller's account permanently.",
        of_agency(AgencyWork::ChangeUser("DeleteAccessKey"));
    groups: "GET /groups", "account!", Some(Administrator), Unguarded, GroupList,
        "The groups of an account.",
        list!("group list", it => iam::ListGroups { account: it.text("account") });
    create_group: "POST /groups/{name}", "account!", Some(Administrator), Unguarded, Group,
        "Creates a group.",
        command!("group create", it => iam::CreateGroup { new: it.new_name() });
    add_member: "POST /groups/{name}/add", "account! user!", Some(Administrator), Guarded, Group,
        "Adds a user to a group.",
        command!("group add", it => iam::AddMembers { members: it.members() });
    remove_member: "POST /groups/{name}/remove", "account! user!", Some(Administrator), Guarded, Group,
        "Takes a user out of a group.",
        command!("group remove", it => iam::RemoveMembers { members: it.members() });
    delete_group: "POST /groups/{name}/delete", "account! confirm!", Some(Administrator), Guarded, Deletion,
        "Deletes a group that has no members or policies.",
        command!("group delete", it => iam::DeleteGroup { name: it.name() });
    policies: "GET /policies", "account!", Some(Administrator), Unguarded, PolicyList,
        "The managed policies of an account, and the built-in ones.",
        list!("policy list", it => iam::ListPolicies { account: it.text("account") });
    policy: "GET /policies/{name}", "account!", Some(Administrator), Unguarded, Policy,
        "One policy, by its name or its ARN.",
        command!("policy show", it => iam::ShowPolicy { name: it.name() });
    create_policy: "POST /policies/{name}", "account! document!", Some(Administrator), Guarded, Policy,
        "Creates a managed policy.",
        command!("policy create", it => iam::WritePolicy { name: it.name(), document: it.text(DOCUMENT), is_new: true });
    update_policy: "POST /policies/{name}/update", "account! document! confirm!", Some(Administrator), Guarded, Policy,
        "Puts a new version of a policy in force, for all who have it.",
        command!("policy update", it => iam::WritePolicy { name: it.name(), document: it.text(DOCUMENT), is_new: false });
    delete_policy: "POST /policies/{name}/delete", "account! confirm!", Some(Administrator), Guarded, Deletion,
        "Deletes a policy that nobody has.",
        command!("policy delete", it => iam::DeletePolicy { name: it.name() });
    attach_to_user: "POST /policies/{name}/attach-user", "account! user!", Some(Administrator), Guarded, User,
        "Gives a user a policy.",
        command!("policy attach", it => iam::AttachPolicy { name: it.name(), holder: it.holder() });
    detach_from_user: "POST /policies/{name}/detach-user", "account! user!", Some(Administrator), Guarded, User,
        "Detaches a policy from a user.",
        command!("policy detach", it => iam::DetachPolicy { name: it.name(), holder: it.holder(), inline: false });
    attach_to_group: "POST /policies/{name}/attach-group", "account! group!", Some(Administrator), Guarded, Group,
        "Gives a group a policy.",
        command!("policy attach", it => iam::AttachPolicy { name: it.name(), holder: it.holder() });
    detach_from_group: "POST /policies/{name}/detach-group", "account! group!", Some(Administrator), Guarded, Group,
        "Detaches a policy from a group.",
        command!("policy detach", it => iam::DetachPolicy { name: it.name(), holder: it.holder(), inline: false });
    quotas: "GET /quotas", "", Some(Administrator), Unguarded, QuotaList,
        "The accounts and buckets that have limits.",
        command!("quota list", _ => bucket::ListQuotas);
    quota: "GET /quota", "account! bucket", Some(Administrator), Unguarded, Quota,
        "What an account or one of its buckets uses, and its limits.",
        command!("quota show", it => bucket::ShowQuota { target: it.target() });
    set_quota: "POST /quota", "account! bucket bytes objects buckets requests_per_second bytes_per_second", Some(Administrator), Guarded, Quota,
        "Changes the limits that are given. The value none removes one.",
        command!("quota set", it => bucket::SetQuota { target: it.target(), limits: it.limits()? });
    usage: "GET /usage", "month account by utc_offset", Some(Administrator), Unguarded, Usage,
        "The usage of a month, by account, bucket, day or hour.",
        list!("usage", it => ShowUsage {
            month: it.optional("month"), account: it.optional("account"),
            by: it.read_optional("by", str::parse)?.unwrap_or_default(),
            utc_offset: it.read_optional("utc_offset", str::parse)?.unwrap_or(0)
        });
    own_usage: "GET /session/usage", "month utc_offset", Some(Administrator), Unguarded, Usage,
        "The usage of the account of the access key in use, which must be allowed iam:GetAccountUsage.",
        Work::S3(S3Work::ShowUsage);
    labels: "GET /labels", "account", Some(Administrator), Unguarded, LabelList,
        "The buckets with their labels.",
        list!("label list", it => sharing::ListLabels { account: it.optional("account") });
    set_label: "POST /labels/{bucket}", "class agency personal places restrict_backups? because", Some(Administrator), Guarded, LabelledBucket,
        "Labels a bucket. Then only a share admits another account.",
        command!("label set", it => sharing::SetLabel {
            bucket: it.text("bucket"), class: it.read_optional("class", sharing::class)?,
            agency: it.read_optional("agency", sharing::words)?, personal: it.read_optional("personal", sharing::yes_or_no)?,
            places: it.read_optional("places", |text| text.split(',').map(sharing::place).collect())?.unwrap_or_default(),
            restrict_backups: it.text("restrict_backups") == "true"
        });
    shares: "GET /shares", "account", Some(Administrator), Unguarded, ShareList,
        "The shares with their use.",
        list!("share list", it => sharing::ListShares { account: it.optional("account") });
    own_shares: "GET /session/shares", "", Some(Administrator), Unguarded, ShareList,
        "The shares that the account of the access key in use has given or got. The key must be allowed iam:ListShares.",
        Work::S3(S3Work::ListShares);
    create_share: "POST /buckets/{bucket}/shares", "prefix! to! purpose! legal_basis! until! because", Some(Administrator), Guarded, Share,
        "Lets another account list and read the objects below a prefix.",
        command!("share create", it => sharing::CreateShare {
            bucket: it.text("bucket"), prefix: it.read("prefix", sharing::line)?, to: it.text("to"), until: it.text("until"),
            purpose: it.read("purpose", sharing::words)?, legal_basis: it.read("legal_basis", sharing::words)?
        });
    end_share: "POST /shares/{id}/end", "confirm!", Some(Administrator), Guarded, Share,
        "Ends a share permanently.",
        command!("share end", it => sharing::EndShare { id: it.text("id") });
    // Without a command line: the cluster's history, which all operators read, must not name what is erased.
    start_erasure: "POST /buckets/{bucket}/erasures", "key! is_prefix? allow_in_use? reason! because confirm!", Some(Administrator), Guarded, Erasure,
        "Erases an object, or all objects with a prefix, permanently and with all versions.",
        command!("", it => {
            let (named, is_prefix) = (vec![it.text("key")], it.text("is_prefix") == "true");
            let (key, prefix) = if is_prefix { (Vec::new(), named) } else { (named, Vec::new()) };
            StartErasure {
                bucket: it.text("bucket"), key, prefix, file: None, prefix_file: None,
                confirm: Some(it.text("confirm")), reason: Some(it.read("reason", reason::required)?),
                allow_in_use: it.text("allow_in_use") == "true",
            }
        });
    own_requests: "GET /session/requests", "", Some(Administrator), Unguarded, AgencyRequestList,
        "The requests about the buckets that the caller's own access key lists.",
        of_agency(AgencyWork::ListRequests);
    ask_share: "POST /session/requests/share", "bucket! prefix! to! purpose! legal_basis! until!", Some(Administrator), Unguarded, AgencyRequest,
        "Asks the officers to share a prefix of such a bucket, until a day in UTC.",
        of_agency(AgencyWork::Ask("create_share"));
    ask_label: "POST /session/requests/label", "bucket! class! agency! personal! places", Some(Administrator), Unguarded, AgencyRequest,
        "Asks the officers to label such a bucket.",
        of_agency(AgencyWork::Ask("set_label"));
    ask_erasure: "POST /session/requests/erasure", "bucket! key! is_prefix? reason!", Some(Administrator), Unguarded, AgencyRequest,
        "Asks the officers to erase an object or a prefix in such a bucket.",
        of_agency(AgencyWork::Ask("start_erasure"));
    withdraw_request: "POST /session/requests/{id}/withdraw", "", Some(Administrator), Unguarded, AgencyRequest,
        "Withdraws an open request that the caller has sent.",
        of_agency(AgencyWork::WithdrawRequest);
    requests: "GET /requests", "", Some(Administrator), Unguarded, AgencyRequestList,
        "The requests of all agencies.",
        Work::ListRequests;
    grant_request: "POST /buckets/{bucket}/requests/{id}/grant", "confirm!", Some(Administrator), Guarded, AgencyRequest,
        "Carries out an agency's request under the caller's own role. An erasure can't be undone.",
        Work::GrantRequest;
    decline_request: "POST /requests/{id}/decline", "reason!", Some(Administrator), Unguarded, AgencyRequest,
        "Declines an agency's request. The agency sees the reason.",
        Work::DeclineRequest;
    publications: "GET /publications", "", Some(Administrator), Unguarded, PublicationList,
        "The snapshots that are open data.",
        list!("open-data list", _ => sharing::ListPublications);
    keys: "GET /keys", "account", Some(Administrator), Unguarded, AccessKeyList,
        "Access keys, without their secrets.",
        list!("key list", it => iam::ListKeys { account: it.optional("account") });
    create_key: "POST /keys", "account! user description because confirm!", Some(Administrator), Guarded, AccessKey,
        "Creates an access key, which can destroy the account's data. Its secret is shown once.",
        command!("key create", it => iam::CreateKey {
            account: it.text("account"), user: it.optional("user"), description: it.optional("description"), ..Default::default()
        });
    disable_key: "POST /keys/{id}/disable", "", Some(Administrator), Unguarded, AccessKeyChange,
        "Disables an access key.",
        command!("key disable", it => iam::DisableKey { key: KeyId { id: it.text("id") } });
    enable_key: "POST /keys/{id}/enable", "", Some(Administrator), Guarded, AccessKeyChange,
        "Enables a disabled access key.",
        command!("key enable", it => iam::EnableKey { key: KeyId { id: it.text("id") } });
    revoke_key: "POST /keys/{id}/revoke", "confirm!", Some(Administrator), Guarded, AccessKeyChange,
        "Removes an access key permanently.",
        command!("key revoke", it => iam::RevokeKey { key: KeyId { id: it.text("id") } });
};

/// The requests by which a browser's files pass through the console. They are no part of the API, and have no JSON body.
pub const TRANSFERS: &[Operation] = operations! {
    put_object: "POST /files/put_object", "bucket! key! type invocation! replace?", Some(Administrator), GuardedIfReplacing, Transfer,
        "Writes the body as an object.",
        Work::S3(S3Work::Transfer);
    begin_upload: "POST /files/begin_upload", "bucket! key! type replace?", Some(Administrator), Unguarded, Transfer,
        "Begins a multipart upload.",
        Work::S3(S3Work::Transfer);
    put_part: "POST /files/put_part", "bucket! key! upload! part!", Some(Administrator), Unguarded, Transfer,
        "Writes the body as a part.",
        Work::S3(S3Work::Transfer);
    complete_upload: "POST /files/complete_upload", "bucket! key! upload! invocation! replace?", Some(Administrator), GuardedIfReplacing, Transfer,
        "Completes an upload. The body has the ETag of each part on a line.",
        Work::S3(S3Work::Transfer);
    abort_upload: "POST /files/abort_upload", "bucket! key! upload!", Some(Administrator), Unguarded, Transfer,
        "Aborts an upload.",
        Work::S3(S3Work::Transfer);
    image: "GET /files/image", "bucket! key! version", Some(Administrator), Unguarded, Transfer,
        "An object that is a raster image.",
        Work::S3(S3Work::Transfer);
};

impl Operation {
    /// Returns the one with an id.
    pub fn named(id: &str) -> Option<&'static Operation> {
        OPERATIONS.iter().find(|operation| operation.id == id)
    }

    /// Returns whether a role may use it. An agency has its own session and its own access key, and never the console's
    /// certificate: so the gateway alone decides what it sees.
    pub fn admits(&self, role: Role) -> bool {
        match role {
            Role::Agency => self.kind == "Session" || matches!(self.work, Work::S3(_)),
            _ => self.role <= Some(role),
        }
    }

    /// Returns whether its answer is cut by [`PAGING`].
    pub fn is_list(&self) -> bool {
        matches!(
            self.work,
            Work::List(..)
                | Work::S3(S3Work::ListBuckets | S3Work::ListTables | S3Work::ListShares | S3Work::ShowUsage)
        ) || matches!(self.work, Work::S3(S3Work::Agency(AgencyWork::ListUsers | AgencyWork::ListRequests)))
            || matches!(self.work, Work::ListRequests)
    }

    /// Returns whether it is a POST.
    pub fn changes(&self) -> bool {
        self.route.starts_with("POST")
    }

    /// Returns its whole path.
    pub fn path(&self) -> String {
        format!("{ROOT}{}", self.route.split_once(' ').unwrap_or_default().1)
    }

    /// Returns its parameters, those of the path first.
    pub fn parameters(&self) -> impl Iterator<Item = Parameter> {
        let path = self.route.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
        let path = path.map(|name| Parameter { name, is_in_path: true, is_required: true, is_flag: false });
        let paging = PAGING.into_iter().filter(|_| self.is_list());
        path.chain(self.options.split_whitespace().chain(paging).map(|option| Parameter {
            name: option.trim_end_matches(['!', '?']),
            is_in_path: false,
            is_required: option.ends_with('!'),
            is_flag: option.ends_with('?'),
        }))
    }

    /// Returns the parameter whose value `confirm` must repeat, if the operation destroys something.
    pub fn confirmed(&self) -> Option<&'static str> {
        self.parameters().next().filter(|_| self.options.contains("confirm!")).map(|parameter| parameter.name)
    }

    /// Returns whether it needs a one-time code of the last minutes: it destroys something, or gives the means to.
    pub fn needs_proof(&self, given: &Parameters) -> bool {
        match self.guard {
            Guard::Guarded => true,
            Guard::GuardedUnlessGet => given.get("method").is_none_or(|method| method != "GET"),
            Guard::GuardedIfReplacing => given.get("replace").is_some_and(|replace| replace == "true"),
            // A wrong row must not leave a destructive operation open.
            Guard::Unguarded => self.confirmed().is_some(),
        }
    }

    /// Refuses parameters that it does not have, and the lack of one that it needs.
    pub fn check(&self, given: &Parameters) -> Result<(), Refusal> {
        for (name, value) in given {
            let bytes_max = if name == DOCUMENT { DOCUMENT_BYTES_MAX } else { VALUE_BYTES_MAX };
            match self.parameters().find(|parameter| parameter.name == name) {
                None => return Err(Refusal::invalid(format!("{} has no parameter {name}", self.id))),
                Some(_) if value.len() > bytes_max => {
                    return Err(Refusal::invalid(format!("{name} is too long: it may have {bytes_max} bytes")));
                }
                Some(it) if it.is_flag && value != "true" && value != "false" => {
                    return Err(Refusal::invalid(format!("{name} is true or false")));
                }
                Some(_) => {}
            }
        }
        match self.parameters().find(|parameter| parameter.is_required && !given.contains_key(parameter.name)) {
            Some(missing) => Err(Refusal::invalid(format!("{} needs the parameter {}", self.id, missing.name))),
            None => Ok(()),
        }
    }

    /// Returns the command line that does the same, for the cluster's history.
    pub fn line(&self, command: &str, given: &Parameters) -> String {
        let (mut words, mut arguments) = (vec![command.to_owned()], Vec::new());
        for Parameter { name, is_in_path, is_flag, .. } in self.parameters() {
            match given.get(name).filter(|value| !["confirm", DOCUMENT].contains(&name) && !value.is_empty()) {
                Some(value) if is_in_path => arguments.push(value.clone()),
                Some(value) if is_flag => {
                    words.extend((value == "true").then(|| format!("--{}", name.replace('_', "-"))))
                }
                Some(value) => words.push(format!("--{}={value}", name.replace('_', "-"))),
                None => {}
            }
        }
        [words, arguments].concat().join(" ")
    }
}
