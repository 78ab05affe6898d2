//! Recognises the commits of Delta and Iceberg tables by their keys. No object is read, and nothing is configured.

/// The key of a bucket's index of tables.
pub const CATALOG_KEY: &str = "~catalog";

const DELTA_LOG: &str = "_delta_log/";
const ICEBERG_METADATA: &str = "metadata/";
const ICEBERG_COMMIT_ENDINGS: [&str; 2] = [".metadata.json", "version-hint.text"];

/// Returns whether a key is a table's commit: a small object that names files which were written before it.
pub fn is_table_commit(key: &str) -> bool {
    commit_folder(key).is_some()
}

/// Returns the folder of a commit, with its last slash. The commits of one folder keep their order.
pub fn commit_folder(key: &str) -> Option<&str> {
    match key.find(DELTA_LOG) {
        Some(at) => Some(&key[..at + DELTA_LOG.len()]),
        None => ICEBERG_COMMIT_ENDINGS.iter().any(|ending| key.ends_with(ending)).then(|| folder_of(key)),
    }
}

/// Returns the folder of the table that a commit belongs to. It is empty for a table at the top of its bucket.
pub fn table_folder(key: &str) -> Option<&str> {
    let folder = commit_folder(key)?;
    let table = folder.strip_suffix(DELTA_LOG).or_else(|| folder.strip_suffix(ICEBERG_METADATA));
    Some(table.filter(|table| table.is_empty() || table.ends_with('/')).unwrap_or(folder))
}

/// Returns the place at or before a key where a shard may be split without parting a folder of commits.
pub fn outside_commit_folder(key: &str) -> &str {
    // Iceberg's manifests lie between its commits.
    let is_manifest = key.ends_with(".avro") && folder_of(key).ends_with(ICEBERG_METADATA);
    let folder = if is_manifest { Some(folder_of(key)) } else { commit_folder(key) };
    folder.filter(|folder| !folder.is_empty()).unwrap_or(key)
}

fn folder_of(key: &str) -> &str {
    key.rfind('/').map_or("", |at| &key[..=at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_has_a_folder_and_a_table() {
        for (key, folder, table) in [
            ("db/t/_delta_log/00001.json", "db/t/_delta_log/", "db/t/"),
            ("t/_delta_log/_sidecars/a.parquet", "t/_delta_log/", "t/"),
            ("_delta_log/_last_checkpoint", "_delta_log/", ""),
            ("t/metadata/00003-a.metadata.json", "t/metadata/", "t/"),
            ("t/metadata/version-hint.text", "t/metadata/", "t/"),
            ("t/own-metadata/v1.metadata.json", "t/own-metadata/", "t/own-metadata/"),
            ("v1.metadata.json", "", ""),
        ] {
            assert_eq!((commit_folder(key), table_folder(key)), (Some(folder), Some(table)), "{key}");
        }
        assert!(!["t/a.parquet", "t/metadata/a.avro", "t/_SUCCESS", CATALOG_KEY].into_iter().any(is_table_commit));
    }

    #[test]
    fn a_split_moves_to_the_start_of_a_folder_of_commits() {
        let keys = ["t/_delta_log/5.json", "t/metadata/snap-1.avro", "t/data/a.avro", "v1.metadata.json"];
        assert_eq!(keys.map(outside_commit_folder), ["t/_delta_log/", "t/metadata/", keys[2], keys[3]]);
    }
}
