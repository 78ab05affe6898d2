//! A test of the backup repository's format against a golden file, which has a line for each file of a repository, with
//! its name and its bytes.

#[path = "../../../../../tests/format/golden.rs"]
#[allow(dead_code)]
mod golden;

use super::blob_table::Table;
use super::chain::{Link, Step};
use super::keys::Keys;
use super::pack::{OpenPack, Pack, key_of};
use super::*;
use plinth_iam::secret::sha256;
use plinth_protocol::backup::span::{ShardSpan, SpanBound};
use plinth_protocol::cluster::calendar::{Calendar, Correction};
use plinth_protocol::cluster::map::ShardStart;
use plinth_sigv4::hex;

const PACK: [u8; 16] = [3; 16];

async fn written(shards: Option<ShardSpan>, calendar: Calendar) -> Vec<(String, Vec<u8>)> {
    let keys = Keys::new(&key(0));
    let (mut open, hash) = (OpenPack::default(), sha256(&rows(1)));
    let rows_id = BlobId::Content(keys.content_id(&hash));
    open.add(key_of(rows_id), hash, &zstd::bulk::compress(&rows(1), 1).unwrap(), rows(1).len());
    for (number, bytes) in [(2, b"two"), (1, b"one")] {
        open.add(key_of(stripe_id(number)), sha256(bytes), bytes, 3);
    }
    let (target, name, bytes) = (Memory::default(), pack::name_of(&PACK), open.close(&keys, &PACK, START_MS));
    target.overwrite(&name, bytes.clone().into(), 0);
    let folder = Options::default().index_folder;
    let indexes = pack::Indexes::new(&folder);
    let pack = Pack::load(&target, &keys, PACK, target.list("").await.unwrap().remove(0), &indexes).await.unwrap();
    let table = Table::new(vec![Arc::new(pack)], None, &folder).unwrap();
    let (root, selection, contents) = (table.root().unwrap(), table.selection().unwrap(), contents(1, rows_id));
    let contents = Contents { shards, calendar, ..contents };
    let (id, parent) = (manifest::id_of(&root, &contents), Some(BackupId([4; 8])));
    let manifest = Manifest { id, parent, root, created_ms: START_MS, blobs: 3, bytes: 2206, contents, selection };
    let (manifest_name, kek_name) =
        (manifest::name_of(1, [5; 16]), format!("{}{}", keks::prefix_of(KEK), hex(&[6; 16])));
    let manifest_file = manifest.encode(&keys, &manifest_name);
    let link = |number, previous, step| {
        let name = chain::name_of(number);
        let link = Link { repository: [1; 16], previous, time_ms: START_MS, step };
        (name.clone(), signed::sign(&keys, &name, &link, link.step.format()))
    };
    let first = link(0, [0; 32], Step::Whole(state()));
    let second = link(1, sha256(&first.1), Step::Add(manifest.summary(manifest_name.clone(), &manifest_file, Some(9))));
    let kek = keks::encode(&keys, &kek_name, &owner(), &key(100));
    vec![first, (kek_name, kek), second, (manifest_name, manifest_file), (name, bytes)]
}

fn state() -> State {
    State {
        cluster: Some(ClusterId(1)),
        backups: Vec::new(),
        condemned: vec![[7; 16]],
        quarantined: vec![[8; 16]],
        forgotten: vec![KekScope::Bucket(BucketId(9))],
        successor: Some(Successor { cluster: ClusterId(2), name: "next".into(), backup: BackupId([4; 8]), time_ms: 5 }),
        dismissed: vec![77],
        condemned_keks: Vec::new(),
        refused: Vec::new(),
    }
}

/// Opens the repository in a golden file, which has a backup of these shards.
async fn open_golden(file: &str, shards: Option<ShardSpan>, calendar: Calendar) -> Repository {
    let found: String =
        written(shards, calendar).await.iter().map(|(name, bytes)| format!("{name} {}\n", hex(bytes))).collect();
    let golden = golden::golden(file, &found);
    // The other files depend on the version of zstd.
    assert!(found.lines().take(2).eq(golden.lines().take(2)), "the format has changed");
    let target = Arc::new(Memory::default());
    for (name, digits) in golden.lines().map(|line| line.split_once(' ').unwrap()) {
        target.overwrite(name, data_encoding::HEXLOWER.decode(digits.as_bytes()).unwrap().into(), 0);
    }
    Repository::open(target, &key(0)).await.unwrap()
}

#[tokio::test]
async fn the_golden_repository_of_a_range_is_restored_and_has_a_format_that_older_programs_call_newer() {
    let start = ShardStart { bucket: BucketId(9), key: "m".into() };
    let span = ShardSpan { from: Some(SpanBound { group: plinth_protocol::GroupId(2), start }), to: None };
    let repository = open_golden("backup_repository_of_range.hex", Some(span.clone()), Calendar::default()).await;
    assert_sound(&repository, 1).await;
    assert_eq!(repository.summaries().await.unwrap()[0].shards, Some(span.name()));
    let manifest = repository.latest().await.unwrap().unwrap();
    assert_eq!(manifest.contents.span(), &span);
    restore(&repository, &manifest, []).await.unwrap();
    let formats =
        Vec::from_iter(written(Some(span), Calendar::default()).await.iter().take(4).map(|(_, bytes)| bytes[8]));
    assert_eq!(formats, [1, 1, 2, 2], "the first link, a KEK, the backup's link, its manifest");
}

#[tokio::test]
async fn the_golden_repository_with_a_calendar_is_restored_and_has_a_format_that_older_programs_call_newer() {
    let calendar = Calendar(vec![Correction { from_ms: 400, skipped_ms: 800_000 }]);
    let repository = open_golden("backup_repository_with_calendar.hex", None, calendar.clone()).await;
    assert_sound(&repository, 1).await;
    assert_eq!(chain::calendar_of(&repository.summaries().await.unwrap()), calendar);
    let manifest = repository.latest().await.unwrap().unwrap();
    assert_eq!(manifest.contents.calendar, calendar);
    restore(&repository, &manifest, []).await.unwrap();
    assert_eq!(Vec::from_iter(written(None, calendar).await.iter().take(4).map(|(_, bytes)| bytes[8])), [1, 1, 3, 3]);
}

#[tokio::test]
async fn the_golden_repository_is_restored() {
    let repository = open_golden("backup_repository.hex", None, Calendar::default()).await;
    assert_sound(&repository, 1).await;
    assert_eq!(State { backups: Vec::new(), ..repository.state().await.unwrap() }, state());
    let manifest = repository.latest().await.unwrap().unwrap();
    restore(&repository, &manifest, []).await.unwrap();
    assert_eq!(repository.reader(&manifest).await.unwrap().get(stripe_id(2)).await.unwrap(), "two");

    let leaf = |id, bytes: &[u8]| sha256(&[&[0][..], &key_of(id), &sha256(bytes)].concat());
    let node = |left: [u8; 32], right: [u8; 32]| sha256(&[&[1][..], &left, &right].concat());
    let left = node(leaf(manifest.contents.groups[0].rows[0], &rows(1)), leaf(stripe_id(1), b"one"));
    assert_eq!(manifest.root, node(left, leaf(stripe_id(2), b"two")));
}

#[test]
fn a_state_with_condemned_keks_is_that_of_the_golden_file() {
    let condemned_keks = vec![format!("{}{}", keks::prefix_of(KEK), hex(&[6; 16]))];
    let bytes = plinth_protocol::wire::Wire::to_wire(&State { condemned_keks, ..state() });
    golden::assert_golden("backup_condemned_keks.hex", &format!("state {}\n", hex(&bytes)));
}

#[test]
fn a_state_with_refused_backups_is_that_of_the_golden_file() {
    let bytes = plinth_protocol::wire::Wire::to_wire(&State { refused: vec![BackupId([3; 8])], ..state() });
    golden::assert_golden("backup_refused.hex", &format!("state {}\n", hex(&bytes)));
}

#[test]
fn the_controls_in_a_manifest_are_those_of_the_golden_file() {
    use plinth_protocol::keys::{destruction::Veto, rotation::KeyTarget};
    let placed = plinth_protocol::meta::JobChange {
        by: "an".into(),
        at: plinth_protocol::HybridTime(7),
        reason: "a case".into(),
    };
    let veto = Veto { name: "court".into(), target: KeyTarget::All, digest: [1; 32], placed, until_ms: Some(300) };
    let controls = Some(crate::contents::Controls { has_roles: true, profile: Some(3), vetoes: vec![veto] });
    let bytes = plinth_protocol::wire::Wire::to_wire(&Contents { controls, ..contents(1, BlobId::Content([2; 32])) });
    golden::assert_golden("backup_controls.hex", &format!("contents {}\n", hex(&bytes)));
}
