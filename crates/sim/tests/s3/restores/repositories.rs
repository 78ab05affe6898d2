//! Tests of restores from a backup repository in a bucket, with more than a page of each kind of record, and from
//! repositories that return false data.
//!
//! `PLINTH_FULL=1` gives more than a page of buckets too, and damages each file at many places.

use super::*;
use crate::s3::client::{ACCESS_KEY, SECRET};
use bytes::Bytes;
use plinth_backup::replay::Replayed;
use plinth_backup::repository::{Bucket, Options};
use plinth_protocol::meta::{IMPORTS_MAX, Import, ImportCommand, Imported, ImportedVersion, Outcome};
use plinth_protocol::object::{Body, Etag, ObjectBody, ObjectRow, StoredHeaders};
use plinth_protocol::{RequestId, VersionId};
use plinth_remote::{Remote, Settings};

fn scale(short: u64, full: u64) -> u64 {
    if std::env::var("PLINTH_FULL").is_ok_and(|value| value == "1") { full } else { short }
}

impl Server {
    /// Gives a bucket with versions a small one for each key, much faster than PUTs do.
    async fn store_many(&self, bucket: &str, keys: impl Iterator<Item = String>) {
        let (client, bucket) = (self.wire.granted(Role::Restore, |link| link).await, self.row(bucket).await.bucket);
        let version = |(number, key): (usize, String)| {
            let (bytes, id) = (content(500 + number % 100), client.draw().max(1));
            let etag = Etag { md5: Md5::digest(&bytes).into(), parts: None };
            let row =
                ObjectRow::new(bytes.len() as u64, etag, HybridTime::from_millis(1 + number as u64), RequestId(id));
            let headers = StoredHeaders { standard: Vec::new(), user: Vec::new() };
            let body = Some(ObjectBody::new(headers, Body::Inline(bytes.into()).into()));
            ImportedVersion {
                key,
                row: ObjectRow { version: Some(VersionId(id)), ..row },
                body,
                over: None,
                parts: None,
            }
        };
        for some in keys.enumerate().map(version).collect::<Vec<_>>().chunks(IMPORTS_MAX) {
            let import = ImportCommand::Import(Import { bucket, versions: some.to_vec() });
            let outcome = client.mutate(client.group_of(bucket, ""), import.into(), None, soon()).await.unwrap();
            assert_eq!(outcome, Outcome::Imported(vec![Imported::Written; some.len()]));
        }
    }
}

#[tokio::test]
async fn many_pages_come_back_from_a_bucket_and_a_drill_takes_a_sample_of_them() {
    let (mut old, new, vault) = tokio::join!(Backed::start(), Server::alone(ClusterId(2), NEW), Server::with_bucket());
    let settings = Settings::new(&format!("http://{}", vault.address), ACCESS_KEY, SECRET);
    let remote = Remote::open(&settings, Arc::new(plinth_node::clock::wall_clock_ms)).unwrap();
    let files = Arc::new(Bucket::new(remote, &vault.own("bucket"), "r"));
    old.repository = Repository::create(files, &SecretKey::draw()).await.unwrap();
    let (s3, empty) = (&old.s3, scale(1, 1010));
    for bucket in ["deep".into(), "wide".into()].into_iter().chain((0..empty).map(|number| format!("empty{number}"))) {
        s3.done(request("PUT", &format!("/{bucket}"))).await;
        s3.keep_versions(&bucket, "Enabled").await;
    }
    s3.store_many("deep", std::iter::repeat_n("k".into(), 1050)).await;
    s3.store_many("wide", (0..1050).map(|number| format!("k{number}"))).await;
    s3.store("/wide/large", 300_000).await;
    let backup = old.back_up().await;

    let target = new.wire.granted(Role::Restore, |link| link).await;
    let drilled = drill(&old.repository, &target, &scratch, None, Arc::default()).await.unwrap();
    assert_eq!((drilled.objects, drilled.whole.versions, drilled.whole.buckets), (1000, 2101, 2 + empty));
    let sampled = [new.rows("deep").await.len(), new.rows("wide").await.len()];
    assert!(sampled.iter().sum::<usize>() == 1000 && sampled[0].abs_diff(500) <= 1, "{sampled:?}");

    new.client.directory_now().await.unwrap();
    new.store_many("wide", (0..1050).map(|number| format!("new{number}"))).await;
    assert_eq!(old.restore(&new, old.over("deep")).await.unwrap().removed.get(), 0);
    let (restored, wanted) = (new.rows("deep").await, s3.rows("deep").await);
    assert!(restored == wanted, "{} of {}", restored.len(), wanted.len());
    let done = old.restore(&new, old.over("wide")).await.unwrap();
    assert_eq!((done.written.get(), done.removed.get()), (1051 - sampled[1] as u64, 1050));
    assert!(new.done(request("GET", "/wide/large")).await.body == content(300_000));

    // For one object the rows of no other are replayed.
    let (wide, reader) = (s3.row("wide").await.bucket, old.repository.reader(&backup).await.unwrap());
    let needed = |row: &BucketRow| (row.bucket == wide).then(|| Keys { prefix: "k7".into(), is_exact: true });
    let rows = Replayed::load(&reader, &backup, backup.contents.latest, &scratch, &needed).await.unwrap();
    assert_eq!(["k69", "k7", "k70"].map(|key| rows.has_object(wide, key).unwrap()), [false, true, false]);
}

/// Returns what a lying target may show in the place of a file.
fn lies(name: &str, bytes: &Bytes, others: &[(String, Bytes)]) -> Vec<Option<Bytes>> {
    let flipped = |at: usize| Bytes::from([&bytes[..at], &[bytes[at] ^ 1], &bytes[at + 1..]].concat());
    let places = scale(2, 200) as usize;
    let mut lies = vec![bytes.slice(..bytes.len() - 1), Bytes::new()];
    lies.extend((0..=places).map(|place| flipped((bytes.len() - 1) * place / places)));
    let folder = name.split('/').next().unwrap();
    lies.extend(others.iter().filter(|(name, it)| name.starts_with(folder) && it != bytes).map(|(_, it)| it.clone()));
    lies.into_iter().map(Some).chain([None]).collect()
}

#[tokio::test]
async fn no_lie_about_any_file_changes_what_is_restored_or_touches_the_target() {
    let (mut old, new) = tokio::join!(Backed::start(), Server::alone(ClusterId(2), NEW));
    let (key, note) = (SecretKey::draw(), Arc::new(Memory::default()));
    let options = |note: Arc<Memory>| Options { note: Some(note), ..Options::default() };
    old.s3.done(request("PUT", "/bucket")).await;
    // Another repository under the same key.
    let foreign = Arc::new(Memory::default());
    old.repository = Repository::create(foreign.clone(), &key).await.unwrap();
    old.back_up().await;
    old.files = Arc::default();
    old.repository = Repository::create_with(old.files.clone(), &key, options(note.clone())).await.unwrap();
    old.s3.store("/bucket/a", 9000).await;
    old.back_up().await;
    let older = old.files.fork();
    old.s3.store("/bucket/b", 9000).await;
    let at = old.back_up().await.contents.latest;

    let mut link = None;
    let counting = |inner| Arc::new(Mortal { link: inner, commits: i64::MAX.into(), killed: Arc::default() });
    let target = new.wire.granted(Role::Restore, |inner| link.insert(counting(inner)).clone()).await;
    let check = async |files: Memory| {
        let repository = Repository::open_with(Arc::new(files), &key, options(Arc::new(note.fork()))).await?;
        let restore = Restore::prepare(&repository, &target, &scratch, whole(), Arc::default()).await?;
        restore.check_consent().map(|()| (restore.at, restore.forecast.versions, restore.forecast.bytes))
    };
    assert_eq!(check(old.files.fork()).await, Ok((at, 2, 18_000)));
    assert!(check(older).await.unwrap_err().to_string().contains("withheld"));
    let (own, mut refused, mut told) = (old.files.files(""), 0, 0);
    let others = [own.clone(), foreign.files("")].concat();
    for (name, lie) in
        own.iter().flat_map(|(name, bytes)| lies(name, bytes, &others).into_iter().map(move |it| (name, it)))
    {
        let files = old.files.fork();
        files.damage(name, lie);
        // A restore does not need every byte of every file.
        match check(files).await {
            Ok(restored) => assert_eq!(restored, (at, 2, 18_000), "{name}"),
            Err(RestoreError::Repository(_) | RestoreError::Damaged(_)) => refused += 1,
            Err(error) => panic!("{name}: {error}"),
        }
        told += 1;
    }
    assert!(refused * 2 > told, "{refused} of {told}");
    assert_eq!(link.unwrap().commits.load(Ordering::SeqCst), i64::MAX);
}
