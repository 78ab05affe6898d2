//! The actions of S3, IAM and STS, including those of operations that Plinth lacks: documents written for AWS name them.

use std::fmt;
use std::sync::LazyLock;

macro_rules! actions {
    ($($service:literal { $($name:ident)* })*) => {
        /// What a principal asks to do.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Action {
            $($(#[doc = concat!("`", $service, ":", stringify!($name), "`")] $name,)*)*
        }

        impl Action {
            /// All actions, in the order of their names in lower case.
            pub const ALL: &[Action] = &[$($(Action::$name,)*)*];
            const NAMES: &[(&str, &str)] = &[$($(($service, concat!($service, ":", stringify!($name))),)*)*];
        }
    };
}

actions! {
    "iam" {
        AcceptDelegationRequest AcquireRole AddClientIDToOpenIDConnectProvider AddRoleToInstanceProfile AddUserToGroup
        AssociateDelegationRequest AttachGroupPolicy AttachRolePolicy AttachUserPolicy ChangePassword CreateAccessKey
        CreateAccountAlias CreateDelegationRequest CreateGroup CreateInstanceProfile CreateLoginProfile
        CreateOpenIDConnectProvider CreatePolicy CreatePolicyVersion CreateRole CreateSAMLProvider CreateServiceAccount
        CreateServiceLinkedRole CreateServiceSpecificCredential CreateUser CreateVirtualMFADevice DeactivateMFADevice
        DeleteAccessKey DeleteAccountAlias DeleteAccountPasswordPolicy DeleteCloudFrontPublicKey DeleteGroup
        DeleteGroupPolicy DeleteInstanceProfile DeleteLoginProfile DeleteOpenIDConnectProvider DeletePolicy
        DeletePolicyVersion DeleteRole DeleteRolePermissionsBoundary DeleteRolePolicy DeleteSAMLProvider
        DeleteServerCertificate DeleteServiceAccount DeleteServiceLinkedRole DeleteServiceSpecificCredential
        DeleteSigningCertificate DeleteSSHPublicKey DeleteUser DeleteUserPermissionsBoundary DeleteUserPolicy
        DeleteVirtualMFADevice DetachGroupPolicy DetachRolePolicy DetachUserPolicy
        DisableOrganizationsRootCredentialsManagement DisableOrganizationsRootSessions
        DisableOutboundWebIdentityFederation EnableMFADevice EnableOrganizationsRootCredentialsManagement
        EnableOrganizationsRootSessions EnableOutboundWebIdentityFederation GenerateCredentialReport
        GenerateOrganizationsAccessReport GenerateServiceLastAccessedDetails GetAccessKeyLastUsed
        GetAccountAuthorizationDetails GetAccountEmailAddress GetAccountName GetAccountPasswordPolicy
        GetAccountProperties GetAccountSummary GetAccountUsage GetCloudFrontPublicKey GetContextKeysForCustomPolicy
        GetContextKeysForPrincipalPolicy GetCredentialReport GetDelegationRequest GetGroup GetGroupPolicy
        GetHumanReadableSummary GetInstanceProfile GetLoginProfile GetMFADevice GetOpenIDConnectProvider
        GetOrganizationsAccessReport GetOutboundWebIdentityFederationInfo GetPolicy GetPolicyVersion GetRole
        GetRolePolicy GetRoleTemplateVersion GetSAMLProvider GetServerCertificate GetServiceAccount
        GetServiceLastAccessedDetails GetServiceLastAccessedDetailsWithEntities GetServiceLinkedRoleDeletionStatus
        GetSSHPublicKey GetUser GetUserPolicy ListAccessKeys ListAccountAliases ListAttachedGroupPolicies
        ListAttachedRolePolicies ListAttachedUserPolicies ListCloudFrontPublicKeys ListDelegationRequests
        ListEntitiesForPolicy ListGroupPolicies ListGroups ListGroupsForUser ListInstanceProfiles
        ListInstanceProfilesForRole ListInstanceProfileTags ListMFADevices ListMFADeviceTags ListOpenIDConnectProviders
        ListOpenIDConnectProviderTags ListOrganizationsFeatures ListPolicies ListPoliciesGrantingServiceAccess
        ListPolicyTags ListPolicyVersions ListRolePolicies ListRoles ListRoleTags ListSAMLProviders ListSAMLProviderTags
        ListServerCertificates ListServerCertificateTags ListServiceAccounts ListServiceSpecificCredentials ListShares
        ListSigningCertificates ListSSHPublicKeys ListSTSRegionalEndpointsStatus ListUserPolicies ListUsers ListUserTags
        ListVirtualMFADevices LookupAuditRecords
        PassRole PutAccountProperties PutGroupPolicy PutRolePermissionsBoundary PutRolePolicy
        PutUserPermissionsBoundary PutUserPolicy RejectDelegationRequest RemoveClientIDFromOpenIDConnectProvider
        RemoveRoleFromInstanceProfile RemoveUserFromGroup ResetServiceSpecificCredential ResyncMFADevice
        RevokeRoleSessions RevokeUserSessions SendDelegationToken SetDefaultPolicyVersion
        SetSecurityTokenServicePreferences SetSTSRegionalEndpointStatus SimulateCustomPolicy SimulatePrincipalPolicy
        TagInstanceProfile TagMFADevice TagOpenIDConnectProvider TagPolicy TagRole TagSAMLProvider TagServerCertificate
        TagUser UntagInstanceProfile UntagMFADevice UntagOpenIDConnectProvider UntagPolicy UntagRole UntagSAMLProvider
        UntagServerCertificate UntagUser UpdateAccessKey UpdateAccountEmailAddress UpdateAccountName
        UpdateAccountPasswordPolicy UpdateAssumeRolePolicy UpdateCloudFrontPublicKey UpdateDelegationRequest UpdateGroup
        UpdateLoginProfile UpdateOpenIDConnectProviderThumbprint UpdateRole UpdateRoleDescription UpdateSAMLProvider
        UpdateServerCertificate UpdateServiceAccount UpdateServiceSpecificCredential UpdateSigningCertificate
        UpdateSSHPublicKey UpdateUser UpdateUserStatus UploadCloudFrontPublicKey UploadServerCertificate
        UploadSigningCertificate UploadSSHPublicKey
    }
    "s3" {
        AbortMultipartUpload AssociateAccessGrantsIdentityCenter BypassGovernanceRetention CreateAccessGrant
        CreateAccessGrantsInstance CreateAccessGrantsLocation CreateAccessPoint CreateAccessPointForObjectLambda
        CreateBucket CreateBucketMetadataTableConfiguration CreateJob CreateMultiRegionAccessPoint
        CreateStorageLensGroup DeleteAccessGrant DeleteAccessGrantsInstance DeleteAccessGrantsInstanceResourcePolicy
        DeleteAccessGrantsLocation DeleteAccessPoint DeleteAccessPointForObjectLambda DeleteAccessPointPolicy
        DeleteAccessPointPolicyForObjectLambda DeleteBucket DeleteBucketMetadataTableConfiguration DeleteBucketPolicy
        DeleteBucketWebsite DeleteJobTagging DeleteMultiRegionAccessPoint DeleteObject DeleteObjectTagging
        DeleteObjectVersion DeleteObjectVersionTagging DeleteStorageLensConfiguration
        DeleteStorageLensConfigurationTagging DeleteStorageLensGroup DescribeJob DescribeMultiRegionAccessPointOperation
        DissociateAccessGrantsIdentityCenter GetAccelerateConfiguration GetAccessGrant GetAccessGrantsInstance
        GetAccessGrantsInstanceForPrefix GetAccessGrantsInstanceResourcePolicy GetAccessGrantsLocation GetAccessPoint
        GetAccessPointConfigurationForObjectLambda GetAccessPointForObjectLambda GetAccessPointPolicy
        GetAccessPointPolicyForObjectLambda GetAccessPointPolicyStatus GetAccessPointPolicyStatusForObjectLambda
        GetAccountPublicAccessBlock GetAnalyticsConfiguration GetBucketAbac GetBucketAcl GetBucketCORS GetBucketLocation
        GetBucketLogging GetBucketMetadataTableConfiguration GetBucketNotification GetBucketObjectLockConfiguration
        GetBucketOwnershipControls GetBucketPolicy GetBucketPolicyStatus GetBucketPublicAccessBlock
        GetBucketRequestPayment GetBucketTagging GetBucketVersioning GetBucketWebsite GetDataAccess
        GetEncryptionConfiguration GetIntelligentTieringConfiguration GetInventoryConfiguration GetJobTagging
        GetLifecycleConfiguration GetMetricsConfiguration GetMultiRegionAccessPoint GetMultiRegionAccessPointPolicy
        GetMultiRegionAccessPointPolicyStatus GetMultiRegionAccessPointRoutes GetObject GetObjectAcl GetObjectAttributes
        GetObjectLegalHold GetObjectRetention GetObjectTagging GetObjectTorrent GetObjectVersion GetObjectVersionAcl
        GetObjectVersionAttributes GetObjectVersionForReplication GetObjectVersionTagging GetObjectVersionTorrent
        GetReplicationConfiguration GetStorageLensConfiguration GetStorageLensConfigurationTagging
        GetStorageLensDashboard GetStorageLensGroup InitiateReplication ListAccessGrants ListAccessGrantsInstances
        ListAccessGrantsLocations ListAccessPoints ListAccessPointsForObjectLambda ListAllMyBuckets ListBucket
        ListBucketMultipartUploads ListBucketVersions ListCallerAccessGrants ListJobs ListMultipartUploadParts
        ListMultiRegionAccessPoints ListStorageLensConfigurations ListStorageLensGroups ListTagsForResource
        ObjectOwnerOverrideToBucketOwner PauseReplication PutAccelerateConfiguration
        PutAccessGrantsInstanceResourcePolicy PutAccessPointConfigurationForObjectLambda PutAccessPointPolicy
        PutAccessPointPolicyForObjectLambda PutAccessPointPublicAccessBlock PutAccountPublicAccessBlock
        PutAnalyticsConfiguration PutBucketAbac PutBucketAcl PutBucketCORS PutBucketLogging PutBucketNotification
        PutBucketObjectLockConfiguration PutBucketOwnershipControls PutBucketPolicy PutBucketPublicAccessBlock
        PutBucketRequestPayment PutBucketTagging PutBucketVersioning PutBucketWebsite PutEncryptionConfiguration
        PutIntelligentTieringConfiguration PutInventoryConfiguration PutJobTagging PutLifecycleConfiguration
        PutMetricsConfiguration PutMultiRegionAccessPointPolicy PutObject PutObjectAcl PutObjectLegalHold
        PutObjectRetention PutObjectTagging PutObjectVersionAcl PutObjectVersionTagging PutReplicationConfiguration
        PutStorageLensConfiguration PutStorageLensConfigurationTagging ReplicateDelete ReplicateObject ReplicateTags
        RestoreObject SubmitMultiRegionAccessPointRoutes TagResource UntagResource UpdateAccessGrantsLocation
        UpdateBucketMetadataInventoryTableConfiguration UpdateBucketMetadataJournalTableConfiguration UpdateJobPriority
        UpdateJobStatus UpdateObjectEncryption UpdateStorageLensGroup
    }
    "sts" {
        AssumeRole AssumeRoleWithSAML AssumeRoleWithWebIdentity AssumeRoot DecodeAuthorizationMessage GetAccessKeyInfo
        GetCallerIdentity GetDelegatedAccessToken GetFederationToken GetServiceBearerToken GetSessionToken
        GetWebIdentityToken SetContext SetSourceIdentity TagGetWebIdentityToken TagSession
    }
}

/// Names of S3's operations that documents use as actions, each with the action that the operation needs.
const ALIASES: [(&str, Action); 14] = [
    ("s3:CompleteMultipartUpload", Action::PutObject),
    ("s3:CopyObject", Action::PutObject),
    ("s3:CreateMultipartUpload", Action::PutObject),
    ("s3:DeleteObjects", Action::DeleteObject),
    ("s3:HeadBucket", Action::ListBucket),
    ("s3:HeadObject", Action::GetObject),
    ("s3:ListBuckets", Action::ListAllMyBuckets),
    ("s3:ListMultipartUploads", Action::ListBucketMultipartUploads),
    ("s3:ListObjects", Action::ListBucket),
    ("s3:ListObjectsV2", Action::ListBucket),
    ("s3:ListObjectVersions", Action::ListBucketVersions),
    ("s3:ListParts", Action::ListMultipartUploadParts),
    ("s3:UploadPart", Action::PutObject),
    ("s3:UploadPartCopy", Action::PutObject),
];

static LOWER_CASE: LazyLock<Vec<String>> =
    LazyLock::new(|| Action::ALL.iter().map(|action| action.name().to_ascii_lowercase()).collect());

impl Action {
    /// Finds an action by a name such as `s3:GetObject`, in any case.
    pub fn parse(name: &str) -> Option<Action> {
        LOWER_CASE.binary_search(&name.to_ascii_lowercase()).ok().map(|index| Action::ALL[index])
    }

    /// Returns the action that an operation such as `s3:HeadBucket` needs. As at AWS, that name itself allows nothing.
    pub(super) fn of_alias(name: &str) -> Option<Action> {
        ALIASES.iter().find(|(alias, _)| alias.eq_ignore_ascii_case(name)).map(|(_, action)| *action)
    }

    /// Returns the name with its service.
    pub const fn name(self) -> &'static str {
        Action::NAMES[self as usize].1
    }

    /// Returns `s3`, `iam` or `sts`.
    pub const fn service(self) -> &'static str {
        Action::NAMES[self as usize].0
    }

    /// Says whether the resource of an S3 action is an object.
    pub(super) fn is_on_object(self) -> bool {
        let has = |words: &[&str]| words.iter().any(|word| self.name().contains(word));
        has(&["Object", "MultipartUpload", "Retention", "Replicate", "InitiateReplication"])
            && !has(&["BucketObjectLock", "ListBucket", "ObjectLambda"])
    }

    /// Returns the actions whose names in lower case begin so, each with the rest of its name.
    pub(super) fn with_prefix(prefix: &[u8]) -> impl Iterator<Item = (Action, &'static str)> {
        let first = LOWER_CASE.partition_point(|name| name.as_bytes() < prefix);
        let named = Action::ALL[first..].iter().zip(&LOWER_CASE[first..]);
        named.map_while(move |(action, name)| {
            name.as_bytes().starts_with(prefix).then(|| (*action, &name[prefix.len()..]))
        })
    }
}

impl fmt::Display for Action {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

/// One bit for each action.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ActionSet([u32; Action::ALL.len().div_ceil(32)]);

impl ActionSet {
    pub(super) fn contains(&self, action: Action) -> bool {
        self.0[action as usize / 32] & (1 << (action as usize % 32)) != 0
    }

    pub(super) fn insert(&mut self, action: Action) {
        self.0[action as usize / 32] |= 1 << (action as usize % 32);
    }

    pub(super) fn add(&mut self, other: &ActionSet) {
        self.0.iter_mut().zip(other.0).for_each(|(ours, theirs)| *ours |= theirs);
    }

    pub(super) fn complement(self) -> ActionSet {
        ActionSet(self.0.map(|word| !word))
    }
}
