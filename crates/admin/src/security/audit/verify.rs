//! `plinth audit verify`: checks a cluster's trail, or a copy of it, against its chains and signed checkpoints.

use super::answers::{AuditFinding, AuditVerification};
use super::export::{Manifest, manifest_file};
use super::reader::{Part, Reader, Stream, Walk, unless_denied};
use crate::operator::Operator;
use crate::report::Report;
use crate::security::signed;
use plinth_audit::segment;
use plinth_audit::verify::{Flaw, Judge, Verifier};
use plinth_diagnostics::error::{Error, ErrorCode, Exit, file_error};
use plinth_diagnostics::wording::count_text;
use plinth_local::files;
use plinth_protocol::Role;
use plinth_protocol::audit::Writer;
use plinth_transport::signature::Signature;
use std::io::BufRead;
use std::path::Path;

/// The first bytes of a file that zstd has written.
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// Accepts the checkpoints that a stream's own node has signed, and for a group those of a metadata node.
fn judge(authorities: &str) -> Judge<'_> {
    Box::new(move |claim, writer| {
        let signature = Signature { value: claim.signature.into(), certificate: claim.certificate.into() };
        signature.verify(claim.statement, authorities).is_ok_and(|(signer, _)| {
            let is_writer =
                if let Writer::Node(node) = writer { signer.node == node } else { signer.roles.contains(&Role::Meta) };
            is_writer && signer.cluster.to_string() == claim.cluster
        })
    })
}

fn conclude(verifier: Verifier<'_>, mut unchecked: Vec<String>) -> Report<AuditVerification> {
    let (streams, found) = verifier.finish();
    let finding = |it: plinth_audit::verify::Finding| AuditFinding {
        stream: it.stream,
        first: it.first,
        last: it.last,
        flaw: format!("{:?}", it.flaw).to_lowercase(),
    };
    let findings: Vec<AuditFinding> = found.into_iter().map(finding).collect();
    let records: u64 = streams.values().map(|it| it.records).sum();
    let unsigned_records = streams.values().map(|it| it.head.number.saturating_sub(it.signed).min(it.records)).sum();
    let unsigned = streams
        .iter()
        .filter(|(stream, it)| it.lacks_checkpoint() && findings.iter().all(|found| found.stream != **stream));
    unchecked.extend(unsigned.map(|(stream, _)| format!("{stream}: no checkpoint covers its end")));
    let streams = streams.values().filter(|it| it.records > 0).count() as u64;
    unchecked.extend((records == 0).then(|| "no record was found".into()));
    let (verdict, exit) = match (findings.is_empty(), unchecked.is_empty()) {
        (false, _) => ("The trail is NOT whole", Exit::Problem),
        (true, false) => ("No flaw was found, but not everything was checked", Exit::Partial),
        (true, true) => ("The trail is whole", Exit::Done),
    };
    let line = |text: String| format!("{}\n", plinth_protocol::text::one_line(&text));
    let mut text = format!(
        "{verdict}: {} in {}; {unsigned_records} are later than the last checkpoint.\n",
        count_text(records, "record"),
        count_text(streams, "stream")
    );
    text.extend(
        findings.iter().map(|it| line(format!("{:<11}{} {}-{}", it.flaw.to_uppercase(), it.stream, it.first, it.last))),
    );
    text.extend(unchecked.iter().map(|why| line(format!("UNCHECKED  {why}"))));
    let answer =
        AuditVerification { is_whole: exit == Exit::Done, streams, records, unsigned_records, findings, unchecked };
    Report { exit, ..Report::done(answer, text) }
}

async fn verify_stream(reader: &Reader<'_>, stream: &Stream, verifier: &mut Verifier<'_>) -> Result<(), Error> {
    let (row, mut walk) = (&stream.row, Walk::new(reader, stream, 0));
    // Only checkpoints up to the row's are taken: the walk ends at the head that the writer had then.
    let last = if stream.is_silent { row.archived } else { row.signed.number };
    verifier.expect_records(&row.stream, row.expired, last);
    verifier.handle_checkpoints(&walk.checkpoints().await?);
    let hand_over = |verifier: &mut Verifier<'_>, text: &[u8]| {
        let claims = plinth_audit::chain::lines(text)
            .filter(|line| plinth_audit::chain::Claim::read(line).is_some_and(|it| it.head.number <= last));
        claims.for_each(|line| verifier.handle_checkpoints(line));
    };
    while let Some((part, after)) = walk.next().await? {
        let read = part.each(|text| {
            hand_over(verifier, text);
            verifier.handle_records(text, after);
        });
        if let (Err(_), Part::Stored(segment, _)) = (read, part) {
            verifier.add(&row.stream, segment.first, segment.last, Flaw::Unreadable);
        }
    }
    Ok(())
}

/// Checks the trail of a cluster.
pub(crate) async fn of_cluster(operator: &Operator) -> Result<Report<AuditVerification>, Error> {
    let reader = super::reader::open(operator).await?;
    // A node that does not sign now is named below if it does not answer either.
    reader.sign(false).await?;
    let (streams, mut unchecked) = reader.streams().await?;
    unchecked.extend(reader.unsigned_ends(&streams));
    let roots = crate::security::authorities::rotation::all_roots(operator)?;
    let mut verifier = Verifier::new(judge(&roots), false);
    for (at, stream) in streams.iter().enumerate() {
        if stream.row.archived > 0 {
            operator.observer.step(&format!("{}, {} of {}", stream.row.stream, at + 1, streams.len()));
        }
        let done = unless_denied(verify_stream(&reader, stream, &mut verifier).await)?;
        if let Err(why) = done {
            verifier.abandon(&stream.row.stream);
            unchecked.push(format!("{}: {why}", stream.row.stream));
        }
    }
    let mut report = conclude(verifier, unchecked);
    for it in report.answer.findings.iter().take(plinth_protocol::audit::FLAWS_MAX) {
        if let Err(failure) = operator.client.note_flaw(&it.stream, it.first, it.last).await {
            report.text += &format!("The alarm A909 is not raised: {failure}\n");
            break;
        }
    }
    Ok(report)
}

/// Shows the lines of a file, compressed or not.
fn each_piece(file: &Path, visit: impl FnMut(&[u8])) -> Result<std::io::Result<()>, Error> {
    let mut text = files::reader(file).map_err(|error| file_error(file, error))?;
    let is_packed = text.fill_buf().map_err(|error| file_error(file, error))?.starts_with(&ZSTD_MAGIC);
    Ok(if is_packed { segment::unpack(text, visit) } else { segment::each_piece(text, visit) })
}

/// Checks an export, segments, or the files of a syslog server, in their order. Needs no cluster. Blocks.
pub fn of_files(all: &[impl AsRef<Path>], authority: &Path) -> Result<Report<AuditVerification>, Error> {
    let authorities = files::read_text(authority).map_err(|error| file_error(authority, error))?;
    plinth_transport::certificate::validity(
        authorities.split_inclusive("END CERTIFICATE-----").next().unwrap_or_default(),
    )
    .map_err(|error| Error::new(ErrorCode::CommandLine, format!("{}: {error}", authority.display())))?;
    let (mut verifier, mut unchecked, mut has_manifest) = (Verifier::new(judge(&authorities), true), Vec::new(), false);
    for file in all.iter().map(AsRef::as_ref) {
        if files::exists(&manifest_file(file)) {
            let (manifest, _): (Manifest, _) = signed::read(&manifest_file(file), &authorities)?;
            manifest.streams.iter().for_each(|(stream, (after, last))| verifier.expect_records(stream, *after, *last));
            unchecked.extend(manifest.silent);
            has_manifest = true;
        }
        // The second pass names what can't be read.
        let _ = each_piece(file, |text| verifier.handle_checkpoints(text))?;
    }
    for file in all.iter().map(AsRef::as_ref) {
        if each_piece(file, |text| verifier.handle_records(text, 0))?.is_err() {
            verifier.add(&file.display().to_string(), 0, 0, Flaw::Unreadable);
        }
    }
    unchecked.extend(
        (!has_manifest).then(|| "without a manifest, whole streams and the ends of streams may be lacking".into()),
    );
    Ok(conclude(verifier, unchecked))
}
