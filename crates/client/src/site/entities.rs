//! Reads an account's IAM entities and its buckets' configuration documents. Both sites use these functions, so that
//! the standby can compare the source's copy with its own state.

use crate::client::Client;
use plinth_iam::directory::Account;
use plinth_iam::secret::WrappingKey;
use plinth_protocol::bucket::{BucketDocument, DocumentKind, DocumentName, DocumentsQuery};
use plinth_protocol::iam::Entity;
use plinth_protocol::iam::secrets::split_version;
use plinth_protocol::object::BucketRow;
use plinth_protocol::{BucketId, Failure};
use std::collections::BTreeSet;

/// The kinds of bucket documents that a standby copies. The other kinds, such as inventories and access logs, name a
/// second bucket to write into. At the standby, a bucket of that name may belong to somebody else.
pub(super) const FOLLOWED_DOCUMENTS: [DocumentKind; 5] =
    [DocumentKind::Tags, DocumentKind::Cors, DocumentKind::Website, DocumentKind::Lifecycle, DocumentKind::Encryption];

/// Returns an account's row, its identities, and the entities of the given buckets. Secrets are wrapped for transit. A
/// secret that can't be unwrapped is left empty.
pub(super) async fn entities_of(
    client: &Client,
    account: &Account,
    buckets: &BTreeSet<BucketId>,
    own_key: Option<&WrappingKey>,
) -> Result<Vec<Entity>, Failure> {
    let mut all = vec![Entity::Account(account.row.clone())];
    all.extend(account.policies.iter().map(|it| Entity::Policy(it.row.clone())));
    all.extend(account.groups.iter().map(|it| Entity::Group(it.row.clone())));
    all.extend(account.users.iter().map(|it| Entity::User(it.row.clone())));
    all.extend(account.roles.iter().map(|it| Entity::Role(it.row.clone())));
    all.extend(account.service_accounts.iter().map(|it| Entity::ServiceAccount(it.row.clone())));
    all.extend(account.providers.iter().map(|it| Entity::Provider(it.row.clone())));
    all.extend(account.keys.iter().map(|it| Entity::Key(it.row.clone())));
    all.extend(buckets.iter().filter_map(|id| account.label(*id)).map(|label| Entity::Label(label.clone())));
    all.extend(buckets.iter().filter_map(|id| account.bucket(*id)).map(|it| Entity::Bucket(it.row.clone())));
    let shares = account.shares.iter().filter(|it| buckets.contains(&it.row.bucket));
    all.extend(Vec::from_iter(shares.map(|it| Entity::Share(it.row.clone()))));
    for entity in &mut all {
        if let Entity::Key(key) = entity {
            let kek = client.wrapping_key(Some(split_version(&key.wrapped_secret).0), own_key).await?;
            key.wrapped_secret.0 = WrappingKey::in_transit().rewrap(&kek, &key.wrapped_secret).unwrap_or_default();
        }
    }
    Ok(all)
}

/// Returns the documents of a bucket that a standby copies.
pub(super) async fn documents_of(client: &Client, row: &BucketRow) -> Result<Vec<BucketDocument>, Failure> {
    let mut all = Vec::new();
    for kind in FOLLOWED_DOCUMENTS {
        if row.documents.contains(&kind) {
            let query = DocumentsQuery { bucket: row.bucket, from: DocumentName { kind, id: String::new() }, limit: 1 };
            all.extend(client.documents(query).await?.documents);
        }
    }
    Ok(all)
}
