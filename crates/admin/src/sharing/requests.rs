//! The argument types of the operators' commands for labels, shares and open data.
//!
//! The comment of a field is the help of its option.

use clap::{ArgAction, Args};
use plinth_protocol::sharing::{DataClass, SHARING_TEXT_BYTES_MAX, check_place, is_web_url};
use plinth_protocol::text::is_deceptive;

/// Accepts one line of bounded length, which may be empty.
pub fn line(text: &str) -> Result<String, String> {
    match text.len() <= SHARING_TEXT_BYTES_MAX && !text.contains(is_deceptive) {
        true => Ok(text.into()),
        false => Err(format!("expected one line of plain text, of at most {SHARING_TEXT_BYTES_MAX} bytes")),
    }
}

/// Accepts such a line unless it is blank.
pub fn words(text: &str) -> Result<String, String> {
    if text.trim().is_empty() { Err("it must not be empty".into()) } else { line(text.trim()) }
}

/// Reads the name of a class.
pub fn class(text: &str) -> Result<DataClass, &'static str> {
    let name = text.trim().to_lowercase();
    DataClass::ALL.iter().copied().find(|class| class.name() == name).ok_or(match name.contains("secret") {
        true => "state secrets need state cryptography, and must not be stored in Plinth",
        false => "expected public, internal, important or core",
    })
}

/// Reads yes or no.
pub fn yes_or_no(text: &str) -> Result<bool, &'static str> {
    match &*text.trim().to_lowercase() {
        "yes" | "true" => Ok(true),
        "no" | "false" => Ok(false),
        _ => Err("expected yes or no"),
    }
}

/// Reads a place.
pub fn place(text: &str) -> Result<String, String> {
    check_place(text.trim()).map(|()| text.trim().into())
}

fn url(text: &str) -> Result<String, String> {
    if is_web_url(text.trim()) {
        line(text.trim())
    } else {
        Err("expected a URL that begins with https:// or http://".into())
    }
}

fn endpoint(text: &str) -> Result<String, String> {
    if text.contains(['?', '#', '@']) {
        Err("expected a URL without ?, # and @".into())
    } else {
        url(text.trim().trim_end_matches('/'))
    }
}

/// The request of `plinth label set`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct SetLabel {
    /// The bucket.
    pub bucket: String,
    /// public, internal, important or core. A new label needs it.
    #[arg(long, value_parser = class)]
    pub class: Option<DataClass>,
    /// The agency that is responsible for the data. A new label needs it.
    #[arg(long, value_parser = words)]
    pub agency: Option<String>,
    /// Whether the bucket holds personal data. A new label needs it.
    #[arg(long, value_name = "yes|no", value_parser = yes_or_no, action = ArgAction::Set)]
    pub personal: Option<bool>,
    /// The places to which the data may go, such as VN or VN/hanoi,VN/danang; or any.
    #[arg(long, value_delimiter = ',', value_parser = place)]
    pub places: Vec<String>,
    /// Agree that backups of the whole cluster go only to these places from now on.
    #[arg(long, requires = "places")]
    pub restrict_backups: bool,
}

/// The request of `plinth label list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListLabels {
    /// Only the buckets of this account.
    #[arg(long)]
    pub account: Option<String>,
}

/// The request of `plinth label clear`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ClearLabel {
    /// The bucket.
    pub bucket: String,
}

/// The request of `plinth share create`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CreateShare {
    /// The bucket.
    pub bucket: String,
    /// What the shared keys begin with, such as 2026/. With "" it is the whole bucket.
    #[arg(long, value_parser = line)]
    pub prefix: String,
    /// The account that may read.
    #[arg(long, value_name = "ACCOUNT")]
    pub to: String,
    /// What the receiver may use the data for.
    #[arg(long, value_parser = words)]
    pub purpose: String,
    /// The law, decision or agreement that permits it.
    #[arg(long, value_parser = words)]
    pub legal_basis: String,
    /// The last day in UTC, such as 2031-06-30; or a time with its zone; or a span, such as 90d.
    #[arg(long, value_name = "TIME")]
    pub until: String,
}

/// The request of `plinth share list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListShares {
    /// Only those that this account has given or got.
    #[arg(long)]
    pub account: Option<String>,
}

/// The request of `plinth share end`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct EndShare {
    /// The share's id.
    pub id: String,
}

/// The request of `plinth open-data publish`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct Publish {
    /// A snapshot of a bucket that is labelled public and not personal.
    pub snapshot: String,
    /// The data set's title.
    #[arg(long, value_parser = words)]
    pub title: String,
    /// What the data set holds.
    #[arg(long, default_value = "", value_parser = line)]
    pub description: String,
    /// The URL of its licence.
    #[arg(long, alias = "license", value_name = "URL", value_parser = url)]
    pub licence: String,
    /// The agency that publishes it.
    #[arg(long, value_parser = words)]
    pub publisher: String,
    /// The URL under which the public reaches the gateways. Without it, that of the latest publication.
    #[arg(long, value_name = "URL", value_parser = endpoint)]
    pub endpoint: Option<String>,
}

/// The request of `plinth open-data list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListPublications;

/// The request of `plinth open-data withdraw`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct Withdraw {
    /// The snapshot.
    pub snapshot: String,
}

/// The request of `plinth label show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowLabel {
    /// The bucket's name.
    pub bucket: String,
}

/// The request of `plinth share show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowShare {
    /// The share's id, as `plinth share list` prints it.
    pub id: String,
}
