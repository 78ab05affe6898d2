//! The answers about labels, shares and open data. Comments become descriptions in the JSON Schema.

#![allow(missing_docs, reason = "most fields say by their names what they hold")]

use plinth_diagnostics::answer::Time;
use schemars::JsonSchema;
use serde::Serialize;

plinth_diagnostics::kinds!(LabelledBucket, LabelList, Share, ShareList, Publication, PublicationList);

/// A bucket with its label. Without one, class, agency and personal are null.
#[derive(Serialize, JsonSchema)]
pub struct LabelledBucket {
    pub name: String,
    pub account: String,
    pub class: Option<&'static str>,
    pub agency: Option<String>,
    pub personal: Option<bool>,
    /// Empty: any place.
    pub places: Vec<String>,
}

/// The answer of `plinth label list`.
#[derive(Serialize, JsonSchema)]
pub struct LabelList {
    pub items: Vec<LabelledBucket>,
}

/// A share with its use.
#[derive(Serialize, JsonSchema)]
pub struct Share {
    pub id: String,
    #[schemars(extend("enum" = ["ACTIVE", "ENDED", "EXPIRED"]))]
    pub state: String,
    pub owner: String,
    pub bucket: String,
    pub prefix: String,
    pub receiver: String,
    pub purpose: String,
    pub legal_basis: String,
    pub created: Time,
    pub until: Time,
    pub ended: Option<Time>,
    pub requests: u64,
    /// Bytes that were sent to the receiver.
    pub bytes: u64,
    /// The hour of the last request.
    pub last_used: Option<Time>,
}

/// Shares: the active ones first, and then the newest.
#[derive(Serialize, JsonSchema)]
pub struct ShareList {
    pub items: Vec<Share>,
}

impl ShareList {
    /// Puts shares into their order.
    pub fn new(mut items: Vec<Share>) -> Self {
        items.sort_by_key(|it| std::cmp::Reverse((it.state == "ACTIVE", it.created.0)));
        ShareList { items }
    }
}

/// A published snapshot.
#[derive(Serialize, JsonSchema)]
pub struct Publication {
    pub name: String,
    /// CLOSED: the label of its source no longer allows it, or its account is suspended.
    #[schemars(extend("enum" = ["OPEN", "CLOSED", "WITHDRAWN"]))]
    pub state: &'static str,
    pub account: String,
    pub title: String,
    pub description: String,
    pub licence: String,
    pub publisher: String,
    pub issued: Time,
    /// The URL of the DCAT catalogue.
    pub catalogue: String,
    /// The URL of the page for people.
    pub page: String,
}

/// The answer of `plinth open-data list`.
#[derive(Serialize, JsonSchema)]
pub struct PublicationList {
    pub items: Vec<Publication>,
}
