//! The sequential model of one S3 key: which responses are correct for each state of the key, and its state afterwards.
//!
//! | request | condition | answer | the key held | and then holds |
//! | --- | --- | --- | --- | --- |
//! | GET, HEAD | | 200 | this object | the same |
//! | GET, HEAD | | 404 | nothing | nothing |
//! | PUT, copy, Complete | none | 200 | anything | the new object |
//! | PUT, copy, Complete | `If-None-Match: *` | 200 | nothing | the new object |
//! | PUT, copy, Complete | `If-None-Match: *` | 412 | an object | the same |
//! | DELETE | none | 204 | anything | nothing |
//! | all writes | `If-Match: etag` | 200, 204 | this object | the new object, nothing |
//! | all writes | `If-Match: etag` | 412 | another object | the same |
//! | all writes | `If-Match: *` | 200, 204 | an object | the new object, nothing |
//! | all writes | `If-Match` | 404 | nothing | nothing |
//!
//! Each row happens at one moment between the request and its answer. A LIST is a HEAD of each key that it covers
//! (`listing`). A copy also reads its source.

use crate::history_line::{Operation, Outcome, Verb};

/// What a key holds: nothing, or the object with this ETag.
pub type State<'h> = Option<&'h str>;

/// What an answer says that the key held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Held<'h> {
    /// Anything or nothing.
    Anything,
    /// Exactly this.
    Exactly(State<'h>),
    /// Some object.
    AnObject,
    /// An object, but not this one.
    AnotherThan(&'h str),
}

impl Held<'_> {
    /// Whether the answer fits to this state.
    pub fn admits(self, state: State) -> bool {
        match self {
            Held::Anything => true,
            Held::Exactly(expected) => state == expected,
            Held::AnObject => state.is_some(),
            Held::AnotherThan(etag) => state.is_some_and(|held| held != etag),
        }
    }
}

/// A row of the table above: what an answer says about its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Meaning<'h> {
    /// What the key held when the request took effect.
    pub held: Held<'h>,
    /// What it held from then on; none where the request changed nothing.
    pub left: Option<State<'h>>,
}

impl<'h> Meaning<'h> {
    /// A request that saw this and changed nothing.
    pub fn saw(held: Held<'h>) -> Self {
        Meaning { held, left: None }
    }

    /// What an operation says about its own key; none for an answer that S3 does not give. An operation whose outcome
    /// is unknown means what its success would mean.
    pub fn of(operation: &'h Operation) -> Option<Self> {
        let Operation { verb, input, output, outcome, .. } = operation;
        let new = if *verb == Verb::Del { None } else { input.etag.as_deref() };
        let success = if *verb == Verb::Del { 204 } else { 200 };
        let status = if *outcome == Outcome::Info { success } else { output.status? };
        let (holds, refused) = match (input.if_match.as_deref(), input.if_none_match.is_some()) {
            (None, false) => (Held::Anything, None),
            (None, true) => (Held::Exactly(None), Some(Held::AnObject)),
            (Some("*"), _) => (Held::AnObject, None),
            (Some(etag), _) => (Held::Exactly(Some(etag)), Some(Held::AnotherThan(etag))),
        };
        match (verb, status) {
            (Verb::Get | Verb::Head, 200) => Some(Self::saw(Held::Exactly(Some(output.etag.as_deref()?)))),
            (Verb::Get | Verb::Head, 404) => Some(Self::saw(Held::Exactly(None))),
            (Verb::Get | Verb::Head | Verb::List, _) => None,
            // The answer does not tell whether the condition on the source or the one on the key refused it.
            (Verb::Copy, 404 | 412) => None,
            (_, 412) => refused.map(Self::saw),
            (_, 404) if input.if_match.is_some() => Some(Self::saw(Held::Exactly(None))),
            (_, status) if status == success => Some(Meaning { held: holds, left: Some(new) }),
            _ => None,
        }
    }
}

/// A request as one key sees it.
#[derive(Debug, Clone)]
pub struct Step<'h> {
    /// It took effect no earlier than this.
    pub began_ns: u64,
    /// It took effect no later than this; none where it may do so at any time.
    pub ended_ns: Option<u64>,
    /// Whether it surely took effect.
    pub required: bool,
    /// What it says about the key.
    pub meaning: Meaning<'h>,
    /// The records that say so, by their place in the history.
    pub operations: Vec<usize>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::History;

    /// The table at the top of this file, read by the parser: request, answer, held, left.
    #[test]
    fn every_answer_means_what_the_table_says() {
        use Held::*;
        let object = r#""etag":"new","size":1,"sha":"s""#;
        let none = format!(r#""op":"put","in":{{{object}}}"#);
        let if_absent = format!(r#""op":"mpu_complete","in":{{{object},"if_none_match":"*"}}"#);
        let if_old = format!(r#""op":"put","in":{{{object},"if_match":"old"}}"#);
        let if_any = r#""op":"del","in":{"if_match":"*"}"#.to_string();
        let rows = [
            (r#""op":"head""#, r#"200,"etag":"old","size":1"#, Some((Exactly(Some("old")), None))),
            (r#""op":"get""#, "404", Some((Exactly(None), None))),
            (r#""op":"get""#, "412", None),
            (&none, "200", Some((Anything, Some(Some("new"))))),
            (&none, "412", None),
            (&none, "404", None),
            (&if_absent, "200", Some((Exactly(None), Some(Some("new"))))),
            (&if_absent, "412", Some((AnObject, None))),
            (&if_absent, "404", None),
            (&if_old, "200", Some((Exactly(Some("old")), Some(Some("new"))))),
            (&if_old, "412", Some((AnotherThan("old"), None))),
            (&if_old, "404", Some((Exactly(None), None))),
            (r#""op":"del""#, "204", Some((Anything, Some(None)))),
            (r#""op":"del""#, "404", None),
            (&if_any, "204", Some((AnObject, Some(None)))),
            (&if_any, "404", Some((Exactly(None), None))),
            (&if_any, "412", None),
        ];
        for (request, answer, expected) in rows {
            let line =
                format!(r#"{{"t0":1,"t1":2,"p":0,"b":"b","k":"k",{request},"out":{{"status":{answer}}},"res":"ok"}}"#);
            let operation: Operation = serde_json::from_str(&line).unwrap();
            let expected = expected.map(|(held, left)| Meaning { held, left });
            assert_eq!(Meaning::of(&operation), expected, "{line}");
            assert_eq!(History::new(vec![operation.clone()]).is_ok(), expected.is_some(), "{line}");
        }
    }
}
