//! Refuses operations that the cluster's feature level does not have yet.

use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_protocol::cluster::map::{ClusterMap, Feature};

/// Fails unless the cluster has a feature.
pub fn require(map: &ClusterMap, feature: Feature) -> Result<(), Error> {
    if map.has(feature) { Ok(()) } else { Err(missing(feature)) }
}

/// Returns the error that tells an operator how to get a feature.
pub(crate) fn missing(feature: Feature) -> Error {
    let level = feature.level();
    let text = format!(
        "this needs feature level {level}, but the cluster is at the level of an older version: \
         upgrade all nodes, and then run plinth upgrade finalize"
    );
    Error::new(ErrorCode::Conflict, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feature_is_refused_below_its_level_with_the_remedy() {
        let at = |feature_level| require(&ClusterMap { feature_level, ..crate::tests::map() }, Feature::Pools);
        assert_eq!((at(13), at(14)), (Ok(()), Ok(())));
        let error = at(12).unwrap_err();
        assert_eq!((error.code.text(), error.exit() as u8), ("E1005", 6));
        // The chaos tool recognises the refusal by "older version".
        for words in ["feature level 13", "older version", "plinth upgrade finalize"] {
            assert!(error.text.contains(words), "{error}");
        }
    }
}
