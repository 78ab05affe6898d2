//! `plinth audit export`: writes the whole trail as evidence, or the matching records as JSON lines or CSV.

use super::answers::AuditExport;
use super::reader::{Part, Reader, Stream, Walk, unless_denied};
use super::requests::{ExportAudit, ExportFormat, Wanted};
use super::search::with_silent;
use crate::operator::Operator;
use crate::report::Report;
use crate::security::signed;
use plinth_audit::search::{Record, Search};
use plinth_audit::segment::Packer;
use plinth_client::audit::latest::CLOCK_SLACK_MS;
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_diagnostics::wording::bytes_text;
use plinth_local::files;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use tokio::sync::mpsc;

/// The columns of CSV.
const COLUMNS: &str = "time,actor,account,access_key,address,via,action,resource,version,owner,outcome,error,status,\
                       request_id,detail,reason,approved_by,count,stream,number,hash,share,on_behalf_of,source,part";

/// What an export must have. Its operator signs it.
#[derive(Serialize, Deserialize)]
pub(super) struct Manifest {
    pub cluster: String,
    pub time: String,
    /// For each stream: the records after the first number, up to the second.
    pub streams: BTreeMap<String, (u64, u64)>,
    /// What could not be read.
    pub silent: Vec<String>,
}

pub(super) fn manifest_file(export: &Path) -> PathBuf {
    export.with_added_extension("manifest.json")
}

/// Appends a record as a row of CSV.
fn write_row(line: &[u8], out: &mut Vec<u8>) {
    let record: Record = serde_json::from_slice(line).unwrap_or_default();
    let cell = |name: &str| record.get(name).map(crate::columns::csv_cell).unwrap_or_default();
    out.extend_from_slice(COLUMNS.split(',').map(cell).collect::<Vec<_>>().join(",").as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// The making of one file.
struct Export<'a> {
    reader: &'a Reader<'a>,
    format: ExportFormat,
    search: Search,
    since_ms: u64,
    /// To the thread that writes. `None` says that the file is complete.
    out: mpsc::Sender<Option<Vec<u8>>>,
}

impl Export<'_> {
    async fn put(&self, part: Part, after: u64) -> Result<(), Error> {
        let mut out = Vec::new();
        let made = match (self.format, part) {
            (ExportFormat::Trail, Part::Stored(_, bytes)) => Ok(bytes),
            (ExportFormat::Trail, Part::Lines(lines)) => {
                Packer::new().and_then(|mut it| it.add(&lines).and_then(|()| it.finish()))
            }
            (format, part) => part
                .each(|text| {
                    self.search.each(text, |link, line| match format {
                        _ if link.head.number <= after => {}
                        ExportFormat::Csv => write_row(line, &mut out),
                        _ => out.extend([line, b"\n"].concat()),
                    });
                })
                .map(|()| out),
        };
        // The writing thread says why it has ended.
        let _ = self.out.send(Some(made.map_err(|error| Error::new(ErrorCode::Corrupt, error.to_string()))?)).await;
        Ok(())
    }

    async fn put_stream(&self, stream: &Stream) -> Result<(), Error> {
        let mut walk = Walk::new(self.reader, stream, self.since_ms);
        if self.format == ExportFormat::Trail {
            self.put(Part::Lines(walk.checkpoints().await?), 0).await?;
        }
        while let Some((part, after)) = walk.next().await?.filter(|_| !self.out.is_closed()) {
            self.put(part, after).await?;
        }
        Ok(())
    }
}

/// Carries out `plinth audit export`.
pub(crate) async fn run(operator: &Operator, args: &ExportAudit) -> Result<Report<AuditExport>, Error> {
    let ExportAudit { to, format, wanted } = args;
    let (filter, is_trail) = (wanted.filter(operator.now_ms)?, *format == ExportFormat::Trail);
    if is_trail && *wanted != Wanted::default() {
        return Err(Error::new(
            ErrorCode::CommandLine,
            "a filtered trail can't be verified: add --format jsonl or --format csv",
        ));
    }
    if files::exists(to) {
        return Err(Error::new(ErrorCode::Occupied, format!("{} exists: name a new file", to.display())));
    }
    let reader = super::reader::open(operator).await?;
    super::control::note_export(&reader, args).await?;
    reader.sign(false).await?;
    let (streams, mut silent) = reader.streams().await?;
    silent.extend(reader.lost_ends(&streams));
    let ((out, mut pieces), file) = (mpsc::channel::<Option<Vec<u8>>>(1), to.clone());
    let writing = tokio::task::spawn_blocking(move || {
        files::write_secret_by(&file, |file| {
            while let Some(piece) = pieces.blocking_recv().ok_or(io::ErrorKind::Interrupted)? {
                file.write_all(&piece)?;
            }
            Ok(())
        })
    });
    // The byte order mark has spreadsheets read UTF-8.
    let _ = out
        .send(Some(if *format == ExportFormat::Csv { format!("\u{feff}{COLUMNS}\r\n").into() } else { Vec::new() }))
        .await;
    let since_ms = filter.period_ms.0.unwrap_or(0).saturating_sub(CLOCK_SLACK_MS);
    let export = Export { reader: &reader, format: *format, search: Search::new(filter), since_ms, out };
    let mut expected = BTreeMap::new();
    for stream @ Stream { row, is_silent, .. } in &streams {
        match unless_denied(export.put_stream(stream).await)? {
            Ok(()) => expected.extend([(
                row.stream.clone(),
                (row.expired, if *is_silent { row.archived } else { row.signed.number }),
            )]),
            Err(why) => silent.push(format!("{}: {why}", row.stream)),
        }
    }
    let _ = export.out.send(None).await;
    let written = writing.await.unwrap_or_else(|error| Err(error.into())).and_then(|()| files::metadata(to));
    let bytes = written.map_err(|error| file_error(to, error))?.len();
    let (manifest, mut text) =
        (is_trail.then(|| manifest_file(to)), format!("Wrote {} ({}).\n", to.display(), bytes_text(bytes)));
    if let Some(file) = &manifest {
        let (cluster, time) =
            (reader.map.cluster.to_string(), plinth_diagnostics::wording::time_text(operator.cluster_ms()));
        // The export has all that the cluster has, but its verification must not call the trail whole.
        let silent = [silent.clone(), reader.unsigned_ends(&streams)].concat();
        signed::write(file, &Manifest { cluster, time, streams: expected, silent }, operator.signer()?)?;
        text += &format!(
            "Keep {} beside it. To check it: plinth audit verify {} --ca CERTIFICATE\n",
            file.display(),
            to.display()
        );
    }
    Ok(with_silent(
        Report::done(AuditExport { file: to.clone(), manifest, bytes, silent: silent.clone() }, text),
        &silent,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_text_in_a_spreadsheet() {
        for (name, cell) in
            [("=1+1", "\"'=1+1\""), (" @a", "\"' @a\""), ("a\"b\nc", "\"a\"\"b\nc\""), ("'a", "\"''a\"")]
        {
            let mut out = Vec::new();
            write_row(serde_json::json!({"resource": name, "status": 200}).to_string().as_bytes(), &mut out);
            assert_eq!(String::from_utf8(out).unwrap(), format!(",,,,,,,{cell},,,,,200,,,,,,,,,,,,\r\n"));
        }
    }
}
