//! The requests of agencies for a share, a label or an erasure, in the file `requests.json`.
//!
//! A request is an operation of the API with its parameters. It gives no right: an officer who grants it calls that
//! operation, under the officer's own role and with its second person.

use super::agencies::moment;
use super::text;
use crate::answers::{AgencyRequest, AgencyRequestList, OwnBucketList, RequestState};
use crate::console::{Caller, Console, in_file};
use crate::env::time_text;
use crate::objects::Objects;
use crate::operations::{Given, Operation, Parameters, Work};
use crate::refusal::Refusal;
use plinth_admin::bucket::requests::ListBuckets;
use plinth_protocol::meta::JOB_TEXT_BYTES_MAX;
use plinth_protocol::object::{KEY_BYTES_MAX, check_key};
use plinth_remote::parse_date;
use plinth_transport::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The version of the file.
const VERSION: u32 = 1;
/// Requests in the file. The oldest decided one gives way to a new one.
const REQUESTS_MAX: usize = 1_000;
/// Open requests of one account.
const OPEN_OF_ACCOUNT_MAX: usize = 20;
/// Bytes of a request's parameters, as JSON.
const PARAMETERS_BYTES_MAX: usize = 4 << 10;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Requests {
    version: u32,
    /// The oldest first. The newest never gives way, so no id returns.
    items: Vec<AgencyRequest>,
}

impl Requests {
    fn add(&mut self, mut request: AgencyRequest) -> Result<AgencyRequest, Refusal> {
        let own = self.items.iter().filter(|it| it.state == RequestState::Open && it.account == request.account);
        if own.count() >= OPEN_OF_ACCOUNT_MAX {
            return Err(Refusal::conflict(format!("{OPEN_OF_ACCOUNT_MAX} requests of your account are open already")));
        }
        request.id = self.items.last().map_or(1, |last| last.id + 1);
        if self.items.len() >= REQUESTS_MAX {
            let oldest = self.items.iter().position(|it| it.state != RequestState::Open);
            self.items.remove(oldest.ok_or_else(|| Refusal::conflict("too many requests wait for the officers"))?);
        }
        self.items.push(request.clone());
        Ok(request)
    }

    fn open(&mut self, id: &str) -> Result<&mut AgencyRequest, Refusal> {
        match self.items.iter_mut().find(|it| it.id.to_string() == id) {
            Some(request) if request.state == RequestState::Open => Ok(request),
            Some(request) if request.state == RequestState::Withdrawn => {
                Err(Refusal::conflict(format!("request {id} was withdrawn")))
            }
            Some(_) => Err(Refusal::conflict(format!("request {id} is decided already"))),
            None => Err(Refusal::not_found(format!("there is no request {id}"))),
        }
    }
}

/// Returns whether a bucket is the one that a request was made for. Names of buckets and accounts can be used again.
fn is_about(request: &AgencyRequest, [account, bucket, created]: [&str; 3]) -> bool {
    let second = |time: &str| parse_date(time).map(|milliseconds| milliseconds / 1000);
    request.account == account
        && request.bucket == bucket
        && second(created).is_some_and(|created| Some(created) == second(&request.bucket_created))
}

fn is_own(request: &AgencyRequest, own: &OwnBucketList) -> bool {
    own.items.iter().any(|it| is_about(request, [&own.account, &it.name, it.created.as_deref().unwrap_or_default()]))
}

/// Refuses values with which the operation could never succeed.
fn check(operation: &Operation, given: &Parameters, now_ms: u64) -> Result<(), Refusal> {
    if let Work::Command(_, build) = operation.work {
        build(&Given(given))?;
    }
    let is_to_come = |until: &str| parse_date(&moment(until, "23:59:59")).is_some_and(|until_ms| until_ms > now_ms);
    Err(Refusal::invalid(match () {
        () if given.get("until").is_some_and(|until| !is_to_come(until)) => {
            "until is a day that has not passed, such as 2031-05-04".to_owned()
        }
        () if given.get("key").is_some_and(|key| check_key(key).is_err()) => {
            format!("a key or a prefix has 1 to {KEY_BYTES_MAX} bytes")
        }
        () if text(given, "reason").len() > JOB_TEXT_BYTES_MAX => {
            format!("a reason has at most {JOB_TEXT_BYTES_MAX} bytes")
        }
        () if json!(given).to_string().len() > PARAMETERS_BYTES_MAX => {
            format!("the request is too long: it may have {PARAMETERS_BYTES_MAX} bytes")
        }
        () => return Ok(()),
    }))
}

impl Console {
    /// Shows `change` all requests, and returns its result once what it has changed is durable.
    fn update_requests<T>(&self, change: impl FnOnce(&mut Requests) -> Result<T, Refusal>) -> Result<T, Refusal> {
        let (file, mut change) = (self.settings.data.join("requests.json"), Some(change));
        let mut result = Err(Refusal::unavailable("the console's requests.json is damaged, or of a newer version"));
        let updated = self.world.files.update(&file, &mut |text| {
            let none = Requests { version: VERSION, items: Vec::new() };
            let mut all = if text.is_empty() { none } else { serde_json::from_str(text).ok()? };
            let before = (all.version == VERSION).then(|| all.clone())?;
            result = change.take()?(&mut all);
            (all != before).then(|| format!("{:#}\n", json!(all)))
        });
        in_file(&file, updated).map_err(Refusal::unavailable).and(result)
    }

    /// Returns the open requests, then the others, each with the newest first.
    fn all_requests(&self) -> Result<Vec<AgencyRequest>, Refusal> {
        let mut items = self.update_requests(|all| Ok(all.items.clone()))?;
        items.sort_by_key(|it| (it.state != RequestState::Open, std::cmp::Reverse(it.id)));
        Ok(items)
    }

    /// Returns the requests about the buckets that the gateway lists for a key.
    pub(super) async fn own_requests(&self, key: &Objects) -> Result<AgencyRequestList, Refusal> {
        let own = key.buckets().await?;
        Ok(AgencyRequestList { items: self.all_requests()?.into_iter().filter(|it| is_own(it, &own)).collect() })
    }

    /// Keeps a request for an operation, if the gateway lists its bucket for the person's key.
    pub(super) async fn add_request(
        &self,
        person: &str,
        key: &Objects,
        operation: &str,
        given: &Parameters,
    ) -> Result<AgencyRequest, Refusal> {
        check(Operation::named(operation).expect("the table names its own rows"), given, self.now_ms())?;
        let own = key.buckets().await?;
        let bucket = own.items.into_iter().find(|it| it.name == text(given, "bucket"));
        let bucket = bucket.ok_or_else(|| Refusal::not_found("your account has no such bucket"))?;
        let request = AgencyRequest {
            id: 0,
            account: own.account,
            bucket: bucket.name,
            bucket_created: bucket.created.unwrap_or_default(),
            operation: operation.into(),
            parameters: given.clone(),
            by: person.into(),
            asked: time_text(self.now_ms()),
            state: RequestState::Open,
            decided_by: None,
            note: String::new(),
        };
        self.update_requests(|all| all.add(request))
    }

    /// Closes a request for its sender. A colleague's key may list the bucket without any other right in it.
    pub(super) async fn withdraw_request(
        &self,
        person: &str,
        key: &Objects,
        id: &str,
    ) -> Result<AgencyRequest, Refusal> {
        if !self.own_requests(key).await?.items.iter().any(|it| it.id.to_string() == id && it.by == person) {
            return Err(Refusal::not_found(format!("you have sent no request {id}")));
        }
        let _turn = self.deciding.lock().await;
        self.decide(id, person, RequestState::Withdrawn, String::new())
    }

    /// Lists all buckets as an officer. That fails once the cluster has withdrawn the person's access.
    async fn buckets_for(&self, officer: &str) -> Result<Value, Refusal> {
        self.world.commands.run(officer, &ListBuckets, None, None).await.map_err(Refusal::of_command)
    }

    pub(super) async fn list_requests(&self, officer: &str) -> Result<AgencyRequestList, Refusal> {
        self.buckets_for(officer).await?;
        Ok(AgencyRequestList { items: self.all_requests()? })
    }

    fn decide(&self, id: &str, person: &str, state: RequestState, note: String) -> Result<AgencyRequest, Refusal> {
        self.update_requests(|all| {
            let request = all.open(id)?;
            (request.state, request.decided_by, request.note) = (state, Some(person.into()), note);
            Ok(request.clone())
        })
    }

    pub(super) async fn decline_request(&self, officer: &str, given: &Parameters) -> Result<AgencyRequest, Refusal> {
        let reason = plinth_admin::sharing::requests::words(text(given, "reason"));
        let reason = reason.map_err(|why| Refusal::invalid(format!("reason: {why}")))?;
        self.buckets_for(officer).await?;
        let _turn = self.deciding.lock().await;
        self.decide(text(given, "id"), officer, RequestState::Declined, reason)
    }

    /// Calls a request's operation as the officer. The future is boxed because [`Console::call`] calls itself here.
    pub(super) fn grant_request<'a>(
        &'a self,
        caller: &'a Caller,
        officer: &'a str,
        given: &'a Parameters,
    ) -> BoxFuture<'a, Result<AgencyRequest, Refusal>> {
        Box::pin(async move {
            let (id, _turn) = (text(given, "id"), self.deciding.lock().await);
            let request = self.update_requests(|all| all.open(id).cloned())?;
            if request.bucket != text(given, "bucket") {
                return Err(Refusal::invalid(format!("request {id} is about another bucket")));
            }
            let buckets = self.buckets_for(officer).await?;
            let is_unchanged = buckets["items"].as_array().into_iter().flatten().any(|it| {
                is_about(&request, ["owner", "name", "created"].map(|name| it[name].as_str().unwrap_or_default()))
            });
            if !is_unchanged {
                return Err(Refusal::conflict("the bucket that the agency has named is gone: decline the request"));
            }
            let operation = Operation::named(&request.operation);
            let operation = operation.ok_or_else(|| Refusal::conflict("a newer console has taken this request"))?;
            let mut parameters = request.parameters;
            parameters.insert("because".into(), format!("request {id} of {} for {}", request.by, request.account));
            parameters.extend(operation.confirmed().map(|_| ("confirm".to_owned(), request.bucket)));
            let made = match self.call(caller, operation, &parameters).await?.value["id"].take() {
                Value::String(id) => id,
                Value::Null => String::new(),
                number => number.to_string(),
            };
            self.decide(id, officer, RequestState::Granted, made).map_err(|refusal| {
                Refusal::unavailable(format!("it is carried out, but the request stays open: {}", refusal.message))
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CREATED: &str = "2031-05-04T09:30:00.000Z";

    fn request(account: &str) -> AgencyRequest {
        let request = json!({"id": 0, "account": account, "bucket": "lake", "bucket_created": CREATED, "operation": "",
            "parameters": {}, "by": "lan", "asked": "", "state": "OPEN", "decided_by": null, "note": ""});
        serde_json::from_value(request).unwrap()
    }

    #[test]
    fn the_list_is_bounded_and_only_a_decided_request_gives_way() {
        let mut all = Requests { version: VERSION, items: Vec::new() };
        for number in 0..REQUESTS_MAX {
            assert!(all.add(request(&(number / OPEN_OF_ACCOUNT_MAX).to_string())).is_ok());
        }
        assert!(all.add(request("new")).is_err());
        all.open("1000").unwrap().state = RequestState::Declined;
        assert!(all.open("1000").is_err() && all.add(request("0")).is_err());
        assert_eq!((all.add(request("new")).unwrap().id, all.items.len(), all.items[0].id), (1001, REQUESTS_MAX, 1));
    }

    #[test]
    fn a_request_does_not_pass_to_a_new_bucket_of_the_same_name() {
        assert!(is_about(&request("a"), ["a", "lake", "2031-05-04T09:30:00Z"]));
        for other in [["b", "lake", CREATED], ["a", "pond", CREATED], ["a", "lake", "2031-05-04T09:30:01Z"]] {
            assert!(!is_about(&request("a"), other), "{other:?}");
        }
    }
}
