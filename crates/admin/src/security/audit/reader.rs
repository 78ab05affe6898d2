//! Opens a cluster's audit trail for an operator.

use crate::cluster::feature::require;
use crate::operator::Operator;
pub use plinth_client::audit::reader::{Part, Reader, Stream, Walk};
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_protocol::cluster::map::{ClusterMap, Feature};

/// Fails unless the cluster keeps a trail and knows operators. Returns its map.
pub async fn map_with_trail(operator: &Operator) -> Result<ClusterMap, Error> {
    let map = operator.map().await?;
    operator.client.refresh_map().await?;
    // Scripts know this refusal by its released code, E1010.
    require(&map, Feature::Audit).map_err(|error| Error::new(ErrorCode::UnexpectedAnswer, error.text))?;
    Ok(map)
}

/// Learns the cluster's map.
pub async fn open(operator: &Operator) -> Result<Reader<'_>, Error> {
    Ok(Reader {
        client: &operator.client,
        map: map_with_trail(operator).await?,
        is_demo: operator.demo,
        is_gateway: false,
    })
}

/// Ends the command if its operator lacks the right, and else turns an error into its text.
pub fn unless_denied<T>(done: Result<T, Error>) -> Result<Result<T, String>, Error> {
    match done {
        Err(error) if error.code == ErrorCode::Denied => Err(error),
        done => Ok(done.map_err(|error| error.text)),
    }
}
