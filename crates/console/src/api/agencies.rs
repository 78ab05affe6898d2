//! Carries out the operations that an agency has under its own access key, other than those on buckets.

use super::{document, text};
use crate::console::Console;
use crate::operations::{AgencyWork, Parameters};
use crate::refusal::Refusal;
use crate::sessions::Session;
use serde_json::Value;

/// Returns a time as IAM takes it. A day in UTC gets the time of day `clock`.
pub(super) fn moment(text: &str, clock: &str) -> String {
    if text.len() == "2031-05-04".len() { format!("{text}T{clock}Z") } else { text.into() }
}

impl Console {
    pub(super) async fn serve_agency(
        &self,
        session: &Session,
        work: AgencyWork,
        given: &Parameters,
    ) -> Result<Value, Refusal> {
        // Under the console's key, an administrator could make a lasting key without a second person.
        let own = session.key.as_deref().ok_or_else(|| Refusal::conflict("give your own access key first"))?;
        let get = |name| text(given, name);
        match work {
            AgencyWork::ListUsers => own.users().await.map(document),
            AgencyWork::ShowUser => own.user(get("name")).await.map(document),
            AgencyWork::ChangeUser(action) => {
                let more = [("AccessKeyId", get("id")), ("PolicyArn", get("policy")), ("Status", get("status"))];
                own.change_user(action, get("name"), &more).await.map(document)
            }
            AgencyWork::SearchTrail => {
                let (since, until) = (moment(get("since"), "00:00:00"), moment(get("until"), "23:59:59.999"));
                let wanted = [
                    ("Actor", get("actor")),
                    ("EventName", get("action")),
                    ("ResourcePrefix", get("prefix")),
                    ("StartTime", since.as_str()),
                    ("EndTime", until.as_str()),
                ];
                own.audit_records(&wanted).await.map(document)
            }
            AgencyWork::ListRequests => self.own_requests(own).await.map(document),
            AgencyWork::Ask(operation) => self.add_request(&session.name, own, operation, given).await.map(document),
            AgencyWork::WithdrawRequest => self.withdraw_request(&session.name, own, get("id")).await.map(document),
        }
    }
}
