//! Words the catalogue of open data: DCAT as JSON-LD, with the properties that DCAT-AP demands, and a page for people.

use super::checksums::{File, Summary};
use plinth_protocol::sharing::{OPEN_DATA_BUCKET, Publication};
use plinth_protocol::text::escape_html;
use plinth_remote::{date_text, encode};
use serde_json::{Value, json};
use std::sync::Arc;

const CATALOGUE: &str = "catalog.jsonld";
const PAGE: &str = "index.html";
const STYLE: &str = "body{font:1rem/1.5 system-ui,sans-serif;max-width:62rem;margin:2rem auto;padding:0 1rem}\
    section{border-top:1px solid #bbb;margin-top:1.5rem}dl{display:grid;grid-template-columns:max-content auto;gap:0 1rem}\
    dt{color:#555}dd{margin:0}th,td{text-align:left;padding:.1rem 1rem .1rem 0}a,code{overflow-wrap:anywhere}";

/// Returns the key, the media type and the text of both documents. Other tasks get their turn between data sets.
pub(super) async fn documents(
    cluster: &str,
    sets: &[(Arc<Publication>, Option<Arc<Summary>>)],
) -> [(&'static str, &'static str, String); 2] {
    let newest = sets.iter().map(|(set, _)| &**set).max_by_key(|set| set.issued_ms);
    let mut graph = head(cluster, newest).to_string();
    graph.replace_range(graph.len() - 1.., ",\"dcat:dataset\":[");
    let mut page = format!(
        "<!doctype html>\n<html lang=\"vi\"><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">\
         <title>Dữ liệu mở · Open data</title><style>{STYLE}</style>\n<main><h1>Dữ liệu mở · Open data</h1>\
         <p>Bộ dữ liệu · Data sets: {}. <a href=\"{CATALOGUE}\">DCAT (JSON-LD)</a></p>\n",
        sets.len()
    );
    for (at, (set, summary)) in sets.iter().enumerate() {
        graph += &format!("{}\n{}", if at > 0 { "," } else { "" }, dataset(set, summary.as_deref()));
        page += &section(set, summary.as_deref());
        tokio::task::coop::consume_budget().await;
    }
    [(CATALOGUE, "application/ld+json", graph + "]}\n"), (PAGE, "text/html; charset=utf-8", page + "</main></html>\n")]
}

fn url(set: &Publication, bucket: &str, key: &str) -> String {
    // Clients take the parts `.` and `..` out of a path, unless the slashes around them are encoded.
    let slash = if key.split('/').any(|part| [".", ".."].contains(&part)) { "%2F" } else { "/" };
    format!("{}/{bucket}/{}", set.endpoint, Vec::from_iter(key.split('/').map(encode)).join(slash))
}

fn agent(name: &str) -> Value {
    json!({"@type": "foaf:Agent", "foaf:name": name})
}

fn head(cluster: &str, newest: Option<&Publication>) -> Value {
    let typed = |kind: &str| json!({"@type": kind});
    json!({
        "@context": {
            "dcat": "http://www.w3.org/ns/dcat#", "dct": "http://purl.org/dc/terms/", "foaf": "http://xmlns.com/foaf/0.1/",
            "spdx": "http://spdx.org/rdf/terms#", "xsd": "http://www.w3.org/2001/XMLSchema#",
            "dcat:accessURL": typed("@id"), "dcat:downloadURL": typed("@id"), "dcat:byteSize": typed("xsd:nonNegativeInteger"),
            "dct:issued": typed("xsd:dateTime"), "spdx:checksumValue": typed("xsd:hexBinary"),
        },
        "@id": newest.map_or(CATALOGUE.into(), |set| url(set, OPEN_DATA_BUCKET, CATALOGUE)),
        "@type": "dcat:Catalog",
        "dct:title": format!("Open data of {cluster}"),
        "dct:description": format!("All data sets that are published in {cluster}."),
        "dct:publisher": agent(cluster),
    })
}

fn sums_title(summary: &Summary) -> String {
    format!("SHA256SUMS ({}/{})", summary.summed, summary.files)
}

fn dataset(set: &Publication, summary: Option<&Summary>) -> Value {
    let licence = json!({"@id": set.licence, "@type": "dct:LicenseDocument"});
    let access = |title: &str, url: &str| {
        // CKAN recognises a file from an earlier harvest by this id alone.
        let id = format!("{url}#distribution");
        json!({"@id": id, "@type": "dcat:Distribution", "dct:title": title, "dcat:accessURL": url, "dct:license": licence})
    };
    let download = |title: &str, bucket: &str, file: &File| {
        let url = url(set, bucket, &file.key);
        let algorithm = json!({"@id": "spdx:checksumAlgorithm_sha256", "@type": "spdx:ChecksumAlgorithm"});
        let mut it = access(title, &url);
        (it["dcat:downloadURL"], it["dcat:byteSize"]) = (url.into(), file.bytes.to_string().into());
        it["spdx:checksum"] =
            json!({"@type": "spdx:Checksum", "spdx:algorithm": algorithm, "spdx:checksumValue": file.sha256});
        it
    };
    let mut all = vec![access(&format!("s3://{}", set.bucket_name), &url(set, &set.bucket_name, ""))];
    if let Some(summary) = summary {
        all.extend(summary.named.iter().map(|file| download(&file.key, &set.bucket_name, file)));
        all.push(download(&sums_title(summary), OPEN_DATA_BUCKET, &summary.sums));
    }
    json!({
        "@id": format!("{}#{}", url(set, OPEN_DATA_BUCKET, PAGE), set.bucket_name),
        "@type": "dcat:Dataset",
        "dct:identifier": set.bucket_name,
        "dct:title": set.title,
        "dct:description": if set.description.is_empty() { &set.title } else { &set.description },
        "dct:publisher": agent(&set.publisher),
        "dct:issued": date_text(set.issued_ms),
        "dct:license": licence,
        "dcat:distribution": all,
    })
}

fn section(set: &Publication, summary: Option<&Summary>) -> String {
    let link = |to: &str, text: &str| format!("<a href=\"{}\">{}</a>", escape_html(to), escape_html(text));
    let [name, title, description, publisher] =
        [&set.bucket_name, &set.title, &set.description, &set.publisher].map(|text| escape_html(text));
    let files =
        summary.map_or("<p>Đang tính mã kiểm tra · The checksums are being computed.</p>".into(), |summary| {
            let row = |title: &str, bucket: &str, File { key, bytes, sha256 }: &File| {
                format!(
                    "<tr><td>{}<td>{bytes}<td><code>{}</code>",
                    link(&url(set, bucket, key), title),
                    escape_html(sha256)
                )
            };
            let rows: String = summary.named.iter().map(|file| row(&file.key, &set.bucket_name, file)).collect();
            let (sums, shown) = (row(&sums_title(summary), OPEN_DATA_BUCKET, &summary.sums), summary.named.len());
            format!("<table><tr><th>Tệp · Files ({shown}/{})<th>Byte<th>SHA-256{rows}{sums}</table>", summary.files)
        });
    format!(
        "<section id=\"{name}\"><h2>{title}</h2><p>{description}</p><dl><dt>Cơ quan công bố · Publisher<dd>{publisher}\
         <dt>Giấy phép · Licence<dd>{}<dt>Ngày công bố · Published<dd>{:.10}<dt>S3<dd>{}</dl>{files}</section>\n",
        link(&set.licence, &set.licence),
        date_text(set.issued_ms),
        link(&url(set, &set.bucket_name, ""), &format!("s3://{}", set.bucket_name)),
    )
}
