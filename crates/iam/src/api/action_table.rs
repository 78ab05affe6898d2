//! The table of all IAM API actions. Each row has the required permission, the resource, the handler and the
//! parameters.

use plinth_protocol::iam::Edit;

use super::call::On::{Account, KeyHolder, New, Source, The, UserOrAccount, UserOrCaller};
use super::call::{Call, Made, On};
use super::error::ApiResult;
use super::named::Kind::{Group, Policy, Provider, Role, ServiceAccount, User};
use super::value::Value;
use super::{access_keys, identities, permissions, policies, providers, sharing, simulation, summary, tags};
use crate::policy::Action;
use Run::{Change, Make, Read};

/// A row of the table.
pub struct Operation {
    /// The permission, whose name is also the action's.
    pub action: Action,
    pub(super) on: On,
    pub(super) run: Run,
    /// Those beside the resource's. A word in upper case stands for several.
    parameters: &'static str,
}

pub(super) enum Run {
    Read(fn(&Call<'_>) -> ApiResult<Value>),
    /// A change without a result.
    Change(fn(&Call<'_>) -> ApiResult<Vec<Edit>>),
    Make(fn(&Call<'_>) -> Made),
}

impl Operation {
    /// Returns the value of the parameter `Action`.
    pub fn name(&self) -> &'static str {
        self.action.name().trim_start_matches("iam:")
    }

    /// Returns the kind of the resource, as docs/iam.md names it.
    pub fn resource(&self) -> &'static str {
        match self.on {
            Account => "*",
            The(ServiceAccount) | UserOrCaller | KeyHolder => "user",
            The(kind) | New(kind) => kind.words().in_arn,
            UserOrAccount => "user or *",
            Source => "user, group or role",
        }
    }

    /// Returns all parameters that the action takes. `[]` stands for the members of a list.
    pub fn parameters(&self) -> Vec<&'static str> {
        let mut all = match self.on {
            Account => Vec::new(),
            The(kind) => vec![kind.parameter()],
            New(kind) => vec![kind.words().name],
            UserOrAccount | UserOrCaller => vec!["UserName"],
            KeyHolder => vec!["AccessKeyId"],
            Source => vec!["PolicySourceArn"],
        };
        for word in self.parameters.split_whitespace() {
            match word {
                "PAGE" => all.extend(["Marker", "MaxItems"]),
                "TAGS" => all.extend(["Tags[].Key", "Tags[].Value"]),
                "SIMULATION" => all.extend([
                    "PolicyInputList[]",
                    "PermissionsBoundaryPolicyInputList[]",
                    "ActionNames[]",
                    "ResourceArns[]",
                    "ResourcePolicy",
                    "ContextEntries[].ContextKeyName",
                    "ContextEntries[].ContextKeyType",
                    "ContextEntries[].ContextKeyValues[]",
                ]),
                name => all.push(name),
            }
        }
        all
    }
}

macro_rules! table {
    ($($action:ident: $on:expr, $run:expr $(, $parameters:literal)?;)*) => {
        /// The actions of the IAM API.
        pub static OPERATIONS: &[Operation] =
            &[$(Operation { action: Action::$action, on: $on, run: $run, parameters: concat!($($parameters)?) },)*];
    };
}

table! {
    // Sharing and usage
    ListShares: Account, Read(sharing::list_shares), "PAGE";
    GetAccountUsage: Account, Read(sharing::usage), "Month UtcOffset";
    LookupAuditRecords: Account, Read(sharing::usage), "StartTime EndTime ResourcePrefix Actor EventName PAGE";
    // Users
    CreateUser: New(User), Make(identities::create_user), "Path PermissionsBoundary TAGS";
    GetUser: UserOrCaller, Read(identities::get_user);
    ListUsers: Account, Read(identities::list_users), "PathPrefix PAGE";
    UpdateUser: The(User), Change(identities::rename), "NewUserName NewPath";
    UpdateUserStatus: The(User), Change(identities::update_user_status), "Status";
    RevokeUserSessions: The(User), Change(identities::revoke_sessions);
    DeleteUser: The(User), Change(identities::delete);
    // Groups
    CreateGroup: New(Group), Make(identities::create_group), "Path";
    GetGroup: The(Group), Read(identities::get_group), "PAGE";
    ListGroups: Account, Read(identities::list_groups), "PathPrefix PAGE";
    ListGroupsForUser: The(User), Read(identities::list_groups_for_user), "PAGE";
    UpdateGroup: The(Group), Change(identities::rename), "NewGroupName NewPath";
    AddUserToGroup: The(Group), Change(|call| identities::set_membership(call, true)), "UserName";
    RemoveUserFromGroup: The(Group), Change(|call| identities::set_membership(call, false)), "UserName";
    DeleteGroup: The(Group), Change(identities::delete);
    // Roles
    CreateRole: New(Role), Make(identities::create_role),
        "Path AssumeRolePolicyDocument Description MaxSessionDuration PermissionsBoundary TAGS";
    GetRole: The(Role), Read(identities::get);
    ListRoles: Account, Read(identities::list_roles), "PathPrefix PAGE";
    UpdateRole: The(Role), Make(identities::update_role), "Description MaxSessionDuration";
    UpdateRoleDescription: The(Role), Make(identities::update_role_description), "Description";
    UpdateAssumeRolePolicy: The(Role), Change(identities::update_trust), "PolicyDocument";
    RevokeRoleSessions: The(Role), Change(identities::revoke_sessions);
    DeleteRole: The(Role), Change(identities::delete);
    // Service accounts
    CreateServiceAccount: The(User), Make(identities::create_service_account),
        "ServiceAccountName PolicyDocument Description";
    GetServiceAccount: The(ServiceAccount), Read(identities::get);
    ListServiceAccounts: UserOrAccount, Read(identities::list_service_accounts), "PAGE";
    UpdateServiceAccount: The(ServiceAccount), Change(identities::update_service_account), "PolicyDocument Description";
    DeleteServiceAccount: The(ServiceAccount), Change(identities::delete);
    // Access keys
    CreateAccessKey: UserOrCaller, Make(access_keys::create), "ServiceAccountName Description DurationSeconds";
    ListAccessKeys: UserOrCaller, Read(access_keys::list), "ServiceAccountName PAGE";
    UpdateAccessKey: UserOrCaller, Change(access_keys::update), "ServiceAccountName AccessKeyId Status";
    DeleteAccessKey: UserOrCaller, Change(access_keys::delete), "ServiceAccountName AccessKeyId";
    GetAccessKeyLastUsed: KeyHolder, Read(access_keys::last_used);
    // Managed policies
    CreatePolicy: New(Policy), Make(policies::create), "Path PolicyDocument Description TAGS";
    GetPolicy: The(Policy), Read(policies::get);
    ListPolicies: Account, Read(policies::list), "Scope OnlyAttached PathPrefix PolicyUsageFilter PAGE";
    ListEntitiesForPolicy: The(Policy), Read(policies::list_entities), "EntityFilter PathPrefix PolicyUsageFilter PAGE";
    DeletePolicy: The(Policy), Change(policies::delete);
    CreatePolicyVersion: The(Policy), Make(policies::create_version), "PolicyDocument SetAsDefault";
    GetPolicyVersion: The(Policy), Read(policies::get_version), "VersionId";
    ListPolicyVersions: The(Policy), Read(policies::list_versions), "PAGE";
    SetDefaultPolicyVersion: The(Policy), Change(policies::set_default_version), "VersionId";
    DeletePolicyVersion: The(Policy), Change(policies::delete_version), "VersionId";
    // The policies of identities
    PutUserPolicy: The(User), Change(permissions::put_inline), "PolicyName PolicyDocument";
    GetUserPolicy: The(User), Read(permissions::get_inline), "PolicyName";
    ListUserPolicies: The(User), Read(permissions::list_inline), "PAGE";
    DeleteUserPolicy: The(User), Change(permissions::delete_inline), "PolicyName";
    AttachUserPolicy: The(User), Change(permissions::attach), "PolicyArn";
    ListAttachedUserPolicies: The(User), Read(permissions::list_attached), "PathPrefix PAGE";
    DetachUserPolicy: The(User), Change(permissions::detach), "PolicyArn";
    PutUserPermissionsBoundary: The(User), Change(permissions::put_boundary), "PermissionsBoundary";
    DeleteUserPermissionsBoundary: The(User), Change(permissions::delete_boundary);
    PutGroupPolicy: The(Group), Change(permissions::put_inline), "PolicyName PolicyDocument";
    GetGroupPolicy: The(Group), Read(permissions::get_inline), "PolicyName";
    ListGroupPolicies: The(Group), Read(permissions::list_inline), "PAGE";
    DeleteGroupPolicy: The(Group), Change(permissions::delete_inline), "PolicyName";
    AttachGroupPolicy: The(Group), Change(permissions::attach), "PolicyArn";
    ListAttachedGroupPolicies: The(Group), Read(permissions::list_attached), "PathPrefix PAGE";
    DetachGroupPolicy: The(Group), Change(permissions::detach), "PolicyArn";
    PutRolePolicy: The(Role), Change(permissions::put_inline), "PolicyName PolicyDocument";
    GetRolePolicy: The(Role), Read(permissions::get_inline), "PolicyName";
    ListRolePolicies: The(Role), Read(permissions::list_inline), "PAGE";
    DeleteRolePolicy: The(Role), Change(permissions::delete_inline), "PolicyName";
    AttachRolePolicy: The(Role), Change(permissions::attach), "PolicyArn";
    ListAttachedRolePolicies: The(Role), Read(permissions::list_attached), "PathPrefix PAGE";
    DetachRolePolicy: The(Role), Change(permissions::detach), "PolicyArn";
    PutRolePermissionsBoundary: The(Role), Change(permissions::put_boundary), "PermissionsBoundary";
    DeleteRolePermissionsBoundary: The(Role), Change(permissions::delete_boundary);
    // OpenID Connect providers
    CreateOpenIDConnectProvider: New(Provider), Make(providers::create), "ClientIDList[] ThumbprintList[] TAGS";
    GetOpenIDConnectProvider: The(Provider), Read(providers::get);
    ListOpenIDConnectProviders: Account, Read(providers::list);
    AddClientIDToOpenIDConnectProvider: The(Provider), Change(providers::add_client), "ClientID";
    RemoveClientIDFromOpenIDConnectProvider: The(Provider), Change(providers::remove_client), "ClientID";
    UpdateOpenIDConnectProviderThumbprint: The(Provider), Change(providers::update_thumbprints), "ThumbprintList[]";
    DeleteOpenIDConnectProvider: The(Provider), Change(providers::delete);
    // Tags
    TagUser: The(User), Change(tags::change), "TAGS";
    UntagUser: The(User), Change(tags::change), "TagKeys[]";
    ListUserTags: The(User), Read(tags::list), "PAGE";
    TagRole: The(Role), Change(tags::change), "TAGS";
    UntagRole: The(Role), Change(tags::change), "TagKeys[]";
    ListRoleTags: The(Role), Read(tags::list), "PAGE";
    TagPolicy: The(Policy), Change(tags::change), "TAGS";
    UntagPolicy: The(Policy), Change(tags::change), "TagKeys[]";
    ListPolicyTags: The(Policy), Read(tags::list), "PAGE";
    TagOpenIDConnectProvider: The(Provider), Change(tags::change), "TAGS";
    UntagOpenIDConnectProvider: The(Provider), Change(tags::change), "TagKeys[]";
    ListOpenIDConnectProviderTags: The(Provider), Read(tags::list), "PAGE";
    // Simulation
    SimulatePrincipalPolicy: Source, Read(simulation::simulate), "SIMULATION PAGE";
    SimulateCustomPolicy: Account, Read(simulation::simulate), "SIMULATION PAGE";
    GetContextKeysForPrincipalPolicy: Source, Read(simulation::context_keys), "PolicyInputList[]";
    GetContextKeysForCustomPolicy: Account, Read(simulation::context_keys), "PolicyInputList[]";
    // The account
    GetAccountSummary: Account, Read(summary::get);
    ListAccountAliases: Account, Read(summary::aliases), "PAGE";
    // What no identity has
    ListInstanceProfilesForRole: The(Role), Read(|call| summary::none(call, "InstanceProfiles")), "PAGE";
    ListMFADevices: UserOrCaller, Read(|call| summary::none(call, "MFADevices")), "PAGE";
    ListVirtualMFADevices: Account, Read(|call| summary::none(call, "VirtualMFADevices")), "AssignmentStatus PAGE";
    ListSSHPublicKeys: UserOrCaller, Read(|call| summary::none(call, "SSHPublicKeys")), "PAGE";
    ListSigningCertificates: UserOrCaller, Read(|call| summary::none(call, "Certificates")), "PAGE";
    ListServiceSpecificCredentials: UserOrCaller, Read(|call| summary::none(call, "ServiceSpecificCredentials")),
        "ServiceName PAGE";
    GetLoginProfile: The(User), Read(summary::no_login_profile);
    DeleteLoginProfile: The(User), Read(summary::no_login_profile);
}
