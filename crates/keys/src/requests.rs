//! A metadata node's handlers for two requests of operators: adding a version to a KEK, and issuing the certificate of
//! a shred or an erasure.

use crate::certificate::{ShredCertificate, Signer};
use crate::queries;
use crate::service::{self, KekError, KeyService};
use plinth_client::Client;
use plinth_meta::MetaNode;
use plinth_protocol::keys::destruction::ShredState;
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::{Failure, FailureKind, JobId};
use serde_json::json;
use tokio::time::Instant;

/// What a certificate says of itself.
const STATEMENT: &str = "The KMS has confirmed the destruction of the keys that are listed. They wrapped every remaining \
    version of the KEKs of these buckets, and every loan of those versions has ended since. No version of an object was \
    locked or unencrypted then. Not covered: names, sizes, tags and user metadata; the MD5s and checksums of objects of \
    SSE-S3; data that was stored unencrypted at an earlier time; copies of the keys that were made outside the cluster. The \
    backup domains that are listed could borrow these KEKs: each keeps its copies until it runs `plinth backup forget`. \
    The names and the encrypted bytes of packed objects stay in their packs until the objects are deleted and the packs are \
    rewritten.";

/// Gives a KEK a new version, and returns the number of its newest one.
pub async fn add_version(
    keys: &KeyService,
    meta: &MetaNode,
    scope: KekScope,
    deadline: Instant,
) -> Result<u32, Failure> {
    let added = async {
        keys.add_version(meta, &service::ring(meta, scope, deadline).await?, deadline).await?;
        Ok(service::ring(meta, scope, deadline).await?.versions.last().map_or(0, |last| last.number))
    };
    added.await.map_err(|error: KekError| match error {
        KekError::Failed(failure) => failure,
        // Not `Unavailable`: that would be tried again at the next leader.
        error => Failure::new(FailureKind::Conflict, format!("no version was added: {error}")),
    })
}

/// What a certificate is about.
#[derive(Debug, Clone, Copy)]
pub enum Certified {
    /// A shred, which must be done.
    Shred(JobId),
    /// An erasure whose deletion has ended.
    Erasure(u64),
}

/// Returns a certificate, to be signed under a root CA. Fails with `Conflict` if it is too early for one.
pub async fn certificate(client: &Client, ca_sha256: String, of: Certified) -> Result<String, Failure> {
    let cluster = Signer { id: client.map().cluster.to_string(), name: client.map().name.clone(), ca_sha256 };
    let (kind, mut document) = match of {
        Certified::Erasure(id) => {
            ("ErasureCertificate", json!(crate::erasure::certificate(client, cluster, id).await?))
        }
        Certified::Shred(job) => {
            let shred = queries::shred(client, job).await?;
            if shred.state != ShredState::Done {
                let text = format!("shred {job} has no certificate: it is {}", shred.state.name());
                return Err(Failure::new(FailureKind::Conflict, text));
            }
            let site = client.site(false).await?.site;
            let other_site = site.filter(|site| site.has(&shred.account)).map(|site| site.peer);
            let shred = (&shred).into();
            ("ShredCertificate", json!(ShredCertificate { cluster, statement: STATEMENT, shred, other_site }))
        }
    };
    (document["apiVersion"], document["kind"]) = ("plinth/v1".into(), kind.into());
    Ok(format!("{document}\n"))
}
