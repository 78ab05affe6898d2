//! Recognises the commits of Delta, Iceberg, Hudi, Paimon and Lance tables by their keys. No object is read, and nothing is
//! configured.

/// The key of a bucket's index of tables.
pub const CATALOG_KEY: &str = "~catalog";

const DELTA_LOG: &str = "_delta_log/";
const ICEBERG_METADATA: &str = "metadata/";
const ICEBERG_COMMIT_ENDINGS: [&str; 2] = [".metadata.json", "version-hint.text"];
const ICEBERG_COMPRESSED_ENDING: &str = ".metadata.json.gz";
const HUDI_FOLDER: &str = ".hoodie/";
const PAIMON_FOLDER: &str = "snapshot/";
const LANCE_FOLDER: &str = "_versions/";
/// The folders of Paimon's tags, and of Lance's tags and branches. Each file there names a state of its table.
const PAIMON_TAGS: &str = "tag/";
const LANCE_REFERENCES: [&str; 2] = ["_refs/tags/", "_refs/branches/"];
/// What stands between a table's folder and that of a branch, whose commits name the table's files.
const PAIMON_BRANCH: &str = "branch/branch-";
const LANCE_BRANCH: &str = "tree/";
/// The files that writers overwrite to name a table's latest or earliest commit.
const POINTER_NAMES: [&str; 5] =
    ["version-hint.text", "_last_checkpoint", "LATEST", "EARLIEST", "latest_version_hint.json"];
/// The hexadecimal digits of a UUID.
const UUID_DIGITS: usize = 32;

/// Returns whether a key is a table's commit: a small object that names files which were written before it.
pub fn is_table_commit(key: &str) -> bool {
    commit_folder(key).is_some()
}

/// Returns whether a key is one of the commits that shards recognise below feature level 20.
pub fn is_delta_or_iceberg_commit(key: &str) -> bool {
    key.contains(DELTA_LOG) || ICEBERG_COMMIT_ENDINGS.iter().any(|ending| key.ends_with(ending))
}

/// Returns whether a key is an Iceberg commit that no later table writes again, because its table's folder or its own name ends in
/// a UUID. The catalog purges only such folders, and clients purge such files wherever their table is.
pub fn is_purgeable_commit(key: &str) -> bool {
    let Some(table) = commit_folder(key).and_then(|folder| parent_of(folder, ICEBERG_METADATA)) else { return false };
    let name = name_of(key).split('.').next().unwrap_or_default();
    ends_in_uuid(table.trim_end_matches('/')) || ends_in_uuid(name)
}

/// Returns whether a text ends in a UUID, with or without hyphens.
fn ends_in_uuid(text: &str) -> bool {
    let ending = text.bytes().rev().filter(|byte| *byte != b'-');
    ending.take(UUID_DIGITS).filter(u8::is_ascii_hexdigit).count() == UUID_DIGITS
}

/// Returns whether a key is a tag of Paimon or a reference of Lance. Shards take those for commits from feature level 22 on.
pub fn is_tag(key: &str) -> bool {
    tag_folder(key).is_some() && log_folder(key).is_none()
}

fn tag_folder(key: &str) -> Option<&str> {
    let folder = folder_of(key);
    let name = name_of(key);
    let is_paimon = parent_of(folder, PAIMON_TAGS).is_some() && name.starts_with("tag-");
    let is_lance = LANCE_REFERENCES.iter().any(|it| parent_of(folder, it).is_some()) && name.ends_with(".json");
    (is_paimon || is_lance).then_some(folder)
}

/// Returns whether a commit, or the catalog, is overwritten whenever a table changes.
pub fn is_pointer(key: &str) -> bool {
    key == CATALOG_KEY || POINTER_NAMES.contains(&name_of(key))
}

/// Returns the folder of a commit, with its last slash. The commits of one table keep their order.
pub fn commit_folder(key: &str) -> Option<&str> {
    log_folder(key).or_else(|| tag_folder(key))
}

fn log_folder(key: &str) -> Option<&str> {
    if let Some(at) = key.find(DELTA_LOG) {
        return Some(&key[..at + DELTA_LOG.len()]);
    }
    let folder = folder_of(key);
    if is_delta_or_iceberg_commit(key) || key.ends_with(ICEBERG_COMPRESSED_ENDING) {
        return Some(folder);
    }
    let name = name_of(key);
    let is_numbered = |number: &str| !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
    let is_paimon = parent_of(folder, PAIMON_FOLDER).is_some()
        && (name.strip_prefix("snapshot-").is_some_and(is_numbered) || matches!(name, "LATEST" | "EARLIEST"));
    let is_lance = parent_of(folder, LANCE_FOLDER).is_some()
        && (name.ends_with(".manifest") || name == "latest_version_hint.json");
    if is_paimon || is_lance { Some(folder) } else { hudi_folder(key) }
}

/// Returns the folder of Hudi's timeline and its metadata table, if the key is in it. Markers, heartbeats and locks are in
/// folders whose names begin with a dot, and are ordinary files.
fn hudi_folder(key: &str) -> Option<&str> {
    let (folder, rest) = key.split_at(key.find(HUDI_FOLDER)? + HUDI_FOLDER.len());
    (parent_of(folder, HUDI_FOLDER).is_some() && !rest.starts_with('.')).then_some(folder)
}

/// Returns the folder of the table that a commit belongs to. It is empty for a table at the top of its bucket.
pub fn table_folder(key: &str) -> Option<&str> {
    let folder = commit_folder(key)?;
    let parent = |names: &[&str]| names.iter().find_map(|name| parent_of(folder, name));
    let paimon = || parent(&[PAIMON_FOLDER, PAIMON_TAGS]).map(|it| without_branch(it, PAIMON_BRANCH));
    let lance = || parent(&[LANCE_FOLDER]).map(|it| without_branch(it, LANCE_BRANCH)).or(parent(&LANCE_REFERENCES));
    Some(parent(&[DELTA_LOG, ICEBERG_METADATA, HUDI_FOLDER]).or_else(paimon).or_else(lance).unwrap_or(folder))
}

/// Returns the folder of a table, given its own or that of one of its branches.
fn without_branch<'a>(folder: &'a str, sign: &str) -> &'a str {
    let is_branch = |at: &usize| (*at == 0 || folder[..*at].ends_with('/')) && folder.len() > at + sign.len();
    folder.rmatch_indices(sign).map(|(at, _)| at).find(is_branch).map_or(folder, |at| &folder[..at])
}

/// Returns the parent of a folder, if the folder has this name.
fn parent_of<'a>(folder: &'a str, name: &str) -> Option<&'a str> {
    folder.strip_suffix(name).filter(|parent| parent.is_empty() || parent.ends_with('/'))
}

fn name_of(key: &str) -> &str {
    &key[folder_of(key).len()..]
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
            ("t/metadata/v2.metadata.json.gz", "t/metadata/", "t/"),
            ("t/.hoodie/20270102.commit", "t/.hoodie/", "t/"),
            ("t/.hoodie/timeline/20270102_20270103.deltacommit", "t/.hoodie/", "t/"),
            ("t/.hoodie/metadata/.hoodie/20270102.deltacommit", "t/.hoodie/", "t/"),
            ("db/t/snapshot/snapshot-12", "db/t/snapshot/", "db/t/"),
            ("db/t/snapshot/LATEST", "db/t/snapshot/", "db/t/"),
            ("t.lance/_versions/18446744073709551614.manifest", "t.lance/_versions/", "t.lance/"),
            ("db/t/branch/branch-fix/snapshot/snapshot-3", "db/t/branch/branch-fix/snapshot/", "db/t/"),
            ("db/t/tag/tag-v1", "db/t/tag/", "db/t/"),
            ("db/t/branch/branch-fix/tag/tag-v1", "db/t/branch/branch-fix/tag/", "db/t/"),
            ("t.lance/tree/team/fix/_versions/2.manifest", "t.lance/tree/team/fix/_versions/", "t.lance/"),
            ("t.lance/_refs/tags/v1.json", "t.lance/_refs/tags/", "t.lance/"),
            ("t.lance/_refs/branches/fix.json", "t.lance/_refs/branches/", "t.lance/"),
            ("db/tree/_versions/2.manifest", "db/tree/_versions/", "db/tree/"),
        ] {
            assert_eq!((commit_folder(key), table_folder(key)), (Some(folder), Some(table)), "{key}");
        }
        assert!(!["t/a.parquet", "t/metadata/a.avro", "t/_SUCCESS", CATALOG_KEY].into_iter().any(is_table_commit));
        let files =
            ["t/.hoodie/.temp/1/MARKERS0", "my.hoodie/a", "vm/snapshot/snapshot-1.img", "old_versions/1.manifest"];
        assert!(!files.into_iter().any(is_table_commit));
    }

    #[test]
    fn only_the_commits_with_a_uuid_are_purgeable() {
        let uuid = "0199f0c4-7d1e-7c55-9a3b-5f2e8d6c1b40";
        for folder in [format!("db/t-{uuid}"), format!("t-{}", uuid.replace('-', ""))] {
            let is_purgeable = |path| is_purgeable_commit(&format!("{folder}/{path}"));
            assert!(["metadata/version-hint.text", "metadata/1-a.metadata.json"].into_iter().all(is_purgeable));
            assert!(
                !["metadata/a.avro", "_delta_log/1.json", "t/metadata/v1.metadata.json"].into_iter().any(is_purgeable)
            );
        }
        for ending in [".metadata.json", ".gz.metadata.json"] {
            assert!(is_purgeable_commit(&format!("fixed/metadata/00003-{uuid}{ending}")));
        }
        let reused = ["metadata/version-hint.text", "cafe/metadata/version-hint.text", "t/metadata/v1.metadata.json"];
        assert!(!reused.into_iter().any(is_purgeable_commit));
    }

    #[test]
    fn a_split_moves_to_the_start_of_a_folder_of_commits() {
        let keys = ["t/_delta_log/5.json", "t/metadata/snap-1.avro", "t/data/a.avro", "v1.metadata.json"];
        assert_eq!(keys.map(outside_commit_folder), ["t/_delta_log/", "t/metadata/", keys[2], keys[3]]);
    }
}
