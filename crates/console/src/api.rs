//! Authorises, executes and logs a request of the admin API. This is the only path to the cluster, for programs and for
//! the console's pages.

mod agencies;
mod requests;

use crate::answers::{self, Alert, AlertList};
use crate::console::{Caller, Console, lock};
use crate::objects::{Expiry, Objects};
use crate::operations::{DOCUMENT, Given, Operation, Parameters, S3Work, Work};
use crate::refusal::Refusal;
use crate::sessions::{LIFE_MS, PROOF_MS_MAX, Session, Stage};
use crate::settings::Role;
use crate::traffic::Period;
use bytes::Bytes;
use plinth_diagnostics::answer::{Document, Time};
use serde_json::{Value, json};
use std::time::Duration;

/// How long Alertmanager may take.
const ALERTS_TIME_MAX: Duration = Duration::from_secs(5);

/// The refusal of a session whose last one-time code is too old.
pub const PROOF_NEEDED: &str = "this needs a one-time code of the last 5 minutes";

/// What a request is answered with.
#[derive(Debug)]
pub struct Answer {
    /// The body.
    pub value: Value,
    /// Of a list: how many items it has before `offset` and `limit`.
    pub total: Option<usize>,
}

/// Returns a parameter; empty if it is not given.
pub fn text<'a>(given: &'a Parameters, name: &str) -> &'a str {
    given.get(name).map_or("", String::as_str)
}

impl Console {
    /// Checks who asks for what, carries it out, and logs it.
    pub(crate) async fn call(
        &self,
        caller: &Caller,
        operation: &Operation,
        given: &Parameters,
    ) -> Result<Answer, Refusal> {
        let work = move |session: Option<Session>| async move {
            let mut value = match session {
                Some(session) => self.carry_out(caller, session, operation, given).await?,
                None => {
                    let [name, password, code] = ["name", "password", "code"].map(|name| text(given, name));
                    describe(self.sign_in(caller, name, password, code).await?)
                }
            };

            let total = operation.is_list().then(|| cut(&mut value, given)).transpose()?;
            Ok::<_, Refusal>(Answer { value, total })
        };
        self.checked(caller, operation, given, work).await
    }

    /// Does the work of an operation if the caller may ask for it, and logs the result.
    pub(crate) async fn checked<T, F: Future<Output = Result<T, Refusal>>>(
        &self,
        caller: &Caller,
        operation: &Operation,
        given: &Parameters,
        work: impl FnOnce(Option<Session>) -> F,
    ) -> Result<T, Refusal> {
        let session = operation.role.map(|_| self.identify(caller)).transpose()?;
        let user = session.as_ref().map(|session| session.name.clone());
        let allowed = session.as_ref().map_or(Ok(()), |session| self.authorise(session, operation, given));
        let answer = match allowed.and_then(|()| operation.check(given)) {
            Ok(()) => work(session).await,
            Err(refusal) => Err(refusal),
        };
        if let Some(user) = user {
            // The parameters of a session's own requests are secrets.
            let shown = operation.parameters().filter(|_| operation.kind != "Session");
            let shown: Parameters = shown
                .filter_map(|it| Some((it.name.into(), plinth_audit::shortened(given.get(it.name)?, 200))))
                .collect();
            let (parameters, result) =
                (json!(shown).to_string(), answer.as_ref().err().map_or("done", |refusal| &*refusal.code));
            // Pages ask for the cluster's state all the time, and that shows nobody's data.
            let is_denied = answer.as_ref().is_err_and(|refusal| refusal.status == http::StatusCode::FORBIDDEN);
            if operation.changes() || operation.role == Some(Role::Administrator) || is_denied {
                let refusal = answer.as_ref().err().map(ToString::to_string).unwrap_or_default();
                self.record(caller, &user, (operation.id, &parameters), &refusal);
            }
            let (operation, source, certificate) = (operation.id, caller.source, caller.certificate.as_deref());
            tracing::info!(event = "admin_request", user, %source, certificate, operation, parameters, result, "request");
        }
        answer
    }

    /// Returns whether the cluster's roles decide on an operation instead of the console's, which have no auditor.
    pub(crate) fn leaves_to_cluster(&self, id: &str) -> bool {
        ["audit", "compliance", "proposals", "reject_proposal"].contains(&id) && self.world.commands.has_roles()
    }

    fn authorise(&self, session: &Session, operation: &Operation, given: &Parameters) -> Result<(), Refusal> {
        match (session.stage, operation.work) {
            (Stage::Complete, _) | (_, Work::ShowSession | Work::SignOut) => {}
            (Stage::NeedsCode, Work::Prove) | (Stage::NeedsPassword, Work::ChangePassword) => {}
            (Stage::NeedsCode, _) => return Err(Refusal::denied("give your one-time code first")),
            (Stage::NeedsPassword, _) => return Err(Refusal::denied("choose a new password first")),
        }
        let is_staff = session.role != Role::Agency;
        let is_admitted = operation.admits(session.role) || is_staff && self.leaves_to_cluster(operation.id);
        if let Some(needed) = operation.role.filter(|_| !is_admitted) {
            return Err(Refusal::denied(format!("this needs the role {}", needed.name())));
        }
        match operation.confirmed().map(|name| text(given, name)) {
            _ if operation.needs_proof(given) && self.now_ms().abs_diff(session.proved_ms) > PROOF_MS_MAX => {
                Err(Refusal::denied(PROOF_NEEDED))
            }
            Some(target) if target != text(given, "confirm") => {
                Err(Refusal::invalid(format!("confirm must repeat {target}")))
            }
            _ => Ok(()),
        }
    }

    async fn carry_out(
        &self,
        caller: &Caller,
        session: Session,
        operation: &Operation,
        given: &Parameters,
    ) -> Result<Value, Refusal> {
        let code = text(given, "code");
        match operation.work {
            Work::Command(words, build) | Work::List(words, build) => {
                let request = build(&Given(given))?;
                let change = (operation.changes() && !words.is_empty()).then(|| operation.line(words, given));
                let because = Given(given).read_optional("because", plinth_admin::reason::any)?;
                let done = self.world.commands.run(&session.name, &*request, change, because).await;
                let mut answer = done.map_err(Refusal::of_command)?;
                // Operators' commands name accounts and keys.
                if let Some(before) = answer.get_mut("before").filter(|_| session.role < Role::Operator) {
                    before.take();
                }
                Ok(answer)
            }
            Work::Explain => {
                Ok(plinth_admin::explain::run(Some(code)).map_err(Refusal::of_command)?.untyped().answer.0)
            }
            Work::SignIn | Work::ShowSession => Ok(describe((String::new(), session))),
            Work::SignOut => {
                lock(&self.sessions).end(&caller.token);
                lock(&self.entrance).leave();
                Ok(describe((String::new(), session)))
            }
            Work::Prove => self.prove(caller, session, code).map(describe),
            Work::ChangePassword => self
                .change_password(caller, session, text(given, "password"), text(given, "new_password"))
                .await
                .map(describe),
            Work::Capacity => self.sample_capacity().await,
            Work::Traffic => {
                let period = Given(given).read_optional("period", Period::named)?.unwrap_or(Period::HOUR);
                Ok(document(lock(&self.traffic).answer(self.now_ms(), period, text(given, "node"))))
            }
            Work::Alerts => self.alerts().await.map(document),
            Work::ListRequests => self.list_requests(&session.name).await.map(document),
            Work::GrantRequest => self.grant_request(caller, &session.name, given).await.map(document),
            Work::DeclineRequest => self.decline_request(&session.name, given).await.map(document),
            Work::UseKey => {
                let key = ["access_key", "secret_key"].map(|name| text(given, name));
                self.use_key(caller, session, key).await.map(describe)
            }
            Work::S3(work) => self.ask_gateway(&session, work, given).await,
        }
    }

    /// Returns the gateway under the access key that a session uses.
    pub(crate) async fn key_of<'a>(&'a self, session: &'a Session) -> Result<&'a Objects, Refusal> {
        match (&session.key, session.role) {
            (Some(own), _) => Ok(&**own),
            // The console's key has rights that are not the agency's.
            (None, Role::Agency) => Err(Refusal::denied("give your access key first")),
            (None, _) => {
                // The gateway checks the person too, but only once it is upgraded.
                let gateway = self.gateway()?;
                self.world.commands.check_user(&session.name).await.map_err(Refusal::of_command)?;
                Ok(gateway)
            }
        }
    }

    async fn ask_gateway(&self, session: &Session, work: S3Work, given: &Parameters) -> Result<Value, Refusal> {
        // IAM refuses a parameter that it does not know, so its requests name no person.
        let iam = self.key_of(session).await?;
        let objects = iam.for_person(&session.name, session.key.is_some());
        let get = |name| text(given, name);
        let [bucket, prefix, key, version, rule] = ["bucket", "prefix", "key", "version", "rule"].map(get);
        match work {
            S3Work::ListBuckets => objects.buckets().await.map(document),
            S3Work::Agency(work) => self.serve_agency(session, work, given).await,
            S3Work::ListShares => iam.shares().await.map(document),
            S3Work::ShowUsage => iam.usage(get("month"), get("utc_offset")).await.map(document),
            S3Work::CreateBucket => objects.create_bucket(bucket).await.map(document),
            S3Work::DeleteBucket => objects.delete_bucket(bucket).await.map(document),
            S3Work::ShowSettings => objects.settings(bucket).await.map(document),
            S3Work::SetVersioning => objects.set_versioning(bucket, get("status")).await.map(document),
            S3Work::SetPolicy => objects.set_policy(bucket, get(DOCUMENT)).await.map(document),
            S3Work::AddRule => {
                let days = |name| Given(given).read_optional(name, str::parse);
                let expiry = Expiry { rule, prefix, days: days("days")?, noncurrent_days: days("noncurrent_days")? };
                objects.add_rule(bucket, &expiry).await.map(document)
            }
            S3Work::RemoveRule => objects.remove_rule(bucket, rule).await.map(document),
            S3Work::ListObjects => objects.list(bucket, prefix, get("after")).await.map(document),
            S3Work::ListVersions => {
                objects.versions(bucket, prefix, ["after_key", "after_version"].map(get)).await.map(document)
            }
            S3Work::ShowObject => objects.details(bucket, [key, version]).await.map(document),
            S3Work::Preview => objects.preview(bucket, [key, version]).await.map(document),
            S3Work::ListTables => objects.tables(bucket).await.map(document),
            S3Work::ShowTable => objects.table(bucket, get("name")).await.map(document),
            S3Work::Transfer => Err(Refusal::invalid("only a browser transfers files: programs sign a link")),
            S3Work::DeleteObject => objects.delete(bucket, key, version).await.map(document),
            S3Work::SignLink => objects.link(bucket, [key, version], get("method"), self.now_ms()).map(document),
            S3Work::SignForm => {
                objects.form(bucket, prefix, &format!("{}/uploaded", self.settings.url), self.now_ms()).map(document)
            }
        }
    }

    async fn alerts(&self) -> Result<AlertList, Refusal> {
        let Some(endpoint) = &self.settings.alertmanager else {
            return Ok(AlertList { configured: false, items: Vec::new() });
        };
        let url = format!("{}/api/v2/alerts?filter=alertname%3D~%22Plinth.*%22", endpoint.url.trim_end_matches('/'));
        let failed = |error: &dyn std::fmt::Display| Refusal::unavailable(format!("Alertmanager: {error}"));
        let request = http::Request::get(url).body(Bytes::new()).map_err(|error| failed(&error))?;
        let body = plinth_remote::connection::fetch(request, self.alertmanager.as_ref(), ALERTS_TIME_MAX).await;
        let alerts: Vec<Value> =
            serde_json::from_slice(&body.map_err(|error| failed(&error))?).map_err(|error| failed(&error))?;
        let item = |alert: &Value| {
            let field = |pointer| alert.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned();
            Alert {
                name: field("/labels/alertname"),
                severity: field("/labels/severity"),
                code: field("/labels/code"),
                summary: field("/annotations/summary"),
                state: field("/status/state"),
                since: field("/startsAt"),
            }
        };
        Ok(AlertList { configured: true, items: alerts.iter().map(item).collect() })
    }
}

fn document(answer: impl plinth_diagnostics::answer::Answer) -> Value {
    Document::of(&answer).0
}

fn describe((token, session): (String, Session)) -> Value {
    let needs = match session.stage {
        Stage::NeedsCode => Some("code"),
        Stage::NeedsPassword => Some("password"),
        Stage::Complete if session.role == Role::Agency && session.key.is_none() => Some("key"),
        Stage::Complete => None,
    };
    document(answers::Session {
        name: session.name,
        role: session.role,
        needs,
        token: Some(token).filter(|it| !it.is_empty()),
        idle_seconds: session.idle_ms / 1000,
        ends: Time(session.begun_ms + LIFE_MS),
    })
}

/// Leaves the wanted items of a list, and returns how many of them have the text.
fn cut(list: &mut Value, given: &Parameters) -> Result<usize, Refusal> {
    let number = |name, otherwise| match text(given, name) {
        "" => Ok(otherwise),
        digits => digits.parse::<usize>().map_err(|_| Refusal::invalid(format!("{name} is a number"))),
    };
    let (offset, limit, wanted) = (number("offset", 0)?, number("limit", usize::MAX)?, text(given, "contains"));
    let Some(items) = list["items"].as_array_mut() else { return Ok(0) };
    let names = ["name", "access_key", "job", "plan", "bucket", "receiver"];
    items.retain(|item| {
        wanted.is_empty() || names.iter().any(|field| item[field].as_str().is_some_and(|it| it.contains(wanted)))
    });
    let total = items.len();
    items.drain(..offset.min(total));
    items.truncate(limit);
    Ok(total)
}
