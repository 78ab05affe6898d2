//! `plinth explain`: what a code means and what to do. `docs/codes.md` is made from the same catalogue.

use crate::columns::table;
use crate::report::Report;
use plinth_diagnostics::answer::Either;
use plinth_diagnostics::error::{Error, ErrorCode};
use schemars::JsonSchema;
use serde::Deserialize;
use serde::Serialize;

use std::collections::{BTreeMap, BTreeSet};

/// The answer of `plinth explain CODE`.
#[derive(Serialize, Deserialize, JsonSchema)]
#[allow(missing_docs)]
pub struct Code {
    pub code: String,
    pub title: String,
    pub meaning: String,
    pub action: String,
    pub exits: BTreeSet<u8>,
    pub see: Option<String>,
}

/// The answer of `plinth explain`.
#[derive(Serialize, JsonSchema)]
#[allow(missing_docs)]
pub struct CodeList {
    pub items: Vec<CodeTitle>,
}

/// A code with its title.
#[derive(Serialize, JsonSchema)]
#[allow(missing_docs)]
pub struct CodeTitle {
    pub code: String,
    pub title: String,
}

plinth_diagnostics::kinds!(Code, CodeList);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    title: String,
    meaning: String,
    action: String,
    /// A page of the documentation, from the root of the repository.
    see: Option<String>,
}

fn catalogue() -> BTreeMap<String, Entry> {
    toml::from_str(include_str!("explain/codes.toml")).expect("a test reads the catalogue")
}

/// Returns all codes.
pub fn codes() -> Vec<String> {
    catalogue().into_keys().collect()
}

/// Returns the exit codes that go with an error code; none for a reason of a verdict.
fn exits(code: &str) -> BTreeSet<u8> {
    ErrorCode::ALL.iter().filter(|known| known.text() == code).map(|known| known.exit() as u8).collect()
}

fn exits_text(code: &str) -> String {
    let exits: Vec<String> = exits(code).iter().map(u8::to_string).collect();
    if exits.is_empty() {
        String::new()
    } else {
        format!("\nA command that fails so exits with {}.\n", exits.join(" or "))
    }
}

/// Explains a code; without one, lists them all.
pub fn run(code: Option<&str>) -> Result<Report<Either<CodeList, Code>>, Error> {
    let mut all = catalogue();
    let Some(code) = code.map(str::to_uppercase) else {
        let rows: Vec<Vec<String>> = all.iter().map(|(code, entry)| vec![code.clone(), entry.title.clone()]).collect();
        let items = all.into_iter().map(|(code, entry)| CodeTitle { code, title: entry.title }).collect();
        return Ok(Report::done(CodeList { items }, table(&["CODE", "MEANING"], &rows)).first());
    };
    let unknown = || Error::new(ErrorCode::NotFound, format!("there is no code {code}; plinth explain lists them all"));
    let Entry { title, meaning, action, see } = all.remove(&code).ok_or_else(unknown)?;
    let packaged = |page: &str| format!("/usr/share/doc/plinth/{page}");
    let more = see.as_ref().map(|page| format!("\nSee {page}, or with the package {}\n", packaged(page)));
    let more = more.unwrap_or_default();
    let text = format!("{code}  {title}\n\n{meaning}\n\nWhat to do:\n{action}\n{}{more}", exits_text(&code));
    let [meaning, action] = [meaning, action].map(|text| text.replace('\n', " "));
    Ok(Report::done(Code { exits: exits(&code), code, title, meaning, action, see }, text).second())
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn the_page_is_that_of_the_catalogue() {
        let mut page = "# Codes\n\nErrors and warnings, as `plinth explain CODE` prints them.\n".to_owned();
        page += "This page is generated from `crates/admin/src/explain/codes.toml`.\n";
        for (code, Entry { title, meaning, action, see }) in catalogue() {
            let link = |page: String| format!("\nSee [{0}]({0}).\n", page.trim_start_matches("docs/"));
            let (exits, more) = (exits_text(&code), see.map(link).unwrap_or_default());
            page += &format!("\n## {code}\n\n**{title}.** {meaning}\n{exits}\n**What to do:** {action}\n{more}");
        }
        let member = std::env::var("CARGO_MANIFEST_DIR").expect("cargo tells its tests");
        let file = std::path::Path::new(&member).join("../../docs/codes.md");
        if std::env::var_os("PLINTH_BLESS").is_some() {
            fs::write(&file, &page).unwrap();
        }
        assert_eq!(fs::read_to_string(file).unwrap_or_default(), page, "run with PLINTH_BLESS=1");
    }
}
