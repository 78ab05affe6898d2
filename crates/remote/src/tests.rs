//! Tests the S3 client against scripted endpoints. `crates/sim/tests/s3/remote.rs` tests it against a gateway.

use crate::connection::Stream;
use crate::{Credentials, Dialer, Method, Remote, RemoteError, Request, Settings, date_text, parse_date, xml};
use bytes::Bytes;
use futures_util::stream;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream};

const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
const HANG_UP: &str = "hang up";
const TRICKLE: &str = "HTTP/1.1 200 OK\r\ncontent-length: 100000\r\n\r\n";

#[derive(Default)]
struct Script {
    answers: VecDeque<String>,
    requests: Vec<(String, Vec<u8>)>,
    connections: usize,
}

async fn serve(stream: DuplexStream, script: Arc<Mutex<Script>>) -> Option<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            stream.read_line(&mut head).await.ok().filter(|read| *read > 0)?;
        }
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap_or("0");
        let mut body = vec![0; length.parse().unwrap()];
        stream.read_exact(&mut body).await.ok()?;
        script.lock().unwrap().requests.push((head, body));
        let answer = script.lock().unwrap().answers.pop_front().filter(|answer| answer != HANG_UP)?;
        stream.write_all(answer.as_bytes()).await.ok()?;
        if answer == TRICKLE {
            loop {
                tokio::time::sleep(Duration::from_secs(1)).await;
                stream.write_all(b" ").await.ok()?;
            }
        }
    }
}

fn scripted(answers: &[&str]) -> (Remote, Arc<Mutex<Script>>) {
    scripted_with(answers, plain())
}

fn plain() -> Settings {
    Settings::new("http://localhost:9", "key", "secret")
}

fn scripted_with(answers: &[&str], settings: Settings) -> (Remote, Arc<Mutex<Script>>) {
    let answers = answers.iter().map(ToString::to_string).collect();
    let script = Arc::new(Mutex::new(Script { answers, ..Script::default() }));
    let shared = script.clone();
    let dialer: Dialer = Arc::new(move || {
        let (near, far) = tokio::io::duplex(64 << 10);
        shared.lock().unwrap().connections += 1;
        tokio::spawn(serve(far, shared.clone()));
        Box::pin(async { Ok(Box::new(near) as Box<dyn Stream>) })
    });
    (Remote::with_dialer(&settings, Arc::new(|| 1_369_353_600_000), dialer).unwrap(), script)
}

fn error(status: u16, code: &str) -> String {
    let body = format!("<Error><Code>{code}</Code><Message>a &amp; b\n</Message></Error>");
    format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

fn get() -> Request {
    Request::new(Method::GET, "b", "k")
}

#[tokio::test(start_paused = true)]
async fn transient_errors_are_tried_again_and_others_are_not() {
    let (remote, script) = scripted(&[&error(503, "SlowDown"), HANG_UP, OK, &error(403, "AccessDenied"), OK]);
    assert_eq!(remote.call(get()).await.unwrap().body, "ok");
    let refusal = remote.call(get()).await.unwrap_err();
    assert_eq!(refusal.to_string(), "the endpoint answers 403 AccessDenied: a & b");
    let script = script.lock().unwrap();
    assert_eq!((script.requests.len(), script.connections), (4, 2));
}

#[tokio::test(start_paused = true)]
async fn tries_have_an_end_and_redirects_are_not_followed() {
    let (remote, script) = scripted(&[]);
    assert!(matches!(remote.call(get()).await, Err(RemoteError::Broken(_))));
    assert_eq!(script.lock().unwrap().requests.len(), 10);
    let (remote, _) = scripted(&["HTTP/1.1 307 X\r\nlocation: /other\r\ncontent-length: 0\r\n\r\n", OK]);
    assert_eq!(remote.call(get()).await.unwrap_err().status(), Some(307));
}

#[tokio::test(start_paused = true)]
async fn an_error_after_the_status_200_is_an_error_unless_it_is_an_object() {
    let (remote, _) = scripted(&[&error(200, "InvalidPart"), &error(200, "InvalidPart")]);
    assert_eq!(remote.call(Request::new(Method::POST, "b", "k")).await.unwrap_err().code(), Some("InvalidPart"));
    assert!(remote.call(get()).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn silence_a_trickle_and_a_long_answer_end_the_exchange() {
    for answer in ["", TRICKLE] {
        let began = tokio::time::Instant::now();
        assert!(matches!(scripted(&[answer]).0.call_once(get()).await, Err(RemoteError::Broken(_))));
        assert!(began.elapsed() < Duration::from_secs(62));
    }
    for answer in [OK, "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n"] {
        let result = scripted(&[answer]).0.call(get().answer_bytes_max(1)).await;
        assert!(matches!(result, Err(RemoteError::Malformed(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_fails_or_has_another_length_completes_no_request() {
    let piece = |text: &'static str| Ok(Bytes::from(text));
    for pieces in [vec![piece("abc")], vec![piece("abc"), piece("def")], vec![piece("abc"), Err("lost")]] {
        let (remote, script) = scripted(&[OK]);
        let result = remote.call(Request::new(Method::PUT, "b", "k").stream(5, stream::iter(pieces))).await;
        assert!(matches!(result, Err(RemoteError::Source(_))), "{result:?}");
        assert!(script.lock().unwrap().requests.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_trailer_follows_the_chunks() {
    let (remote, script) = scripted(&[OK]);
    let pieces = stream::iter(["1234", "", "56789"].map(|text| Ok::<_, String>(Bytes::from(text))));
    let request = Request::new(Method::PUT, "b", "a b/ü").query("x", "1/2").stream_with_checksum(9, pieces);
    remote.call(request).await.unwrap();
    let (head, body) = script.lock().unwrap().requests.remove(0);
    assert!(
        head.starts_with("PUT /b/a%20b/%C3%BC?x=1%2F2 ") && head.contains("x-amz-date: 20130524T000000Z"),
        "{head}"
    );
    assert_eq!(body, b"9\r\n123456789\r\n0\r\nx-amz-checksum-crc32:y/Q5Jg==\r\n\r\n");
}

#[tokio::test(start_paused = true)]
async fn a_host_names_only_a_bucket_that_is_one_label_and_has_its_own_connections() {
    let (remote, script) = scripted_with(&[OK; 5], Settings { virtual_hosted: true, ..plain() });
    for (bucket, key, path, host) in [
        ("one", "a b", "/a%20b", "one.localhost:9"),
        ("two", "", "/", "two.localhost:9"),
        ("one", "/k", "//k", "one.localhost:9"),
        ("with.dot", "k", "/with.dot/k", "localhost:9"),
        ("a/B", "", "/a%2FB", "localhost:9"),
    ] {
        remote.call(Request::new(Method::GET, bucket, key)).await.unwrap();
        let (head, _) = script.lock().unwrap().requests.remove(0);
        assert!(head.starts_with(&format!("GET {path} ")) && head.contains(&format!("host: {host}\r")), "{head}");
    }
    assert_eq!(script.lock().unwrap().connections, 3);
    let by_address = Settings { url: "http://127.0.0.1:9".into(), virtual_hosted: true, ..plain() };
    assert!(Remote::open(&by_address, Arc::new(|| 0)).is_err());
}

#[tokio::test(start_paused = true)]
async fn a_renewed_key_signs_with_its_token_and_stays_while_the_renewal_fails() {
    let key =
        Credentials { access_key: "new".into(), session_token: Some("t".to_owned().into()), ..plain().credentials };
    let next = Mutex::new(Some(key));
    let settings = Settings { renewal: Some(Arc::new(move || next.lock().unwrap().take())), ..plain() };
    let (remote, script) = scripted_with(&[OK; 3], settings);
    for is_renewed in [false, true, true] {
        remote.call(get()).await.unwrap();
        let (head, _) = script.lock().unwrap().requests.remove(0);
        let signs = ["Credential=new/", ";x-amz-security-token,", "x-amz-security-token: t\r"];
        assert_eq!(signs.map(|sign| head.contains(sign)), [is_renewed; 3], "{head}");
        tokio::time::advance(Duration::from_secs(1)).await;
    }
}

#[test]
fn plain_http_leaves_no_machine() {
    let open = |url| Remote::open(&Settings::new(url, "key", "secret"), Arc::new(|| 0)).is_ok();
    assert!(open("http://127.0.0.1:9000") && open("http://[::1]:9000/") && open("http://localhost"));
    for url in ["http://example.com", "https://example.com", "http://a:b@localhost", "http://localhost/b", "localhost"]
    {
        assert!(!open(url), "{url}");
    }
}

#[test]
fn hostile_documents_are_refused() {
    let deep = format!("{}{}", "<a>".repeat(20), "</a>".repeat(20));
    for text in ["", "<a>", "<a/><b/>", "<a></b>", "<!DOCTYPE a><a/>", "<a>&own;</a>", &deep] {
        assert_eq!(xml::parse(text.as_bytes()), None, "{text}");
    }
    assert_eq!(xml::parse(b"<?xml version=\"1.0\"?><a><b>&#34;x</b></a>").unwrap().text_of("b"), Some("\"x"));
}

#[test]
fn dates_keep_their_milliseconds() {
    assert_eq!(date_text(1_369_353_600_007), "2013-05-24T00:00:00.007Z");
    assert_eq!(parse_date("2013-05-24T00:00:00.007Z"), Some(1_369_353_600_007));
    assert_eq!(date_text(u64::MAX), "9999-12-31T23:59:59.999Z");
}
