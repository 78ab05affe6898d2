//! `Reporter`: keeps a gateway's sheets of usage in files, and reports each to the system group exactly once.
//!
//! A sheet's file is `usage/NODE/STREAM-NUMBER.sheet1` in the data folder; the digit is the format's version. It is removed once
//! the cluster has all its lines. A file that a crash has left is reported under its old numbers, so the cluster ignores the
//! lines that it has. Files are not synced: a power cut loses the seconds that were not reported.

use plinth_client::Client;
use plinth_gateway::usage::{Counters, Sheet, lines_of};
use plinth_local::files;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::usage::{TrafficLine, TrafficReport, USAGE_LINES_MAX, UsageCommand};
use plinth_protocol::{Failure, NodeId};
use plinth_transport::BoxFuture;
use std::collections::VecDeque;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Pause between two reports, and what each line adds to it: the system group's work does not grow with the buckets.
const REPORT_EVERY: Duration = Duration::from_secs(5);
const PAUSE_PER_LINE: Duration = Duration::from_millis(10);
/// How long a stopping gateway tries to report. Its next start reports the rest.
const LAST_REPORT_TIME_MAX: Duration = Duration::from_secs(1);
/// Bytes of a file: about 12,000 slots.
const SHEET_BYTES: u64 = 1 << 20;
/// Report numbers that each sheet has for itself.
const REPORTS_PER_SHEET: u64 = 1 << 16;
const EXTENSION: &str = ".sheet1";

/// The stream of a sheet, and its number there.
type SheetId = (u128, u64);

/// The reporting of one gateway.
pub(crate) struct Reporter {
    /// Where the gateway counts.
    pub counters: Arc<Counters>,
    client: Client,
    folder: PathBuf,
    present: SheetId,
    /// The sheets that wait, each stream's in their order.
    closed: VecDeque<(SheetId, Vec<TrafficLine>)>,
}

fn path_of(folder: &Path, (stream, number): SheetId) -> PathBuf {
    folder.join(format!("{stream:032x}-{number:016x}{EXTENSION}"))
}

/// Reads a file that an earlier process has left.
fn read_left(file: &Path) -> Option<(SheetId, Vec<TrafficLine>)> {
    let (stream, number) = file.file_name()?.to_str()?.strip_suffix(EXTENSION)?.split_once('-')?;
    let id = (u128::from_str_radix(stream, 16).ok()?, u64::from_str_radix(number, 16).ok()?);
    let mut bytes = Vec::new();
    let read = files::reader(file).and_then(|mut reader| io::Read::read_to_end(&mut reader, &mut bytes));
    read.inspect_err(|error| tracing::error!(event = "usage_lost", %error, "a sheet of usage can't be read")).ok()?;
    Some((id, lines_of(&bytes)))
}

// The sheets are this seam's own files.
#[allow(clippy::disallowed_methods)]
fn map(folder: &Path, id: SheetId) -> io::Result<memmap2::MmapMut> {
    files::make_folder(folder)?;
    let file =
        std::fs::File::options().read(true).write(true).create_new(true).mode(0o600).open(path_of(folder, id))?;
    // A write into a hole would end the process if the disk were full.
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, SHEET_BYTES)?;
    // SAFETY: the file is new and private, its name is drawn, and nothing but this mapping writes it or changes its length.
    unsafe { memmap2::MmapMut::map_mut(&file) }
}

/// Makes a sheet in a file, or else in memory. Blocks.
fn open_sheet(folder: &Path, id: SheetId) -> Sheet {
    map(folder, id).map(Sheet::new).unwrap_or_else(|error| {
        tracing::warn!(%error, "usage is counted in memory, so a crash loses its last seconds");
        Sheet::new(Vec::new())
    })
}

impl Reporter {
    /// Finds the sheets of earlier processes, and begins a new stream. Blocks.
    pub fn open(data: &Path, node: NodeId, client: Client) -> Reporter {
        let (folder, present) = (data.join("usage").join(node.0.to_string()), (client.draw(), 0));
        let mut closed = Vec::from_iter(files::list(&folder).iter().flatten().filter_map(|file| read_left(file)));
        closed.sort_by_key(|(id, _)| *id);
        Reporter {
            counters: Counters::new(open_sheet(&folder, present)),
            client,
            folder,
            present,
            closed: closed.into(),
        }
    }

    /// Reports for as long as the gateway serves, and once more after its last answer.
    pub async fn run_beside(mut self, serving: BoxFuture<'static, ()>) {
        let reporting = async {
            loop {
                tokio::time::sleep(REPORT_EVERY).await;
                match self.report().await {
                    Ok(lines) => tokio::time::sleep(PAUSE_PER_LINE * lines).await,
                    Err(failure) => tracing::info!(%failure, "usage is reported later"),
                }
            }
        };
        tokio::select! {
            () = serving => {}
            () = reporting => {}
        }
        self.close(Sheet::new(Vec::new()));
        let _ = tokio::time::timeout(LAST_REPORT_TIME_MAX, self.send_closed()).await;
    }

    /// Reports all that is counted, and returns the lines of the last sheet. While reports fail, the present sheet stays.
    async fn report(&mut self) -> Result<u32, Failure> {
        self.send_closed().await?;
        if self.counters.is_empty() {
            return Ok(0);
        }
        let (folder, next) = (self.folder.clone(), (self.present.0, self.present.1 + 1));
        let Ok(sheet) = tokio::task::spawn_blocking(move || open_sheet(&folder, next)).await else { return Ok(0) };
        let lines = self.close(sheet);
        self.send_closed().await.map(|()| lines)
    }

    fn close(&mut self, next: Sheet) -> u32 {
        let sheet = self.counters.exchange(next);
        if sheet.dropped > 0 {
            tracing::error!(event = "usage_lost", requests = sheet.dropped, "the cluster took no reports for too long");
        }
        let lines = sheet.lines();
        let count = lines.len() as u32;
        self.closed.push_back((self.present, lines));
        self.present.1 += 1;
        count
    }

    async fn send_closed(&mut self) -> Result<(), Failure> {
        while let Some(&((stream, sheet), ref lines)) = self.closed.front() {
            // Usage begins with the feature level.
            let lines = if self.client.map().has(Feature::Metering) { &lines[..] } else { &[] };
            for (at, some) in lines.chunks(USAGE_LINES_MAX).enumerate() {
                let number = sheet.saturating_mul(REPORTS_PER_SHEET).saturating_add(at as u64);
                let report = TrafficReport { stream, number, lines: some.to_vec() };
                self.client.report_usage(UsageCommand::ReportTraffic(report)).await?;
            }
            let file = path_of(&self.folder, (stream, sheet));
            // A file that stays is only reported in vain after the next start.
            let _ = tokio::task::spawn_blocking(move || files::remove(&file)).await;
            self.closed.pop_front();
        }
        Ok(())
    }
}
