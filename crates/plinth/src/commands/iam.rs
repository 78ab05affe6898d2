//! The commands for accounts and their users, groups, roles, policies and keys.

use super::invocation::commands;
use plinth_admin::iam::requests::{
    AddMembers, AttachPolicy, ClearLockout, CreateAccount, CreateGroup, CreateKey, CreatePolicy, CreateProvider,
    CreateRole, CreateServiceAccount, CreateUser, DeleteAccount, DeleteGroup, DeletePolicy, DeleteProvider, DeleteRole,
    DeleteServiceAccount, DeleteUser, DetachPolicy, DisableKey, DisableUser, EnableKey, EnableUser, ImportKey,
    ListAccounts, ListGroups, ListKeys, ListLockouts, ListPolicies, ListProviders, ListRoles, ListServiceAccounts,
    ListSessionKeys, ListUsers, RemoveMembers, ResumeAccount, RevokeAccountSessions, RevokeKey, RevokeRoleSessions,
    RevokeSessionKey, RevokeUserSessions, RotateKey, RotateSessionKey, SetAccount, SetProvider, SetRole,
    SetServiceAccount, SetUser, ShowAccount, ShowGroup, ShowPolicy, ShowProvider, ShowRole, ShowServiceAccount,
    ShowUser, SimulatePolicy, SuspendAccount, UpdatePolicy,
};

commands! {
    /// Commands for the keys that sign session tokens.
    pub enum SessionKeyCommand {
        /// Lists the keys that sign session tokens. The first session creates one.
        List(ListSessionKeys),
        /// Creates the key that signs from now on, and removes keys that were replaced more than a day ago.
        Rotate(RotateSessionKey),
        /// Removes a key, and so ends all sessions that it has signed.
        Revoke(RevokeSessionKey),
    }

    /// Commands for lockouts.
    pub enum LockoutCommand {
        /// Lists which access keys are locked for which addresses, and until when.
        List(ListLockouts),
        /// Clears the lockouts of an access key, and forgets its failures.
        ///
        /// Example: plinth lockout delete PLKAOFL3UJ5HXT37EKYU --source 192.0.2.7
        #[command(name = "delete", visible_alias = "clear")]
        Clear(ClearLockout),
    }

    /// Commands on the IAM directory.
    pub enum IdentityCommand {
        /// Accounts, which own buckets and identities: create, limit, suspend, delete.
        #[command(subcommand)]
        Account(AccountCommand),
        /// Users of an account.
        #[command(subcommand)]
        User(UserCommand),
        /// Groups of users.
        #[command(subcommand)]
        Group(GroupCommand),
        /// Roles, which users and holders of OpenID Connect tokens assume for a time.
        #[command(subcommand)]
        Role(RoleCommand),
        /// Service accounts: identities for programs, with at most the permissions of their user.
        #[command(subcommand)]
        ServiceAccount(ServiceAccountCommand),
        /// OpenID Connect issuers that an account trusts.
        #[command(subcommand)]
        Provider(ProviderCommand),
        /// Access keys: create (the secret is shown once), import, list, rotate, disable, revoke.
        #[command(subcommand)]
        Key(KeyCommand),
        /// Policies: create, attach, and find out which statement decides a request.
        #[command(subcommand)]
        Policy(PolicyCommand),
    }

    /// Account commands.
    pub enum AccountCommand {
        /// Creates an account, without any key.
        ///
        /// Example: plinth account create sales --description "Sales warehouse"
        Create(CreateAccount),
        /// Lists accounts.
        ///
        /// Example: plinth account list
        List(ListAccounts),
        /// Shows an account.
        Show(ShowAccount),
        /// Changes an account's settings. `plinth quota` limits its data, buckets and requests.
        ///
        /// Example: plinth account set sales --key-lifetime-days 30
        Set(SetAccount),
        /// Refuses all credentials of an account, and all requests for its buckets.
        Suspend(SuspendAccount),
        /// Ends an account's suspension.
        Resume(ResumeAccount),
        /// Ends all sessions that the account has now.
        RevokeSessions(RevokeAccountSessions),
        /// Deletes an account that has no buckets, with all its identities and keys. The name can never be used again.
        ///
        /// Example: plinth account delete sales --confirm sales
        Delete(DeleteAccount),
    }

    /// User commands.
    pub enum UserCommand {
        /// Creates a user, without keys or permissions.
        ///
        /// Example: plinth user create ann --account sales --tag team=emea
        Create(CreateUser),
        /// Changes a user's boundary and tags.
        Set(SetUser),
        /// Refuses the keys and sessions of a user and of its service accounts.
        Disable(DisableUser),
        /// Enables a disabled user.
        Enable(EnableUser),
        /// Ends the sessions of a user and of its service accounts. Sessions of roles that it has assumed stay valid.
        RevokeSessions(RevokeUserSessions),
        /// Lists the users of an account.
        ///
        /// Example: plinth user list --account sales
        List(ListUsers),
        /// Shows a user's details.
        Show(ShowUser),
        /// Deletes a user. Remove its keys, groups and policies first.
        Delete(DeleteUser),
    }

    /// Group commands.
    pub enum GroupCommand {
        /// Creates a group.
        Create(CreateGroup),
        /// Adds users to a group.
        ///
        /// Example: plinth group add analysts --account sales --user ann
        Add(AddMembers),
        /// Removes users from a group.
        Remove(RemoveMembers),
        /// Lists the groups of an account.
        List(ListGroups),
        /// Shows a group's details.
        Show(ShowGroup),
        /// Deletes a group. Remove its members and policies first.
        Delete(DeleteGroup),
    }

    /// Role commands.
    pub enum RoleCommand {
        /// Creates a role.
        ///
        /// Example: plinth role create loader --account sales --trust trust.json
        Create(CreateRole),
        /// Changes a role. Existing sessions stay valid after a change of its trust policy.
        Set(SetRole),
        /// Ends all sessions that the role has now.
        RevokeSessions(RevokeRoleSessions),
        /// Lists the roles of an account.
        List(ListRoles),
        /// Shows a role's details.
        Show(ShowRole),
        /// Deletes a role. Detach its policies first.
        Delete(DeleteRole),
    }

    /// Service account commands.
    pub enum ServiceAccountCommand {
        /// Creates a service account.
        ///
        /// Example: plinth service-account create reports --account sales --user ann --policy read.json
        Create(CreateServiceAccount),
        /// Replaces a service account's policy.
        Set(SetServiceAccount),
        /// Lists the service accounts of an account.
        List(ListServiceAccounts),
        /// Shows a service account's details.
        Show(ShowServiceAccount),
        /// Deletes a service account. Revoke its keys first.
        Delete(DeleteServiceAccount),
    }

    /// Provider commands.
    pub enum ProviderCommand {
        /// Registers an issuer. The gateways' configuration must allow it too.
        ///
        /// Example: `plinth provider create https://id.example.com --account sales --audience plinth`
        Create(CreateProvider),
        /// Replaces an issuer's audiences.
        Set(SetProvider),
        /// Lists the OpenID Connect issuers of an account.
        List(ListProviders),
        /// Shows an OpenID Connect issuer's details.
        Show(ShowProvider),
        /// Deletes an OpenID Connect issuer.
        Delete(DeleteProvider),
    }

    /// Access key commands.
    pub enum KeyCommand {
        /// Creates an access key and shows its secret, once.
        ///
        /// Without --user or --service-account it is a root key, which may do everything in its account.
        ///
        /// Example: plinth key create --account sales --user ann
        Create(CreateKey),
        /// Imports an access key of another store, so that its clients need no new one.
        ///
        /// The key comes from a file or standard input: its id and its secret on two lines, JSON with accessKey and secretKey,
        /// or lines that set aws_access_key_id and aws_secret_access_key. The holder's sessions end; with --root, the account's.
        ///
        /// Example: plinth key import --account sales --user ann --file credentials.json
        Import(ImportKey),
        /// Lists access keys with their state and last use, without secrets.
        ///
        /// Example: plinth key list --account sales
        List(ListKeys),
        /// Creates a second key for the holder of this one. Both work until the old one is revoked or expires.
        ///
        /// Example: plinth key rotate PLKAOFL3UJ5HXT37EKYU --grace 1d
        Rotate(RotateKey),
        /// Refuses a key until it is enabled.
        Disable(DisableKey),
        /// Accepts a disabled or idle key again.
        Enable(EnableKey),
        /// Revokes an access key immediately and permanently.
        ///
        /// Example: plinth key revoke PLKEXAMPLE0123456789
        Revoke(RevokeKey),
    }

    /// Policy commands.
    pub enum PolicyCommand {
        /// Creates a managed policy.
        ///
        /// Example: plinth policy create teams --account sales --file teams.json
        Create(CreatePolicy),
        /// Replaces a managed policy by a new version. Of five versions, the oldest unused one is deleted.
        Update(UpdatePolicy),
        /// Attaches a policy of the account, or a built-in one, by its name or ARN.
        ///
        /// Example: plinth policy attach AmazonS3ReadOnlyAccess --account sales --group analysts
        Attach(AttachPolicy),
        /// Detaches a policy from a user, a group or a role.
        Detach(DetachPolicy),
        /// Decides a request as a gateway would, and names the deciding statements. Exits 8 if it is denied.
        ///
        /// Example: plinth policy simulate user/ann s3:GetObject arn:aws:s3:::lake/a --account sales
        Simulate(SimulatePolicy),
        /// Lists the managed policies of an account.
        List(ListPolicies),
        /// Shows a managed policy's details.
        Show(ShowPolicy),
        /// Deletes a managed policy. Detach it everywhere first.
        Delete(DeletePolicy),
    }
}
