//! The users, keys and audit records of an access key's account, by the gateway's IAM API under that key.

use super::sharing::{text, time, unreadable};
use super::{Objects, with_given};
use crate::answers::{OwnKey, OwnPolicy, OwnUser, OwnUserChange, OwnUserItem, OwnUserList};
use crate::refusal::Refusal;
use plinth_admin::security::audit::answers::{AuditRecord, AuditRecords};
use plinth_remote::Request;
use plinth_remote::xml::Element;

/// Items in one answer of the gateway, which has a lower limit for audit records.
const PAGE_ITEMS_MAX: &str = "1000";

fn record(it: &Element) -> AuditRecord {
    AuditRecord {
        time: text(it, "Time"),
        actor: text(it, "Actor"),
        on_behalf_of: text(it, "OnBehalfOf"),
        access_key: text(it, "AccessKeyId"),
        address: text(it, "Address"),
        action: text(it, "EventName"),
        resource: text(it, "Resource"),
        source: text(it, "Source"),
        version: text(it, "VersionId"),
        share: text(it, "ShareId"),
        outcome: text(it, "Outcome"),
        error: text(it, "Error"),
        request_id: text(it, "RequestId"),
        detail: text(it, "Detail"),
        approved_by: text(it, "ApprovedBy"),
        is_doubtful: it.text_of("IsDoubtful") == Some("true"),
        ..AuditRecord::default()
    }
}

fn key(it: &Element) -> OwnKey {
    OwnKey { access_key: text(it, "AccessKeyId"), status: text(it, "Status"), expires: time(it, "ExpirationDate") }
}

fn attached_policy(it: &Element) -> OwnPolicy {
    OwnPolicy { name: text(it, "PolicyName"), arn: text(it, "PolicyArn") }
}

fn policy(it: &Element) -> OwnPolicy {
    OwnPolicy { name: text(it, "PolicyName"), arn: text(it, "Arn") }
}

fn user(it: &Element) -> OwnUserItem {
    OwnUserItem { name: text(it, "UserName"), status: text(it, "Status"), created: time(it, "CreateDate") }
}

impl Objects {
    /// Reads all pages of the `list` in the answers of an action, about one user unless that name is empty.
    async fn members<T>(&self, [action, list, user]: [&str; 3], read: fn(&Element) -> T) -> Result<Vec<T>, Refusal> {
        let (mut items, mut marker) = (Vec::new(), String::new());
        loop {
            let given = [("UserName", user), ("MaxItems", PAGE_ITEMS_MAX), ("Marker", marker.as_str())];
            let answer = self.document(with_given(Request::iam(action), &given), &format!("{action}Response")).await?;
            let result = answer.child(&format!("{action}Result")).ok_or_else(unreadable)?;
            items.extend(result.all(list).flat_map(|list| list.all("member")).map(read));
            match text(result, "Marker") {
                next if next > marker => marker = next,
                _ => return Ok(items),
            }
        }
    }

    /// Lists the account's users.
    pub async fn users(&self) -> Result<OwnUserList, Refusal> {
        Ok(OwnUserList { items: self.members(["ListUsers", "Users", ""], user).await? })
    }

    /// Returns a user's keys and managed policies.
    pub async fn user(&self, name: &str) -> Result<OwnUser, Refusal> {
        let keys = self.members(["ListAccessKeys", "AccessKeyMetadata", name], key).await?;
        let policies = self.members(["ListAttachedUserPolicies", "AttachedPolicies", name], attached_policy).await?;
        let mut attachable = self.members(["ListPolicies", "Policies", ""], policy).await?;
        attachable.retain(|it| policies.iter().all(|attached| attached.arn != it.arn));
        Ok(OwnUser { name: name.into(), keys, policies, attachable })
    }

    /// Sends an action that changes a user. The gateway takes it as a GET, which is sent only once.
    pub async fn change_user(
        &self,
        action: &str,
        name: &str,
        given: &[(&str, &str)],
    ) -> Result<OwnUserChange, Refusal> {
        // Without a name, IAM would change the keys of the caller.
        if name.is_empty() {
            return Err(Refusal::invalid("name a user"));
        }
        let request = with_given(Request::iam(action).query("UserName", name), given);
        let answer = self.document(request, &format!("{action}Response")).await?;
        let made = answer.child("CreateAccessKeyResult").and_then(|result| result.child("AccessKey"));
        let [access_key, secret_key] = ["AccessKeyId", "SecretAccessKey"].map(|name| made.map(|it| text(it, name)));
        Ok(OwnUserChange { name: name.into(), access_key, secret_key })
    }

    /// Returns the account's latest audit records that match the parameters of LookupAuditRecords, the oldest first.
    pub async fn audit_records(&self, given: &[(&str, &str)]) -> Result<AuditRecords, Refusal> {
        let request = with_given(Request::iam("LookupAuditRecords").query("MaxItems", PAGE_ITEMS_MAX), given);
        let answer = self.document(request, "LookupAuditRecordsResponse").await?;
        let result = answer.child("LookupAuditRecordsResult").ok_or_else(unreadable)?;
        let mut items: Vec<AuditRecord> = result.all("Records").flat_map(|all| all.all("member")).map(record).collect();
        items.reverse();
        let holds = |name: &str| result.text_of(name) == Some("true");
        let silent =
            Vec::from_iter((!holds("IsComplete")).then(|| "a node has not answered, or records are lost".to_owned()));
        Ok(AuditRecords { items, is_cut: holds("IsTruncated"), silent })
    }
}
