//! The report of a chaos run: `report.json`, which holds everything, and two views of it for people.

mod explain;
mod html;

pub(crate) use explain::explain;

use crate::error::{Doing, Error, Result};
use crate::figures::Point;
use crate::run::options::Options;
use serde::{Deserialize, Serialize};
use std::fmt::Write;
use std::path::{Path, PathBuf};

pub(crate) const FORMAT: &str = "plinth-chaos-report";
pub(crate) const VERSION: u32 = 1;
const FILE: &str = "report.json";
/// Findings that the views show. The JSON has all.
const FINDINGS_SHOWN_MAX: usize = 10;

/// From the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Verdict {
    Pass,
    NotMeaningful,
    Refused,
    ToolError,
    Broken,
}

impl Verdict {
    pub(crate) fn of(error: &Error) -> Verdict {
        match error {
            Error::Broken(_) => Verdict::Broken,
            Error::Unproved(_) => Verdict::NotMeaningful,
            Error::Refused(_) => Verdict::Refused,
            Error::Tool(_) => Verdict::ToolError,
        }
    }

    pub(crate) fn exit_code(self) -> u8 {
        match self {
            Verdict::Pass => 0,
            Verdict::Broken => 1,
            Verdict::NotMeaningful => 2,
            Verdict::Refused => 3,
            Verdict::ToolError => 4,
        }
    }

    pub(crate) fn word(self) -> &'static str {
        match self {
            Verdict::Pass => "PASS",
            Verdict::Broken => "BROKEN PROMISE",
            Verdict::NotMeaningful => "NOT MEANINGFUL",
            Verdict::Refused => "REFUSED",
            Verdict::ToolError => "TOOL ERROR",
        }
    }
}

/// A reason why a run is no pass.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Finding {
    pub(crate) verdict: Verdict,
    pub(crate) text: String,
    /// The stretch of the run in which it happened, in seconds.
    pub(crate) between: (f64, f64),
    /// The fewest requests or lines that show it.
    pub(crate) evidence: Vec<String>,
}

impl Finding {
    pub(crate) fn new(error: &Error, between: (f64, f64)) -> Finding {
        Finding { verdict: Verdict::of(error), text: error.to_string(), between, evidence: Vec::new() }
    }
}

/// One fault, from when it was requested until it was healed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Span {
    pub(crate) what: String,
    pub(crate) began: f64,
    pub(crate) ended: f64,
}

/// Something that the scenario did or saw.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Note {
    pub(crate) at: f64,
    pub(crate) text: String,
}

/// A row of the behaviour table.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Behaviour {
    pub(crate) situation: String,
    pub(crate) measured: String,
    /// Empty where there is none.
    pub(crate) target: String,
    pub(crate) met: Option<bool>,
}

/// Times are seconds since `began_unix_ms`, as in the history.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) format: String,
    pub(crate) version: u32,
    pub(crate) scenario: String,
    pub(crate) proves: String,
    pub(crate) cluster: String,
    pub(crate) options: Options,
    pub(crate) began_unix_ms: u64,
    pub(crate) seconds: f64,
    pub(crate) verdict: Verdict,
    /// The worst first.
    pub(crate) findings: Vec<Finding>,
    pub(crate) faults: Vec<Span>,
    pub(crate) notes: Vec<Note>,
    /// What was checked, and what came of it.
    pub(crate) checks: Vec<(String, String)>,
    pub(crate) behaviour: Vec<Behaviour>,
    pub(crate) timeline: Vec<Point>,
}

/// A table of the views: title, head and rows.
type Table = (&'static str, &'static [&'static str], Vec<Vec<String>>);

impl Report {
    /// Reads the file, the one beside a view, the one in a folder, or the newest one below it. Returns its folder too.
    pub(crate) fn read(path: &Path) -> Result<(Report, PathBuf)> {
        let below = crate::cluster::corrupt::files(path, "").into_iter().map(|run| run.join(FILE));
        let newest = below.filter_map(|file| Some((file.metadata().ok()?.modified().ok()?, file))).max();
        let file = match newest {
            _ if path.ends_with("report.html") || path.ends_with("report.md") => path.with_file_name(FILE),
            _ if !path.is_dir() => path.to_path_buf(),
            Some((_, file)) if !path.join(FILE).exists() => file,
            _ => path.join(FILE),
        };
        let what = format!("read {}", file.display());
        let json: serde_json::Value = serde_json::from_slice(&std::fs::read(&file).doing(&what)?).doing(&what)?;
        if json["format"] != FORMAT || json["version"] != VERSION {
            return Err(Error::Tool(format!("cannot {what}: this program reads {FORMAT} version {VERSION}")));
        }
        Ok((serde_json::from_value(json).doing(&what)?, file.with_file_name("")))
    }

    pub(crate) fn write(&self, folder: &Path) -> Result<()> {
        let json = serde_json::to_string_pretty(self).doing("write the report")? + "\n";
        for (name, content) in [(FILE, json), ("report.md", self.markdown()), ("report.html", html::page(self))] {
            std::fs::write(folder.join(name), content).doing(format!("write {name}"))?;
        }
        Ok(())
    }

    /// Adds a finding. The verdict is that of the worst one.
    pub(crate) fn find(&mut self, finding: Finding) {
        self.findings.push(finding);
        self.findings.sort_by_key(|finding| std::cmp::Reverse(finding.verdict));
        self.verdict = self.findings[0].verdict;
    }

    fn headline(&self) -> String {
        let Report { scenario, options, seconds, cluster, .. } = self;
        let bug = options.inject.as_ref().map(|bug| format!(" with the bug {bug}")).unwrap_or_default();
        format!("{scenario}{bug}, seed {}, {seconds:.0} s, {} clients, {cluster}", options.seed, options.load.clients)
    }

    fn findings_text(&self) -> String {
        let mut text = String::new();
        for (number, finding) in (1..).zip(self.findings.iter().take(FINDINGS_SHOWN_MAX)) {
            let _ = writeln!(text, "{number}. {}: {}", finding.verdict.word(), finding.text);
            text.extend(finding.evidence.iter().map(|line| format!("     {line}\n")));
        }
        if self.findings.len() > FINDINGS_SHOWN_MAX {
            let _ = writeln!(text, "and {} more in {FILE}", self.findings.len() - FINDINGS_SHOWN_MAX);
        }
        text
    }

    fn tables(&self) -> [Table; 4] {
        let behaviour = self.behaviour.iter().map(|row| {
            let met = row.met.map_or("", |met| if met { "met" } else { "missed" });
            vec![row.situation.clone(), row.measured.clone(), row.target.clone(), met.to_string()]
        });
        let checks = self.checks.iter().map(|(what, result)| vec![what.clone(), result.clone()]);
        let faults = (1..).zip(&self.faults).map(|(number, span): (u32, &Span)| {
            vec![number.to_string(), format!("{:.3}", span.began), format!("{:.3}", span.ended), span.what.clone()]
        });
        let notes = self.notes.iter().map(|note| vec![format!("{:.3}", note.at), note.text.clone()]);
        [
            ("Behaviour", &["situation", "measured", "target", ""], behaviour.collect()),
            ("Checks", &["what", "result"], checks.collect()),
            ("Faults", &["", "from, s", "to, s", "fault"], faults.collect()),
            ("Done and seen", &["at, s", "what"], notes.collect()),
        ]
    }

    fn markdown(&self) -> String {
        let mut text = format!("# {}: {}\n\nProves: {}.\n", self.verdict.word(), self.headline(), self.proves);
        if !self.findings.is_empty() {
            let _ = write!(text, "\n```text\n{}```\n", self.findings_text());
            text += "\nIn this folder: `plinth-chaos explain .` and `plinth-chaos replay .`\n";
        }
        for (title, head, rows) in self.tables() {
            let _ = write!(text, "\n## {title}\n\n| {} |\n|{}\n", head.join(" | "), " --- |".repeat(head.len()));
            for row in rows {
                let cells: Vec<String> = row.iter().map(|cell| cell.replace('|', "\\|").replace('\n', " ")).collect();
                let _ = writeln!(text, "| {} |", cells.join(" | "));
            }
        }
        text
    }

    /// Returns what the terminal shows at the end.
    pub(crate) fn summary(&self, folder: &Path) -> String {
        let mut text = format!("\nscenario   {}\nproves     {}\n", self.headline(), self.proves);
        for (what, result) in &self.checks {
            let _ = writeln!(text, "{what:<10} {result}");
        }
        for Behaviour { situation, measured, target, met } in &self.behaviour {
            let _ = write!(text, "behaviour  {situation}: {measured}");
            let _ = match met {
                Some(met) => writeln!(text, " (target {target}: {})", if *met { "met" } else { "missed" }),
                None => writeln!(text),
            };
        }
        text += &self.findings_text();
        let _ = writeln!(text, "report     {}", folder.join("report.html").display());
        if self.verdict == Verdict::Broken {
            let _ = writeln!(text, "next       plinth-chaos explain {}", folder.display());
        }
        text + "verdict    " + self.verdict.word()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str = include_str!("../../tests/format/chaos-report-v1.json");

    fn sample() -> Report {
        serde_json::from_str(GOLDEN).unwrap()
    }

    #[test]
    fn a_report_of_version_1_is_read_and_written_unchanged() {
        let folder = tempfile::tempdir().unwrap();
        sample().write(folder.path()).unwrap();
        let (read, _) = Report::read(folder.path()).unwrap();
        assert_eq!(serde_json::to_value(read).unwrap(), serde_json::from_str::<serde_json::Value>(GOLDEN).unwrap());
        std::fs::write(folder.path().join(FILE), GOLDEN.replace("\"version\": 1", "\"version\": 2")).unwrap();
        assert!(Report::read(folder.path()).unwrap_err().to_string().contains("version 1"));
    }

    #[test]
    fn a_broken_promise_outweighs_every_other_finding() {
        let mut report = Report { findings: Vec::new(), verdict: Verdict::Pass, ..sample() };
        let errors = [Error::Unproved, Error::Tool, Error::Broken, Error::Unproved];
        let codes = errors.map(|error| {
            report.find(Finding::new(&error(String::new()), (0.0, 0.0)));
            report.verdict.exit_code()
        });
        assert_eq!(codes, [2, 4, 1, 1]);
    }

    #[test]
    fn what_a_cluster_says_is_text_on_the_page_and_never_markup() {
        let mut report = sample();
        report.faults[0].what = "<script>".into();
        report.findings[0].text = "<script>".into();
        let page = html::page(&report);
        assert!(!page.contains("<script>") && page.contains("&lt;script&gt;") && !page.contains("NaN"));
        report.timeline.clear();
        report.faults.clear();
        assert!(!html::page(&report).contains("NaN"));
    }

    #[test]
    fn an_explanation_has_the_faults_and_log_lines_of_its_time_only() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join("logs")).unwrap();
        let line = |second, text| format!(r#"{{"ts":"2027-01-15T08:00:{second}Z","level":"warn","msg":"{text}"}}"#);
        std::fs::write(folder.path().join("logs/m2.log"), [line(12, "near"), line(50, "later")].join("\n")).unwrap();
        let text = explain(&sample(), folder.path(), 1).unwrap();
        assert!(text.contains("kill -9 m2") && text.contains("12.000  m2  warn  near"), "{text}");
        assert!(!text.contains("pause s1") && !text.contains("later"), "{text}");
        assert!(explain(&sample(), folder.path(), 2).is_err());
    }
}
