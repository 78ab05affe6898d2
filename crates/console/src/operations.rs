//! The table of the admin API's operations. A request without a row is refused, and so is a parameter that its row does
//! not name.

use crate::refusal::Refusal;
use crate::settings::Role::{self, Administrator, Operator, Technical};
use std::collections::BTreeMap;

/// What all paths of the API begin with.
pub const ROOT: &str = "/api/v1";
/// The parameters by which every list is cut.
pub const PAGING: [&str; 3] = ["contains", "offset", "limit"];
/// Longest value of a parameter, in bytes.
const VALUE_BYTES_MAX: usize = 2_048;

/// The parameters of a request, from its path, its query and its body.
pub type Parameters = BTreeMap<String, String>;

/// What carries a request out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// The operator's command with these words. A parameter is the option with its name, or an argument if it is in the path.
    Command(&'static str),
    /// The same for a command that answers with a list, which is then cut by [`PAGING`].
    List(&'static str),
    SignIn,
    SignOut,
    ShowSession,
    Prove,
    ChangePassword,
    Capacity,
    Alerts,
    ListObjects,
    SignLink,
    SignForm,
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
    /// The least role; none for signing in.
    pub role: Option<Role>,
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
    ($($id:ident: $route:literal, $options:literal, $role:expr, $work:expr, $kind:ident, $summary:literal;)*) => {
        &[$(Operation {
            id: stringify!($id), route: $route, options: $options, role: $role, work: $work, kind: stringify!($kind), summary: $summary
        },)*]
    };
}

use Work::{Command, List};

/// All of them. One with the parameter `confirm` destroys something.
pub const OPERATIONS: &[Operation] = operations! {
    sign_in: "POST /session", "name! password! code!", None, Work::SignIn, Session,
        "Begins a session. Send its token as `Authorization: Bearer`.";
    show_session: "GET /session", "", Some(Technical), Work::ShowSession, Session, "Tells who the caller is.";
    sign_out: "POST /session/end", "", Some(Technical), Work::SignOut, Session, "Ends the session.";
    prove: "POST /session/proof", "code!", Some(Technical), Work::Prove, Session,
        "Takes a one-time code, so that the session may destroy something in the next 5 minutes.";
    change_password: "POST /session/password", "password! new_password!", Some(Technical), Work::ChangePassword, Session,
        "Changes the caller's password, and ends all its sessions. The answer has a new token.";
    status: "GET /status", "", Some(Technical), Command("status"), Status, "The verdict on the cluster.";
    explain: "GET /codes/{code}", "", Some(Technical), Command("explain"), Code, "What a code means.";
    alerts: "GET /alerts", "", Some(Technical), Work::Alerts, AlertList, "The alerts of Alertmanager, if one is configured.";
    changes: "GET /changes", "", Some(Operator), Command("events --changes"), LogLines, "The latest changes of the cluster.";
    capacity: "GET /capacity", "", Some(Technical), Work::Capacity, Capacity, "Used capacity, its history, and a forecast.";
    nodes: "GET /nodes", "", Some(Technical), List("node list"), NodeList, "All nodes.";
    node: "GET /nodes/{name}", "", Some(Technical), Command("node show"), Node, "One node.";
    stop_check: "GET /nodes/{name}/stop-check", "", Some(Technical), Command("node stop-check"), StopCheck,
        "Whether a node may stop now.";
    cordon: "POST /nodes/{name}/cordon", "reason for", Some(Operator), Command("node cordon"), NodeChange,
        "Keeps new stripes off a node.";
    uncordon: "POST /nodes/{name}/uncordon", "", Some(Operator), Command("node uncordon"), NodeChange,
        "Has a node take new stripes again.";
    disks: "GET /disks", "", Some(Technical), List("disk list"), DiskList, "All disks.";
    disk: "GET /disks/{name}", "", Some(Technical), Command("disk show"), Disk, "One disk. Write the slash in its name as %2F.";
    replace_disk: "POST /disks/{name}/replace", "confirm!", Some(Operator), Command("disk replace"), DiskChange,
        "Gives up a disk that is down, so that what it held is rebuilt.";
    jobs: "GET /jobs", "", Some(Technical), List("job list"), JobList, "Background work.";
    pause_job: "POST /jobs/{job}/pause", "reason!", Some(Operator), Command("job pause"), JobChange, "Pauses a job.";
    resume_job: "POST /jobs/{job}/resume", "reason", Some(Operator), Command("job resume"), JobChange, "Resumes a job.";
    plans: "GET /plans", "", Some(Technical), List("layout history"), LayoutHistory, "The layout plans that were made.";
    plan: "GET /plans/{plan}", "", Some(Technical), Command("layout show"), LayoutPlan, "A plan and its consequences.";
    make_plan: "POST /plans", "code drain rebalance? reason", Some(Operator), Command("layout plan"), LayoutPlan,
        "Makes a plan. Nothing else is changed.";
    apply_plan: "POST /plans/{plan}/apply", "reason confirm!", Some(Operator), Command("layout apply"), LayoutChange,
        "Applies a plan.";
    buckets: "GET /buckets", "", Some(Technical), List("bucket list"), BucketList, "All buckets.";
    objects: "GET /buckets/{bucket}/objects", "prefix after", Some(Administrator), Work::ListObjects, ObjectList,
        "One page of a folder, as the console's access key sees it.";
    sign_link: "POST /buckets/{bucket}/links", "key! method!", Some(Administrator), Work::SignLink, Presigned,
        "Signs a link that reads (GET) or writes (PUT) an object for 15 minutes.";
    sign_form: "POST /buckets/{bucket}/forms", "prefix", Some(Administrator), Work::SignForm, Presigned,
        "Signs a form that writes objects below a prefix for 15 minutes.";
    accounts: "GET /accounts", "", Some(Administrator), List("account list"), AccountList, "All accounts of S3.";
    create_account: "POST /accounts/{name}", "description", Some(Administrator), Command("account create"), Account,
        "Makes an account.";
    suspend_account: "POST /accounts/{name}/suspend", "confirm!", Some(Administrator), Command("account suspend"), Account,
        "Has all requests of an account refused.";
    resume_account: "POST /accounts/{name}/resume", "", Some(Administrator), Command("account resume"), Account,
        "Ends a suspension.";
    keys: "GET /keys", "account", Some(Administrator), List("key list"), AccessKeyList, "Access keys, without their secrets.";
    create_key: "POST /keys", "account! user description confirm!", Some(Administrator), Command("key create"), AccessKey,
        "Makes an access key, which can destroy the account's data. Its secret is shown once.";
    disable_key: "POST /keys/{id}/disable", "", Some(Administrator), Command("key disable"), AccessKeyChange,
        "Has an access key refused.";
    enable_key: "POST /keys/{id}/enable", "", Some(Administrator), Command("key enable"), AccessKeyChange,
        "Has it accepted again.";
    revoke_key: "POST /keys/{id}/revoke", "confirm!", Some(Administrator), Command("key revoke"), AccessKeyChange,
        "Removes an access key for good.";
};

impl Operation {
    /// Returns the one with an id.
    pub fn named(id: &str) -> Option<&'static Operation> {
        OPERATIONS.iter().find(|operation| operation.id == id)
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
        let paging = PAGING.into_iter().filter(|_| matches!(self.work, List(_)));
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
        let writes = self.work == Work::SignLink && given.get("method").is_none_or(|method| method != "GET");
        writes || self.work == Work::SignForm || self.id == "enable_key" || self.confirmed().is_some()
    }

    /// Refuses parameters that it does not have, and the lack of one that it needs.
    pub fn check(&self, given: &Parameters) -> Result<(), Refusal> {
        for (name, value) in given {
            match self.parameters().find(|parameter| parameter.name == name) {
                None => return Err(Refusal::invalid(format!("{} has no parameter {name}", self.id))),
                Some(_) if value.len() > VALUE_BYTES_MAX => {
                    return Err(Refusal::invalid(format!("{name} is too long")));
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

    /// Returns the words of its command. No value can be taken for an option.
    pub fn words(&self, command: &str, given: &Parameters) -> Vec<String> {
        let (mut words, mut arguments): (Vec<String>, _) = (command.split(' ').map(Into::into).collect(), Vec::new());
        for Parameter { name, is_in_path, is_flag, .. } in self.parameters() {
            match given.get(name).filter(|_| name != "confirm" && !PAGING.contains(&name)) {
                Some(value) if is_in_path => arguments.push(value.clone()),
                Some(value) if is_flag => words.extend((value == "true").then(|| format!("--{name}"))),
                // An empty target of a confirmation is passed on and refused: it must not become the option's default.
                Some(value) if !value.is_empty() || self.confirmed() == Some(name) => {
                    words.push(format!("--{name}={value}"))
                }
                _ => {}
            }
        }
        words.extend((!arguments.is_empty()).then(|| "--".to_owned()).into_iter().chain(arguments));
        words
    }
}
