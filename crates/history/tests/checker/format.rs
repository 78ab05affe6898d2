//! Tests of the history file format: the examples in `DESIGN.md` are read, and anything else is an error that names its
//! line.

use plinth_history::{Bounds, History, Verdict, check};

const DESIGN: &str = include_str!("../../DESIGN.md");
const HEADER: &str = r#"{"format":"plinth-history","version":1}"#;
const GET: &str = r#"{"t0":1,"t1":2,"p":0,"op":"get","b":"b","k":"k","in":{},"out":{"status":404},"res":"ok"}"#;

#[test]
fn the_documented_example_is_read_and_written_alike() {
    let example = DESIGN.split("```json\n").nth(1).and_then(|rest| rest.split("```").next()).unwrap();
    let history = History::read(example.as_bytes()).unwrap();
    assert_eq!(history.to_lines(), example);
    let report = check(&history, &Bounds { answered_min: 0, ..Bounds::default() });
    assert_eq!(report.verdict, Verdict::Pass, "{report}");
}

#[test]
fn whatever_the_format_does_not_know_is_an_error_with_its_line() {
    let changed = |from: &str, to: &str| {
        assert!(GET.contains(from));
        GET.replace(from, to)
    };
    let put = |input: &str| changed(r#""get""#, r#""put""#).replace("404", "200").replace("{}", input);
    let rows = [
        (GET.to_string(), None),
        (changed(r#""p":0"#, r#""p":0,"q":0"#), Some("unknown field `q`")),
        (changed("{}", r#"{"range":"0-1"}"#), Some("unknown field `range`")),
        (changed("{}", r#"{"if_match":"a"}"#), Some("does not belong to this operation")),
        (changed(r#""get""#, r#""append""#), Some("unknown variant `append`")),
        (changed(r#""t1":2"#, r#""t1":null"#), Some("exactly where `res` is info")),
        (changed(r#""t1":2"#, r#""t1":0"#), Some("`t1` lies before `t0`")),
        (changed(r#""t0":1,"#, ""), Some("missing field `t0`")),
        (changed("404", "500"), Some("says nothing about the key")),
        (changed("404", "200"), Some("names what it found")),
        (changed(r#""k":"k","#, ""), Some("has a key")),
        (changed(r#""get""#, r#""list""#).replace(r#""k":"k","#, ""), Some("has keys")),
        (put("{}"), Some("names its object")),
        (put(r#"{"etag":"e","size":1,"sha":"s","if_none_match":"e"}"#), Some(r#"always "*""#)),
        (put(r#"{"etag":"e","size":1,"sha":"s","if_none_match":"*","if_match":"e"}"#), Some("one condition")),
        (
            changed(r#""get""#, r#""list""#)
                .replace(r#""k":"k","#, "")
                .replace("{}", r#"{"page":"t"}"#)
                .replace("404", r#"200,"keys":[]"#),
            Some("token `page`"),
        ),
        (GET[..40].to_string(), Some("EOF")),
        (String::new(), Some("EOF")),
    ];
    for (line, expected) in rows {
        let read = History::read(format!("{HEADER}\n{GET}\n{line}\n").as_bytes());
        let error = read.err().map(|flaw| flaw.to_string());
        match expected {
            None => assert_eq!(error, None),
            Some(expected) => {
                let error = error.unwrap_or_else(|| panic!("{line} is read"));
                assert!(error.starts_with("line 3: ") && error.contains(expected), "{line}: {error}");
            }
        }
    }
}

#[test]
fn a_page_continues_only_a_listing_of_its_bucket_and_prefix() {
    let page = |time: u64, bucket: &str, input: &str, next: &str| {
        format!(
            r#"{{"t0":{time},"t1":{time},"p":0,"op":"list","b":"{bucket}","in":{{{input}}},"out":{{"status":200,"keys":[]{next}}},"res":"ok"}}"#
        )
    };
    let first = page(1, "b", r#""prefix":"a""#, r#","next":"t""#);
    for (bucket, prefix, is_read) in [("b", "a", true), ("c", "a", false), ("b", "c", false)] {
        let second = page(2, bucket, &format!(r#""prefix":"{prefix}","page":"t""#), "");
        let read = History::read(format!("{HEADER}\n{first}\n{second}\n").as_bytes());
        assert_eq!(read.is_ok(), is_read, "{second}");
    }
}

#[test]
fn other_versions_are_refused() {
    for (text, expected) in [
        ("", "line 1: the file is empty"),
        (GET, "line 1: unknown field"),
        (r#"{"format":"plinth-history","version":2}"#, "line 1: this program reads plinth-history version 1"),
    ] {
        let error = History::read(text.as_bytes()).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{error}");
    }
}
