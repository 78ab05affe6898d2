//! Tests of the reader of references, on Avro files that are written here byte by byte.

use super::*;
use std::io::Write;

const MARKER: &[u8] = b"0123456789abcdef";

fn long(number: i64) -> Vec<u8> {
    let mut rest = ((number << 1) ^ (number >> 63)) as u64;
    let mut bytes = Vec::new();
    while rest >= 0x80 {
        bytes.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    [bytes, vec![rest as u8]].concat()
}

fn sized(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    [&long(bytes.as_ref().len() as i64), bytes.as_ref()].concat()
}

/// Returns a file of blocks, each with its number of entries.
fn container(fields: Value, codec: &str, blocks: &[(i64, Vec<u8>)]) -> Vec<u8> {
    let schema = json!({ "type": "record", "name": "entry", "fields": fields }).to_string();
    let header = [sized("avro.schema"), sized(schema), sized("avro.codec"), sized(codec)].concat();
    let mut file = [b"Obj\x01", &long(2)[..], &header, &long(0), MARKER].concat();
    for (count, block) in blocks {
        file.extend([&long(*count), &sized(block), MARKER].concat());
    }
    file
}

fn url(path: &str) -> String {
    format!("{}/{path}", location().url("lake"))
}

fn list_fields() -> Value {
    json!([{ "name": "manifest_path", "type": "string" }, { "name": "manifest_length", "type": "long" }])
}

fn list_of(manifest_url: &str, bytes: usize) -> Vec<u8> {
    container(list_fields(), "null", &[(1, [sized(manifest_url), long(bytes as i64)].concat())])
}

/// Returns a manifest of entries with a status, a content and a URL. Each has its own block, and an empty block is between them.
fn manifest(entries: &[(i64, i64, String)]) -> Vec<u8> {
    let partition = json!({ "type": "record", "name": "r102", "fields": [
        { "name": "tỉnh thành", "type": ["null", { "type": "string", "logicalType": "uuid" }], "default": null },
    ] });
    let file = json!({ "type": "record", "name": "r2", "fields": [
        { "name": "content", "type": "int" }, { "name": "file_path", "type": "string" }, { "name": "partition", "type": partition },
    ] });
    let blocks = entries.iter().flat_map(|(status, content, url)| {
        [(1, [long(*status), long(*content), sized(url), long(1), sized("Huế")].concat()), (0, Vec::new())]
    });
    container(
        json!([{ "name": "status", "type": "int" }, { "name": "data_file", "type": file }]),
        "null",
        &Vec::from_iter(blocks),
    )
}

fn walk(list: &[u8], manifest: &[u8]) -> Result<References> {
    let mut table = with_snapshots("2", 1);
    table.root["snapshots"][0]["manifest-list"] = url("metadata/list").into();
    table.root["snapshots"][0]["summary"]["total-data-files"] = "1".into();
    table.root["statistics"] = json!([{ "statistics-path": url("metadata/stats") }]);
    table.root["metadata-log"] = json!([{ "metadata-file": url("metadata/old") }]);
    let mut references = References::of(&table, &location(), &Pointer::parse(b"1").unwrap())?;
    while let Some(wanted) = references.poll_read() {
        references.handle_file(&wanted, if wanted.key.ends_with("list") { list } else { manifest })?;
    }
    Ok(references)
}

#[test]
fn every_kind_of_file_is_found() {
    let entries = [
        (1, 0, url("data/added")),
        (0, 0, url("data/kept").replace("s3:", "s3a:")),
        (2, 0, url("data/removed")),
        (1, 1, url("data/deletes")),
        (1, 0, url("data/twin").replace("lake/", "lake//")),
    ];
    let manifest = manifest(&entries);
    let found = walk(&list_of(&url("metadata/m"), manifest.len()), &manifest).unwrap();
    let prefix = location().prefix();
    let needed = Vec::from_iter(found.needed().map(|key| key.strip_prefix(&prefix).unwrap())).join(" ");
    let metadata = "metadata/list metadata/m metadata/stats metadata/v1.metadata.json metadata/version-hint.text";
    assert_eq!(needed, format!("data/added data/deletes data/kept {metadata}"));
    assert_eq!(
        ["metadata/old", "data/twin", "data/removed"].map(|path| found.uses(&format!("{prefix}{path}"))),
        [true, true, false]
    );
    assert_eq!(Vec::from_iter(found.still_described()), [format!("{prefix}data/removed")]);
    assert_eq!((found.delete_files(), found.outside()), (1, 1));
}

#[test]
fn a_file_that_is_cut_or_leads_elsewhere_makes_the_references_unknown() {
    let manifest = manifest(&[(1, 0, url("data/a")), (1, 0, url("data/b"))]);
    let list = list_of(&url("metadata/m"), manifest.len());
    assert!(walk(&list, &manifest).is_ok());
    assert!((0..manifest.len()).all(|length| walk(&list, &manifest[..length]).is_err()));
    assert!((0..list.len()).all(|length| walk(&list[..length], &manifest).is_err()));
    assert!(walk(&list_of("s3://lake/other/metadata/m", manifest.len()), &manifest).is_err());
    assert!(walk(&manifest, &manifest).is_err());
    for at in 0..manifest.len() {
        let mut flipped = manifest.clone();
        flipped[at] ^= 0x81;
        let _ = walk(&list, &flipped);
    }
}

#[test]
fn a_small_file_can_take_neither_much_memory_nor_much_time() {
    let with = |kind: Value| {
        Value::from_iter(
            list_fields().as_array().unwrap().iter().cloned().chain([json!({ "name": "x", "type": kind })]),
        )
    };
    let entry = |rest: Vec<u8>| [sized("m"), long(1), rest].concat();
    let mut packer = flate2::write::DeflateEncoder::new(Vec::new(), flate2::Compression::fast());
    packer.write_all(&vec![0; AVRO_BYTES_MAX + 1]).unwrap();
    let nested = (0..200).fold(json!("long"), |inner, _| json!({ "type": "array", "items": inner }));
    for file in [
        container(list_fields(), "deflate", &[(1, packer.finish().unwrap())]),
        container(list_fields(), "null", &[(i64::MAX, entry(Vec::new()))]),
        container(
            with(json!({ "type": "array", "items": "null" })),
            "null",
            &[(1, entry([long(500_000), long(0)].concat()))],
        ),
        container(with(json!("entry")), "null", &[(1, entry(Vec::new()).repeat(100_000))]),
        container(with(nested), "null", &[]),
        container(list_fields(), "bzip2", &[]),
    ] {
        assert!(matches!(named_files(&file, |_| Ok(())), Err(Error::Invalid(_))));
    }
}

#[test]
fn metadata_in_gzip_is_read_within_the_same_bound() {
    let gzip = |content: &[u8]| {
        let mut packer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        packer.write_all(content).unwrap();
        packer.finish().unwrap()
    };
    let document = table("2").to_bytes().unwrap();
    assert_eq!(Metadata::parse(Kind::Table, &gzip(&document)), Ok(table("2")));
    assert!(Metadata::parse(Kind::Table, &gzip(&[document, vec![b' '; METADATA_BYTES_MAX]].concat())).is_err());
}
