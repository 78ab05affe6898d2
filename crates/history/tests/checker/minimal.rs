//! Tests of the history checker on the smallest histories that keep or break each consistency promise, each written
//! out.
//!
//! A request is `KEY.VERB:OBJECT?CONDITION=STATUS@BEGAN-ENDED`; the key is `k` where none is given, the status is success.
//! `-` is no object; `?new` is If-None-Match: *, `?x` is If-Match: x. Without ENDED the outcome is unknown, with `!`
//! before the verb it was refused, and `#t` is a client token. A LIST shows `KEY=OBJECT,…`; `<t` continues with a token,
//! `>t` gives one.

use crate::unbounded;
use plinth_history::Breach::{self, *};
use plinth_history::{History, Input, Operation, Outcome, Output, Verb, Verdict, check};

const BROKEN: [(Breach, &str); 39] = [
    (LostWrite, "put:a@0-1 get:-@2-3"),
    (LostWrite, "put:a@0-1 put:b@0- get:-@2-3"),
    (LostWrite, "put:a@0-5 get:a@1-2 get:-@3-4"),
    (LostWrite, "del:-@0-1 put:a?new@2-3 head:-@4-5"),
    (DeletedReturned, "put:a@0-1 del:-@2-3 get:a@4-5"),
    (DeletedReturned, "put:a@0-1 get:a@2-3 del:-@4-9 get:-@5-6 get:a@7-8"),
    (DeletedReturned, "put:a@0-1 del:-?a@2-3 head:a@4-5"),
    (StaleRead, "put:a@0-1 put:b@2-3 get:a@4-5"),
    (StaleRead, "put:a@0-1 put:b@2-9 get:b@3-4 get:a@5-6"),
    (StaleRead, "put:a@0-1 put:b@2- get:b@3-4 get:a@5-6"),
    (StaleRead, "put:a@0-9 put:b@0-9 get:a@1-2 get:b@3-4 get:a@5-6"),
    (StaleRead, "put:a@0-1 put:b@0-1 get:a@2-3 get:b@4-5"),
    (NeverWritten, "get:a@0-1"),
    (NeverWritten, "put:a@0-1 j.get:a@2-3"),
    (NeverWritten, "list:k=a@0-1"),
    // An empty ETag is one that nobody wrote.
    (NeverWritten, "put:a@0-1 get:@2-3"),
    (NeverWritten, "put:a@0-1 list:k=@2-3"),
    (ReadBeforeWrite, "get:a@0-1 put:a@2-3"),
    (ReadBeforeWrite, "get:a@0-1 put:a@2-"),
    (RefusedTookEffect, "!put:a@0-1 get:a@2-3"),
    (RefusedTookEffect, "put:a@0-1 put:b?new=412@2-3 get:b@4-5"),
    (RepeatedEffect, "put#t:a@0- put#t:a@1-2 put:b@3-4 get:a@5-6"),
    (RepeatedEffect, "put#t:a@0- put#t:a@1-2 del:-@3-4 get:a@5-6"),
    (RetryAnsweredDifferently, "put#t:a?new@0-1 put#t:a?new=412@2-3"),
    (ConditionIgnored, "put:a?new@0-1 put:b?new@0-1"),
    (ConditionIgnored, "put:a@0-1 put:b?a@2-3 put:c?a@2-3"),
    (ConditionIgnored, "put:a?*@0-1"),
    (ConditionIgnored, "del:-?a@0-1"),
    (WrongRefusal, "put:a?new=412@0-1"),
    (WrongRefusal, "put:a@0-1 put:b?a=412@2-3"),
    (WrongRefusal, "put:a@0-1 del:-?*=404@2-3"),
    (ListMissesObject, "put:a@0-1 list:@2-3"),
    (ListMissesObject, "j.put:a@0-1 k.put:b@0-1 l.put:c@0-1 list:j=a>t@2-3 list:l=c<t@4-5"),
    (ListOutdated, "put:a@0-1 del:-@2-3 list:k=a@4-5"),
    (ListOutdated, "put:a@0-1 put:b@2-3 list:k=a@4-5"),
    (ListDisorder, "j.put:a@0-1 k.put:b@0-1 list:k=b,j=a@2-3"),
    (ListDisorder, "j.put:a@0-1 k.put:b@0-1 list:k=b>t@2-3 list:j=a<t@4-5"),
    (ListDuplicate, "j.put:a@0-1 list:j=a,j=a@2-3"),
    (ListDuplicate, "j.put:a@0-1 list:j=a>t@2-3 list:j=a<t@4-5"),
];

const KEPT: [&str; 25] = [
    "get:-@0-1",
    "put:a@0-1 get:a@2-3 del:-@4-5 get:-@6-7 del:-@8-9",
    // A read during a write sees the old or the new object, and two writers end in any order.
    "put:a@0-1 put:b@2-9 get:a@3-4 get:b@5-6",
    "put:a@0-9 put:b@0-9 get:b@1-2 get:a@3-4",
    "put:a@0-1 put:b@0-1 get:a@2-3",
    // Requests that touch at one moment are concurrent.
    "put:a@0-1 get:-@1-2",
    // A write without an answer takes effect never, at once, or late.
    "put:a@0- get:-@1-2 get:-@3-4",
    "put:a@0- get:a@1-2",
    "put:a@0- get:-@1-2 get:a@3-4 get:a@5-6",
    "put:a@0- put:b@1-2 get:b@3-4 get:a@5-6",
    "put:a@0-1 del:-@2- get:a@3-4 put:b@5-6 get:-@7-8",
    "put:a@0-1 del:-@2- del:-@2- put:b@3-4 get:-@5-6 put:c@7-8 get:-@9-10",
    // Without a client token each attempt is a request of its own.
    "put:a@0- put:a@1-2 put:b@3-4 get:a@5-6",
    "put#t:a@0- put#t:a@1-2 put:b@3-4 get:b@5-6",
    // The retry of one's own creation gets the first answer.
    "put#t:a?new@0- put#t:a?new@1-2 get:a@3-4",
    "put#t:a@0-1 put:b@2-3 put#t:a@4-5 get:b@6-7",
    "put:a?new@0-1 put:b?new=412@0-1 put:c?a@2-3 put:d?a=412@2-3 get:c@4-5",
    "put:a?a=404@0-1 put:b@2-3 del:-?b@4-5 del:-?*=404@6-7",
    "put:a?new@0- put:b?new=412@1-2 get:a@3-4",
    "!put:a@0-1 get:-@2-3",
    // A listing is not one moment: each page is.
    "j.put:a@0-1 k.put:b@0-1 list:j=a>t@2-3 j.del:-@4-5 k.put:c@4-5 list:k=c<t@6-7",
    "j.put:a@0-1 l.put:c@0-1 list:j=a>t@2-3 k.put:b@4-5 list:l=c<t@6-7",
    "j.put:a@0-1 k.put:b@2-5 list:j=a@3-4 list:j=a,k=b@3-4",
    // A listing that was given up says nothing about the keys after its last page.
    "j.put:a@0-1 k.put:b@0-1 list:j=a>t@2-3",
    "j.put:a@0-1 list:>t@2-3 list:j=a<t@4-5",
];

/// Reads one request of the notation above.
fn operation(text: &str) -> Operation {
    let (request, times) = text.split_once('@').expect("a request has times");
    let (began, ended) = times.split_once('-').expect("a time is a range");
    let (request, status) = match request.rsplit_once('=').filter(|(_, status)| status.parse::<u16>().is_ok()) {
        Some((request, status)) => (request, status.parse().ok()),
        None => (request, None),
    };
    let (head, object) = request.split_once(':').expect("a request has an object");
    let (key, verb) = head.split_once('.').unwrap_or(("k", head));
    let (verb, token) = verb.split_once('#').map_or((verb, None), |(verb, token)| (verb, Some(token.to_string())));
    let ended_ns = ended.parse().ok();
    let outcome = match (verb.starts_with('!'), ended_ns) {
        (true, _) => Outcome::Fail,
        (false, Some(_)) => Outcome::Ok,
        (false, None) => Outcome::Info,
    };
    let verb = match verb.trim_start_matches('!') {
        "put" => Verb::Put,
        "del" => Verb::Del,
        "get" => Verb::Get,
        "head" => Verb::Head,
        "list" => Verb::List,
        other => panic!("{other} is no request"),
    };
    let (object, condition) =
        object.split_once('?').map_or((object, None), |(object, condition)| (object, Some(condition)));
    let mut operation = Operation {
        began_ns: began.parse().expect("a number"),
        ended_ns,
        client: 0,
        verb,
        bucket: "b".into(),
        key: if verb == Verb::List { String::new() } else { key.into() },
        input: Input { token, ..Input::default() },
        output: Output::default(),
        outcome,
    };
    let answered = outcome == Outcome::Ok;
    let Operation { input, output, .. } = &mut operation;
    match condition {
        Some("new") => input.if_none_match = Some("*".into()),
        condition => input.if_match = condition.map(Into::into),
    }
    let (etag, size, sha) = (Some(object.to_string()), Some(1), Some(object.to_string()));
    match verb {
        Verb::List => list(object, input, output),
        Verb::Get | Verb::Head if object == "-" => output.status = Some(404),
        Verb::Get | Verb::Head => *output = Output { status: Some(200), etag, size, sha, ..Output::default() },
        Verb::Del => output.status = status.or(Some(204)).filter(|_| answered),
        _ => {
            output.status = status.or(Some(200)).filter(|_| answered);
            output.etag = etag.clone().filter(|_| output.status == Some(200));
            (input.etag, input.size, input.sha) = (etag, size, sha);
        }
    }
    operation
}

fn list(text: &str, input: &mut Input, output: &mut Output) {
    let (text, page) = text.split_once('<').map_or((text, None), |(text, token)| (text, Some(token)));
    let (text, next) = text.split_once('>').map_or((text, None), |(text, token)| (text, Some(token)));
    let entries = text.split(',').filter_map(|entry| entry.split_once('='));
    input.page = page.map(Into::into);
    output.next = next.map(Into::into);
    output.keys = Some(entries.map(|(key, etag)| (key.into(), etag.into())).collect());
    output.status = Some(200);
}

fn breaches(text: &str) -> (Vec<Breach>, String) {
    let operations = text.split_whitespace().map(operation).collect();
    let history = History::new(operations).unwrap_or_else(|flaw| panic!("{text}: {flaw}"));
    let report = check(&history, &unbounded());
    (report.violations.iter().map(|violation| violation.breach).collect(), report.to_string())
}

#[test]
fn each_broken_promise_is_named() {
    for (breach, text) in BROKEN {
        let (found, report) = breaches(text);
        assert_eq!(found, [breach], "{text}\n{report}");
    }
}

#[test]
fn kept_promises_are_recognised() {
    for text in KEPT {
        let (found, report) = breaches(text);
        assert_eq!(found, [], "{text}\n{report}");
    }
}

#[test]
fn status_200_proves_nothing_where_the_outcome_is_unknown_or_refused() {
    for (outcome, ended_ns) in [(Outcome::Info, None), (Outcome::Fail, Some(3))] {
        // A body with an error, and half an object.
        for (text, size) in [("put:b@2-3", None), ("get:a@2-3", Some(0))] {
            let mut late = Operation { outcome, ended_ns, ..operation(text) };
            late.output = Output { size, etag: late.output.etag.filter(|_| size.is_some()), ..late.output };
            let history = History::new(vec![operation("put:a@0-1"), late, operation("get:a@4-5")]).unwrap();
            let report = check(&history, &unbounded());
            assert_eq!(report.verdict, Verdict::Pass, "{outcome:?} {text}: {report}");
        }
    }
}
