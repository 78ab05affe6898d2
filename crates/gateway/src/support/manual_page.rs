//! Generates the support matrix of `docs/s3.md` from the support table that the gateway obeys, and tests that the page
//! is up to date.
//!
//! `PLINTH_BLESS=1 cargo test --workspace --lib support_matrix` writes the page anew.

use super::*;
use std::fmt::Write as _;

const BEGIN: &str = "<!-- support matrix: begin (generated from crates/gateway/src/support/table.rs) -->\n";
const END: &str = "<!-- support matrix: end -->";

/// Why words are refused: the later work that they belong to, or why there is none. Each has parts of the words' names.
const REASONS: &[(&str, &[&str])] = &[
    ("as at AWS: an object can only be changed to SSE-KMS", &["objectencryption/"]),
    ("never: a replica belongs to the owner of the access key that operators name", &["destination/acc"]),
    ("never: each cluster has keys of its own", &["usesourcemultiregionkey"]),
    ("never: operators watch the lag of every bucket", &["destination/replicationtime", "destination/metrics"]),
    ("never: every storage class is read at once", &["restoreobject"]),
    ("later work: a default storage class for a bucket", &["storageclass"]),
    ("later work: metadata tables", &["bucketmetadata"]),
    ("an extension of MinIO", &["snowball"]),
    ("later work: object annotations", &["annotation"]),
    ("later work: further checksums", &["checksum"]),
    ("later work: access by tags of buckets", &["abac"]),
    ("later work: event holds of object lock", &["eventhold", "event-hold"]),
    ("later work: reading parts of open uploads", &["getpart", "`?part`"]),
    (
        "AWS has it for directory buckets only",
        &[
            "session",
            "directory-buckets",
            "x-amz-if-match-",
            "/lastmodifiedtime",
            "object/size",
            "/location",
            "/bucket",
        ],
    ),
    ("never: a service of AWS's own network or billing", &["accelerate", "analytics", "metrics", "intelligenttiering"]),
    ("never: the store runs no code over objects", &["select", "writegetobjectresponse", "cloudfunction"]),
    ("never: events go only to the targets that operators name", &["eventbridge"]),
    ("never: log objects belong to the owner of their bucket", &["targetgrants"]),
    ("never: AWS has ended it", &["torrent"]),
    ("never: accounts have no MFA devices or e-mail addresses", &["mfa", "emailaddress"]),
    ("never: not part of AWS's API", &["content-range", "rdma"]),
];

#[test]
#[allow(clippy::disallowed_methods)] // The page is a file of this repository, not data of a node.
fn the_page_has_the_support_matrix_of_the_table() {
    let member = std::env::var("CARGO_MANIFEST_DIR").expect("cargo tells its tests");
    let path = format!("{member}/../../docs/s3.md");
    let mut page = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("docs/s3.md: {error}"));
    let start = page.find(BEGIN).expect("docs/s3.md has the first marker") + BEGIN.len();
    let end = start + page[start..].find(END).expect("docs/s3.md has the second marker behind the first");
    let wanted = matrix();
    if std::env::var_os("PLINTH_BLESS").is_some() {
        page.replace_range(start..end, &wanted);
        std::fs::write(&path, &page).unwrap_or_else(|error| panic!("docs/s3.md can't be written: {error}"));
        return;
    }
    for (found, wanted) in page[start..end].lines().zip(wanted.lines()) {
        assert_eq!(found, wanted, "docs/s3.md differs from the support table; PLINTH_BLESS=1 writes it anew");
    }
    assert_eq!(&page[start..end], wanted, "docs/s3.md differs from the support table; PLINTH_BLESS=1 writes it anew");
}

fn matrix() -> String {
    let mut out = String::new();
    operations(&mut out);
    headers(&mut out);
    parameters(&mut out);
    elements(&mut out);
    reasons(&mut out);
    out
}

fn operations(out: &mut String) {
    out.push_str("\n### Operations\n\n| supported | request | action | resource | authentication |\n");
    out.push_str("| --- | --- | --- | --- | --- |\n");
    for row in OPERATIONS.iter().filter(|row| row.support == Support::Implemented) {
        let _ = writeln!(out, "| {} | {} | {} |", row.name, request(row), needs(row.needs));
    }
    for row in CONTROL_OPERATIONS {
        let _ = writeln!(out, "| {} | `{} /v20180820/tags/ARN` | {} |", row.name, row.method, needs(row.needs));
    }
    out.push_str("\n| refused | request | answer |\n| --- | --- | --- |\n");
    for row in OPERATIONS {
        if let Support::Refused(code) = row.support {
            let _ = writeln!(out, "| {} | {} | {} |", row.name, request(row), answer(code));
        }
    }
}

fn needs(needs: Needs) -> String {
    let resource = match needs.resource {
        ResourceKind::Account => "`*`",
        ResourceKind::NewBucket | ResourceKind::Bucket => "bucket",
        ResourceKind::Object => "object",
        ResourceKind::EachKey => "each object",
    };
    let authentication = match needs.authentication {
        Authentication::Signed => "signed",
        Authentication::Optional => "signed or anonymous",
        Authentication::Ignored => return "none | | none".to_owned(),
    };
    format!("`{}` | {resource} | {authentication}", needs.action.name())
}

fn request(row: &OperationRow) -> String {
    let place = match row.level {
        Level::Service => "/",
        Level::Bucket => "/bucket",
        Level::Object => "/bucket/key",
    };
    let parameter = row.parameter.map(|(name, value)| format!("{name}={value}"));
    let words: Vec<&str> = row.subresource.into_iter().chain(parameter.as_deref()).collect();
    let query = if words.is_empty() { String::new() } else { format!("?{}", words.join("&")) };
    let header = row.header.map(|name| format!(" with `{name}`")).unwrap_or_default();
    format!("`{} {place}{query}`{header}", row.method)
}

fn answer(code: Code) -> String {
    format!("{} `{}`", code.status(), code.name())
}

/// Names the operations that know a word; none are listed where all do.
fn known_to(operations: &[Operation]) -> String {
    match operations {
        [] => "every operation".to_owned(),
        // Some operations of S3 are one to the gateway.
        some => {
            let rows = OPERATIONS.iter().chain(CONTROL_OPERATIONS);
            let rows = rows.filter(|row| row.operation.is_some_and(|operation| some.contains(&operation)));
            rows.map(|row| row.name).collect::<Vec<_>>().join(", ")
        }
    }
}

fn headers(out: &mut String) {
    out.push_str("\n### Headers\n\n| supported | by | values | on other operations |\n| --- | --- | --- | --- |\n");
    for row in HEADERS.iter().filter(|row| row.support == Support::Implemented) {
        let values = match row.values {
            Values::Any => String::new(),
            Values::OneOf(values, code) => format!("`{}`, else {}", values.join("`, `"), answer(code)),
        };
        let values = match (row.may_be_empty, values.is_empty()) {
            (true, true) => "may be empty".to_owned(),
            (true, false) => format!("empty, {values}"),
            (false, _) => values,
        };
        let elsewhere = match (row.operations, row.harmless_because) {
            ([], _) => String::new(),
            (_, Some(because)) => format!("harmless: {because}"),
            (_, None) if row.elsewhere != Code::NotImplemented => answer(row.elsewhere),
            (_, None) => "refused".to_owned(),
        };
        let _ = writeln!(out, "| `{}` | {} | {values} | {elsewhere} |", row.name, known_to(row.operations));
    }
    out.push_str("\n| harmless | why |\n| --- | --- |\n");
    for row in HEADERS.iter().filter(|row| row.support == Support::Harmless) {
        let _ = writeln!(out, "| `{}` | {} |", row.name, row.harmless_because.unwrap_or_default());
    }
    out.push_str("\n| refused | answer |\n| --- | --- |\n");
    for row in HEADERS {
        if let Support::Refused(code) = row.support {
            let _ = writeln!(out, "| `{}` | {} |", row.name, answer(code));
        }
    }
    let _ = writeln!(out, "| any other `x-amz-*` or `x-plinth-*` | {} |", answer(Code::NotImplemented));
}

fn parameters(out: &mut String) {
    out.push_str("\n### Query parameters\n\n| parameter | supported by |\n| --- | --- |\n");
    for row in PARAMETERS {
        let support = match row.support {
            Support::Implemented => known_to(row.operations),
            Support::Harmless => "harmless".to_owned(),
            Support::Refused(code) => format!("refused: {}", answer(code)),
        };
        let _ = writeln!(out, "| `{}` | {support} |", row.name);
    }
}

fn elements(out: &mut String) {
    out.push_str("\n### Elements of request documents\n\n| document | supported | refused |\n| --- | --- | --- |\n");
    for document in ELEMENTS {
        let (known, refused): (Vec<_>, Vec<_>) =
            document.elements.iter().partition(|row| !matches!(row.support, Support::Refused(_)));
        let names = |rows: Vec<&ElementRow>| rows.iter().map(|row| format!("`{}`", row.path)).collect::<Vec<_>>();
        let _ = writeln!(out, "| `{}` | {} | {} |", document.root, names(known).join(", "), names(refused).join(", "));
    }
    out.push('\n');
}

fn reasons(out: &mut String) {
    let is_refused = |support| matches!(support, Support::Refused(_));
    let mut words: Vec<String> = Vec::new();
    words.extend(OPERATIONS.iter().filter(|row| is_refused(row.support)).map(|row| row.name.to_owned()));
    words.extend(HEADERS.iter().filter(|row| is_refused(row.support)).map(|row| format!("`{}`", row.name)));
    words.extend(PARAMETERS.iter().filter(|row| is_refused(row.support)).map(|row| format!("`?{}`", row.name)));
    for document in ELEMENTS {
        let refused = document.elements.iter().filter(|row| is_refused(row.support));
        words.extend(refused.map(|row| format!("`{}/{}`", document.root, row.path)));
    }
    out.push_str("### Why they are refused\n\n| reason | refused |\n| --- | --- |\n");
    for (reason, parts) in REASONS {
        let meant = words.extract_if(.., |word| parts.iter().any(|part| word.to_lowercase().contains(part)));
        let meant: Vec<String> = meant.collect();
        if !meant.is_empty() {
            let _ = writeln!(out, "| {reason} | {} |", meant.join(", "));
        }
    }
    if !words.is_empty() {
        let _ = writeln!(out, "| no reason given | {} |", words.join(", "));
    }
    out.push('\n');
}
