//! Finds records by their fields. A text that every match must contain is searched first, so few lines are parsed.

use crate::chain::{self, RECORD_START};
use crate::entry::{write_escaped, write_time};
use memchr::memmem::Finder;
use serde_json::{Map, Value};

/// A record: a JSON object.
pub type Record = Map<String, Value>;

/// What records must have. An empty field matches all.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    /// The whole resource. It and the prefix also find reads through snapshots and clones.
    pub resource: String,
    /// The beginning of the resource.
    pub prefix: String,
    /// A part of the actor, the person acted for or the approver, or the access key.
    pub actor: String,
    /// The account of the actor or of the resource.
    pub account: String,
    /// A part of the action, in either case.
    pub action: String,
    /// The outcome.
    pub outcome: String,
    /// The id of the request.
    pub request_id: String,
    /// The id of a share, which the record names or is about.
    pub share: String,
    /// The first and the last time, in milliseconds since 1970.
    pub period_ms: (Option<u64>, Option<u64>),
}

/// Returns a time as records have it.
pub fn time_text(time_ms: u64) -> String {
    let mut out = Vec::new();
    write_time(time_ms, &mut out);
    String::from_utf8(out).expect("digits and signs")
}

/// Returns a text of a record; empty if it has none.
pub fn field<'a>(record: &'a Record, name: &str) -> &'a str {
    record.get(name).and_then(Value::as_str).unwrap_or_default()
}

/// A filter that is ready for use.
pub struct Search {
    filter: Filter,
    finder: Finder<'static>,
    period: [String; 2],
}

impl Search {
    /// Prepares a filter.
    pub fn new(filter: Filter) -> Self {
        let Filter { resource, prefix, actor, account, outcome, request_id, share, period_ms, .. } = &filter;
        // In the record of a read through a snapshot, the bucket and the key stand apart.
        let [resource, prefix] = [resource, prefix]
            .map(|it| it.splitn(2, '/').max_by_key(|it| it.len()).filter(|it| !it.is_empty()).unwrap_or(it));
        let rarest = [request_id.as_str(), share, resource, prefix, actor, account, outcome]
            .into_iter()
            .find(|it| !it.is_empty());
        let mut needle = Vec::new();
        match rarest {
            Some(text) => write_escaped(text, &mut needle),
            None => needle.extend_from_slice(RECORD_START.as_bytes()),
        }
        let period = [period_ms.0.unwrap_or(0), period_ms.1.unwrap_or(u64::MAX)].map(time_text);
        Search { finder: Finder::new(&needle).into_owned(), period, filter }
    }

    /// Shows the line of each matching record among whole lines.
    pub fn each(&self, mut text: &[u8], mut visit: impl FnMut(chain::Link<'_>, &[u8])) {
        while let Some(at) = self.finder.find(text) {
            let start = memchr::memrchr(b'\n', &text[..at]).map_or(0, |before| before + 1);
            let end = memchr::memchr(b'\n', &text[at..]).map_or(text.len(), |after| at + after);
            let line = &text[start..end];
            let link =
                chain::Link::read(line).filter(|link| (&*self.period[0]..=&*self.period[1]).contains(&link.time));
            if let Some(link) = link.filter(|_| self.matches(line)) {
                visit(link, line);
            }
            text = &text[end..];
        }
    }

    fn has_action(&self, line: &[u8]) -> bool {
        const START: &[u8] = b"\"action\":\"";
        let wanted = self.filter.action.as_bytes();
        let action = || line[memchr::memmem::find(line, START)? + START.len()..].split(|byte| *byte == b'"').next();
        wanted.is_empty()
            || action().is_some_and(|it| it.windows(wanted.len()).any(|it| it.eq_ignore_ascii_case(wanted)))
    }

    fn matches(&self, line: &[u8]) -> bool {
        if !self.has_action(line) {
            return false;
        }
        if self.finder.needle() == RECORD_START.as_bytes() {
            return true;
        }
        let Ok(record) = serde_json::from_slice::<Record>(line) else { return false };
        let Filter { resource, prefix, actor, account, outcome, request_id, share, .. } = &self.filter;
        let of = |name| field(&record, name);
        let is = |wanted: &str, name| wanted.is_empty() || of(name) == wanted;
        let is_wanted = |name: &str| (resource.is_empty() || name == resource) && name.starts_with(prefix);
        let key = of("resource").find('/').map_or("", |at| &of("resource")[at..]);
        (is_wanted(of("resource")) || of("source").split_whitespace().any(|bucket| is_wanted(&[bucket, key].concat())))
            && (["actor", "on_behalf_of", "approved_by"].iter().any(|name| of(name).contains(actor))
                || is(actor, "access_key")
                || is(actor, "parent_key"))
            && (is(account, "account") || is(account, "owner"))
            && is(outcome, "outcome")
            && is(request_id, "request_id")
            && (is(share, "share") || of("resource").strip_prefix("share:") == Some(share))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Entry;

    #[test]
    fn a_text_matches_only_in_its_field() {
        let (mut head, mut text) = (Default::default(), Vec::new());
        for (time_ms, resource, detail) in [(1, "b/\"k\"\n", ""), (2, "b/other", "b/\"k\"\n"), (3, "b/\"k\"\n2", "")] {
            let mut fields = Vec::new();
            Entry { time_ms, resource, detail, owner: "tax", ..Entry::default() }.write(&mut fields);
            chain::append("group-0", &mut head, &fields, &mut text);
        }
        let found = |filter| {
            let mut numbers = Vec::new();
            Search::new(filter).each(&text, |link, _| numbers.push(link.head.number));
            numbers
        };
        assert_eq!(found(Filter { resource: "b/\"k\"\n".into(), ..Filter::default() }), [1]);
        assert_eq!(found(Filter { prefix: "b/\"k".into(), ..Filter::default() }), [1, 3]);
        assert_eq!(found(Filter { account: "tax".into(), period_ms: (Some(2), Some(2)), ..Filter::default() }), [2]);
        assert_eq!(found(Filter::default()), [1, 2, 3]);
    }
}
