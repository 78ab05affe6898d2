//! Tests of the console through its HTTP routes, with a fake cluster, fake files and a fake clock.

use crate::accounts::Source;
use crate::console::{Caller, Console, lock};
use crate::operations::{OPERATIONS, Operation, Work};
use crate::settings::{Role, Settings};
use crate::{Commands, Files, Standing, World, routes, totp};
use axum::body::Body;
use data_encoding::BASE32_NOPAD;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use plinth_admin::operations::AnyOperation;
use plinth_diagnostics::error::Error;
use plinth_iam::oidc::{Issuers, KeySet, UNKNOWN_ISSUER, WebTokenError};
use plinth_transport::BoxFuture;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

mod outage;

const ORIGIN: &str = "https://console.example";
const PASSWORD: &str = "Tr4m-xanh-bien";
const MINUTE: u64 = 60_000;

#[derive(Default)]
struct Fake {
    files: Mutex<BTreeMap<PathBuf, String>>,
    ran: Mutex<Vec<String>>,
    now_ms: AtomicU64,
    has_roles: AtomicBool,
    standing: Mutex<Option<Standing>>,
    /// The answer to every request, instead of the usual ones.
    answer: Mutex<Option<Value>>,
}

impl Commands for Fake {
    fn check_user<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    fn has_roles(&self) -> bool {
        self.has_roles.load(Relaxed)
    }

    fn standing<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Standing> {
        let standing = lock(&self.standing).unwrap_or(Standing::Unchecked);
        Box::pin(async move { standing })
    }

    fn record(&self, _: plinth_protocol::audit::ConsoleEvent) -> std::io::Result<()> {
        Ok(())
    }

    fn run<'a>(
        &'a self,
        _: &'a str,
        request: &'a dyn AnyOperation,
        _: Option<String>,
        _: Option<String>,
    ) -> BoxFuture<'a, Result<Value, Error>> {
        let request = format!("{request:?}");
        let items: Vec<Value> = match &*request {
            "ListBuckets" => (0..10_000).map(|n| json!({"name": format!("bucket-{n}"), "owner": "<script>"})).collect(),
            "ListNodes" => (0..300)
                .map(|n| json!({"name": format!("s{n}"), "domain": format!("rack{}", n / 10), "state": "UP"}))
                .collect(),
            "ListDisks" => {
                let state = |n| if n == 3_599 { "FAILED" } else { "UP" };
                (0..3_600)
                    .map(|n| json!({"name": format!("d{n}"), "node": format!("s{}", n / 12), "state": state(n)}))
                    .collect()
            }
            _ => Vec::new(),
        };
        lock(&self.ran).push(request);
        let usual = json!({"items": items, "version": 1, "code": "4+2", "used_bytes": 6, "usable_bytes": 100});
        let answer = lock(&self.answer).clone().unwrap_or(usual);
        Box::pin(async move { Ok(answer) })
    }
}

impl Files for Fake {
    fn read(&self, _: &Path) -> io::Result<String> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn read_secret(&self, _: &Path) -> io::Result<zeroize::Zeroizing<String>> {
        Ok("secret".to_owned().into())
    }

    fn update(&self, file: &Path, change: &mut dyn FnMut(&str) -> Option<String>) -> io::Result<()> {
        let mut files = lock(&self.files);
        let changed = change(files.get(file).map_or("", String::as_str));
        files.extend(changed.map(|text| (file.to_owned(), text)));
        Ok(())
    }
}

impl Issuers for Fake {
    fn keys<'a>(&'a self, _: &'a str, _: Option<&'a Arc<KeySet>>) -> BoxFuture<'a, Result<Arc<KeySet>, WebTokenError>> {
        Box::pin(async { Err(UNKNOWN_ISSUER) })
    }
}

struct Rig {
    fake: Arc<Fake>,
    console: Arc<Console>,
    source: u8,
    certificate: Option<String>,
}

impl Rig {
    fn new() -> Rig {
        let text = format!(
            "listen = ''\nurl = '{ORIGIN}'\nprofile = 'p'\ndata = 'd'\ntls_certificate = 'c'\ntls_private_key = 'k'\nclient_ca = 'a'\n\
             service = [{{name = 'robot', sha256 = '{}', role = 'operator'}}]\n\
             s3 = {{url = 'http://127.0.0.1:1', access_key = 'A', secret_file = 's'}}",
            "ab".repeat(32)
        );
        let settings = toml::from_str::<Settings>(&text).unwrap().checked(Path::new("/")).unwrap();
        let fake = Arc::new(Fake { now_ms: 1_800_000_000_000.into(), ..Fake::default() });
        let (commands, files, issuers, time) = (fake.clone(), fake.clone(), fake.clone(), fake.clone());
        let world = World { commands, files, issuers, clock: Arc::new(move || time.now_ms.load(Relaxed)) };
        Rig { fake, console: Arc::new(Console::open(settings, world).unwrap()), source: 1, certificate: None }
    }

    fn pass(&self, milliseconds: u64) {
        self.fake.now_ms.fetch_add(milliseconds, Relaxed);
    }

    async fn send(&self, request: http::request::Builder, body: String) -> (u16, http::HeaderMap, String) {
        let (source, certificate) = ([10, 0, 0, self.source].into(), self.certificate.clone());
        let request = request.extension(Caller::of_connection(source, certificate));
        let routes = TowerToHyperService::new(routes::router(self.console.clone()));
        let (head, body) = routes.call(request.body(Body::from(body)).unwrap()).await.unwrap().into_parts();
        let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
        (head.status.as_u16(), head.headers, String::from_utf8(body.into()).unwrap())
    }

    async fn api(&self, token: &str, route: &str, body: Value) -> (u16, Value) {
        let (method, path) = route.split_once(' ').unwrap();
        let request = http::Request::builder().method(method).uri(format!("/api/v1{path}"));
        let request =
            request.header("content-type", "application/json").header("authorization", format!("Bearer {token}"));
        let (status, _, body) = self.send(request, body.to_string()).await;
        (status, serde_json::from_str(&body).unwrap())
    }

    async fn status(&self, token: &str) -> u16 {
        self.api(token, "GET /status", json!({})).await.0
    }

    async fn page(&self, token: &str, path: &str) -> String {
        self.send(http::Request::get(path).header("cookie", format!("__Host-session={token}")), String::new()).await.2
    }

    /// Returns a code that has not been used: half a minute passes for it.
    fn code(&self, name: &str) -> String {
        self.pass(totp::STEP_MS);
        let factor = self.console.accounts.get(name).unwrap().unwrap().factor;
        totp::code(&BASE32_NOPAD.decode(factor.as_bytes()).unwrap(), self.console.now_ms() / totp::STEP_MS)
    }

    async fn sign_in(&self, name: &str, password: &str, code: &str) -> (u16, Value) {
        self.api("", "POST /session", json!({"name": name, "password": password, "code": code})).await
    }

    async fn change(&self, session: &Value, old: &str, new: &str) -> (u16, Value) {
        self.api(token(session), "POST /session/password", json!({"password": old, "new_password": new})).await
    }

    /// Makes an account with [`PASSWORD`], and returns a token of the API.
    async fn person(&self, name: &str, role: Role) -> String {
        let first = self.console.accounts.add(name, Source::Local(role)).unwrap().password.unwrap();
        let (_, session) = self.sign_in(name, &first, &self.code(name)).await;
        assert_eq!((self.status(token(&session)).await, &session["needs"]), (403, &json!("password")));
        token(&self.change(&session, &first, PASSWORD).await.1).into()
    }

    async fn browser(&self, name: &str) -> String {
        let form = format!("name={name}&password={PASSWORD}&code={}", self.code(name));
        let (_, headers, _) = self.send(http::Request::post("/do/sign_in").header("origin", ORIGIN), form).await;
        headers["set-cookie"].to_str().unwrap().split(['=', ';']).nth(1).unwrap().into()
    }

    /// Calls an operation with x for all that it needs.
    async fn try_out(&self, token: &str, operation: &Operation) -> u16 {
        let value = |name: &str| match name {
            "job" => "repair",
            "proposal" => "1",
            "plan" => "p1-0123456789abcdef",
            "bytes" => "1GiB",
            _ => "xyz",
        };
        let needed = operation.parameters().filter(|it| it.name == "bytes" || it.is_required && !it.is_in_path);
        let mut body: BTreeMap<&str, &str> = needed.map(|it| (it.name, value(it.name))).collect();
        body.extend(operation.confirmed().map(|name| ("confirm", value(name))));
        let parts = operation
            .route
            .split('/')
            .map(|part| part.strip_prefix('{').map_or(part, |name| value(name.trim_end_matches('}'))));
        let mut route = parts.collect::<Vec<_>>().join("/");
        if !operation.changes() {
            route = format!("{route}?{}", form_urlencoded::Serializer::new(String::new()).extend_pairs(&body).finish());
        }
        self.api(token, &route, json!(body)).await.0
    }
}

fn token(session: &Value) -> &str {
    session["token"].as_str().unwrap()
}

#[tokio::test]
async fn every_operation_needs_its_role_and_a_refusal_runs_nothing() {
    let rig = Rig::new();
    let mut callers = vec![(None, "forged".to_owned())];
    for role in Role::ALL.into_iter().filter(|role| *role != Role::Agency) {
        callers.push((Some(role), rig.person(role.name(), role).await));
    }
    for operation in OPERATIONS.iter().filter(|operation| operation.kind != "Session") {
        // A person's own certificate has the role that the cluster gives it.
        let changes = operation.changes() && operation.id != "certify";
        assert!(operation.role >= Some(if changes { Role::Operator } else { Role::Technical }), "{}", operation.id);
        for (role, token) in &callers {
            lock(&rig.fake.ran).clear();
            let status = rig.try_out(token, operation).await;
            let is_refused = [401, 403].contains(&status);
            assert_eq!(is_refused, *role < operation.role, "{} as {role:?}: {status}", operation.id);
            if matches!(operation.work, Work::Command(..) | Work::List(..)) {
                assert_eq!(lock(&rig.fake.ran).len(), usize::from(!is_refused), "{}", operation.id);
            }
        }
    }
}

#[tokio::test]
async fn an_agency_gets_neither_the_certificate_nor_the_access_key_of_the_console() {
    let rig = Rig::new();
    let (token, cookie) = (rig.person("lan", Role::Agency).await, rig.browser("lan").await);
    let (_, session) = rig.api(&token, "GET /session", json!({})).await;
    assert_eq!(session["needs"], "key");
    assert!(rig.page(&cookie, "/").await.contains("Your access key"));
    for has_key in [false, true] {
        for has_roles in [false, true] {
            rig.fake.has_roles.store(has_roles, Relaxed);
            for operation in OPERATIONS.iter().filter(|operation| operation.kind != "Session") {
                let (status, is_own) = (rig.try_out(&token, operation).await, matches!(operation.work, Work::S3(_)));
                assert_eq!(status == 403, !(has_key && is_own), "{}: {status}", operation.id);
            }
            for (path, _) in crate::pages::PAGES {
                assert!(rig.page(&cookie, &path.replace(['{', '}'], "")).await.contains("Sign out"), "{path}");
            }
        }
        let own = Arc::new(rig.console.gateway().unwrap().with_key("OWN", "own", &rig.console.world).unwrap());
        for token in [&token, &cookie] {
            lock(&rig.console.sessions).find(token, rig.console.now_ms()).unwrap().key = Some(own.clone());
        }
    }
    assert_eq!(*lock(&rig.fake.ran), [""; 0]);
    let (_, link) = rig.api(&token, "POST /buckets/abc/links", json!({"key": "k", "method": "GET"})).await;
    assert!(link["url"].as_str().unwrap().contains("X-Amz-Credential=OWN%2F"), "{link}");
}

#[tokio::test]
async fn a_remembered_key_opens_only_for_its_person_and_only_until_a_new_password() {
    let rig = Rig::new();
    let of_api = json!({"token": rig.person("lan", Role::Agency).await});
    rig.person("hoa", Role::Agency).await;
    let sealed = rig.console.seal_key("lan", ["OWN", "own-secret"]).unwrap();
    let has_key = async |token: String, sealed: &str| {
        let page = rig.page(&format!("{token}; __Host-key={sealed}"), "/password").await;
        assert!(page.contains("Sign out"), "{page}");
        lock(&rig.console.sessions).find(&token, rig.console.now_ms()).unwrap().key.is_some()
    };
    assert!(has_key(rig.browser("lan").await, &sealed).await);
    assert!(!has_key(rig.browser("hoa").await, &sealed).await);
    assert!(!has_key(rig.browser("lan").await, "AAAA").await);
    assert!(!lock(&rig.fake.files).values().any(|text| text.contains("own-secret") || text.contains(&sealed)));
    assert_eq!(rig.change(&of_api, PASSWORD, "Xe-d4p-mau-tim").await.0, 200);
    assert_ne!(rig.console.seal_key("lan", ["OWN", "own-secret"]).unwrap(), sealed);
}

#[tokio::test]
async fn a_transfer_needs_the_own_origin_a_role_a_key_and_to_replace_a_recent_code() {
    let rig = Rig::new();
    let mut cookies = vec![String::new()];
    for (name, role) in [("oanh", Role::Operator), ("lan", Role::Agency), ("mai", Role::Administrator)] {
        rig.person(name, role).await;
        cookies.push(format!("__Host-session={}", rig.browser(name).await));
    }
    rig.pass(6 * MINUTE);
    // The empty key is refused after all checks, and before the gateway is asked.
    for (person, origin, replace, status) in [
        (0, ORIGIN, false, 401),
        (1, ORIGIN, false, 403),
        (2, ORIGIN, false, 403),
        (3, "https://other.example", false, 403),
        (3, ORIGIN, true, 428),
        (3, ORIGIN, false, 400),
    ] {
        let request = http::Request::post(format!("/files/put_object?bucket=abc&key=&invocation=1&replace={replace}"));
        let request = request.header("origin", origin).header("cookie", &cookies[person]);
        assert_eq!(rig.send(request, "bytes".into()).await.0, status, "{person} {origin} {replace}");
    }
}

#[tokio::test]
async fn a_password_alone_or_a_used_code_opens_nothing_and_all_refusals_are_alike() {
    let rig = Rig::new();
    rig.person("mai", Role::Administrator).await;
    let code = rig.code("mai");
    let refusals = [
        rig.sign_in("mai", PASSWORD, "").await,
        rig.sign_in("mai", "wrong", &code).await,
        rig.sign_in("kim", PASSWORD, &code).await,
    ];
    assert_eq!(rig.sign_in("mai", PASSWORD, &code).await.0, 200);
    let used = rig.sign_in("mai", PASSWORD, &code).await;
    assert!(used.0 == 403 && refusals.iter().all(|refusal| *refusal == used), "{refusals:?}");
    assert!(!lock(&rig.fake.files).values().any(|text| text.contains(PASSWORD)));
}

#[tokio::test]
async fn wrong_passwords_lock_their_address_and_wrong_codes_the_account() {
    let mut rig = Rig::new();
    let session = rig.person("mai", Role::Operator).await;
    for _ in 0..5 {
        rig.sign_in("mai", "wrong", "").await;
    }
    assert_eq!(rig.sign_in("mai", PASSWORD, &rig.code("mai")).await.0, 403);
    rig.source = 2;
    assert_eq!(rig.sign_in("mai", PASSWORD, &rig.code("mai")).await.0, 200);
    for source in 3..8 {
        rig.source = source;
        rig.sign_in("mai", PASSWORD, "guess").await;
    }
    assert_eq!((rig.status(&session).await, rig.sign_in("mai", PASSWORD, &rig.code("mai")).await.0), (401, 403));
    rig.pass(12 * 60 * MINUTE);
    rig.source = 1;
    assert_eq!(rig.sign_in("mai", PASSWORD, &rig.code("mai")).await.0, 200);
}

#[tokio::test]
async fn sessions_end_when_idle_after_eight_hours_and_with_their_account() {
    let rig = Rig::new();
    let of_api = rig.person("mai", Role::Operator).await;
    for (idle, status) in [(5 * MINUTE - 1, 200), (5 * MINUTE, 401)] {
        rig.pass(idle);
        assert_eq!(rig.status(&of_api).await, status);
    }
    let is_in = async |token: &str| rig.page(token, "/").await.contains("Sign out");
    let idle = rig.browser("mai").await;
    rig.pass(15 * MINUTE);
    assert!(!is_in(&idle).await);
    let busy = rig.browser("mai").await;
    for minutes in (14..8 * 60 + 14).step_by(14) {
        rig.pass(14 * MINUTE);
        assert_eq!(is_in(&busy).await, minutes < 8 * 60, "{minutes}");
    }
    let reset = rig.browser("mai").await;
    rig.console.accounts.reset("mai").unwrap();
    assert!(!is_in(&reset).await);
}

#[tokio::test]
async fn an_overview_that_refreshes_itself_keeps_no_session_alive() {
    let rig = Rig::new();
    rig.person("mai", Role::Technical).await;
    let cookie = format!("__Host-session={}", rig.browser("mai").await);
    let next = async |path: &str, cookie: &str| {
        let headers = rig.send(http::Request::get(path).header("cookie", cookie), String::new()).await.1;
        Some(headers.get("refresh")?.to_str().unwrap().strip_prefix("15; url=").unwrap().to_owned())
    };
    assert_eq!((next("/nodes", &cookie).await, next("/", "").await), (None, None));
    assert_eq!(next("/?period=24h", &cookie).await.as_deref(), Some("/?refreshed&period=24h"));
    assert_eq!(next("/", &format!("{cookie}; __Host-refresh=off")).await, None);
    let mut path = next("/", &cookie).await;
    for minute in 1..=15 {
        rig.pass(MINUTE);
        path = next(&path.unwrap(), &cookie).await;
        assert_eq!(path.is_some(), minute < 15, "{minute}");
    }
    assert!(rig.page(cookie.split_once('=').unwrap().1, "/").await.contains("Sign in"));
}

#[tokio::test]
async fn a_password_lasts_sixty_days_and_the_last_ten_do_not_come_back() {
    let rig = Rig::new();
    rig.person("mai", Role::Administrator).await;
    rig.pass(59 * 24 * 60 * MINUTE);
    assert_eq!(rig.sign_in("mai", PASSWORD, &rig.code("mai")).await.1["needs"], Value::Null);
    rig.pass(2 * 24 * 60 * MINUTE);
    let (mut session, mut present) = (rig.sign_in("mai", PASSWORD, &rig.code("mai")).await.1, PASSWORD.to_owned());
    assert_eq!(rig.status(token(&session)).await, 403);
    for number in 1..=10 {
        if number == 10 {
            assert_eq!(rig.change(&session, &present, PASSWORD).await.0, 400);
        }
        let (new, old_session) = (format!("{PASSWORD}{number}"), session.clone());
        (session, present) = (rig.change(&session, &present, &new).await.1, new);
        assert_eq!((rig.status(token(&old_session)).await, rig.status(token(&session)).await), (401, 200));
    }
    assert_eq!(rig.change(&session, &present, PASSWORD).await.0, 200);
}

#[tokio::test]
async fn destroying_needs_the_name_and_a_code_of_the_last_five_minutes() {
    let rig = Rig::new();
    let token = rig.person("mai", Role::Administrator).await;
    let revoke =
        async |confirm: &str| rig.api(&token, "POST /keys/--help/revoke", json!({ "confirm": confirm })).await.0;
    rig.pass(4 * MINUTE);
    assert_eq!((revoke("other").await, revoke("--help").await), (400, 200));
    assert_eq!(*lock(&rig.fake.ran), [r#"RevokeKey { key: KeyId { id: "--help" } }"#]);
    rig.pass(2 * MINUTE);
    assert_eq!(revoke("--help").await, 403);
    for (method, status) in [("GET", 200), ("PUT", 403)] {
        assert_eq!(rig.api(&token, "POST /buckets/abc/links", json!({"key": "k", "method": method})).await.0, status);
    }
    rig.api(&token, "POST /session/proof", json!({"code": rig.code("mai")})).await;
    assert_eq!(revoke("--help").await, 200);
    assert_eq!(rig.api(&token, "POST /plans", json!({"apply": true})).await.0, 400, "no parameter of the table");
}

#[tokio::test]
async fn only_a_named_certificate_is_a_service_and_no_other_origin_is_served() {
    let mut rig = Rig::new();
    for (fingerprint, status) in [("cd", 401), ("ab", 200)] {
        rig.certificate = Some(fingerprint.repeat(32));
        assert_eq!(rig.status("").await, status);
    }
    assert!(!rig.page("", "/").await.contains("Sign out"), "a service gets no pages");
    rig.person("mai", Role::Operator).await;
    let cookie = format!("__Host-session={}", rig.browser("mai").await);
    lock(&rig.fake.ran).clear();
    for (path, origin) in
        [("/do/uncordon", Some("https://evil.example")), ("/do/uncordon", None), ("/api/v1/plans", Some("null"))]
    {
        let request = origin.into_iter().fold(http::Request::post(path), |it, origin| it.header("origin", origin));
        assert_eq!(rig.send(request.header("cookie", &cookie), "name=s1".into()).await.0, 403, "{path} {origin:?}");
    }
    assert!(lock(&rig.fake.ran).is_empty());
    let own = http::Request::post("/do/uncordon").header("origin", ORIGIN).header("cookie", &cookie);
    assert_eq!(rig.send(own, "name=s1&back=//evil.example".into()).await.1["location"], "/");
}

#[tokio::test]
async fn ten_thousand_buckets_and_three_hundred_nodes_make_pages_that_one_can_use() {
    let rig = Rig::new();
    rig.person("mai", Role::Technical).await;
    let token = rig.browser("mai").await;
    let buckets = rig.page(&token, "/buckets?offset=200").await;
    assert!(buckets.contains("201–300 / 10000") && buckets.len() < 50_000 && !buckets.contains("<script>"));
    assert!(rig.page(&token, "/buckets?contains=bucket-9999").await.contains("1–1 / 1"));
    let map = rig.page(&token, "/nodes").await;
    assert_eq!((map.matches("<details").count(), map.matches("<details open>").count()), (30, 1));
    assert!(map.find("rack29") < map.find("rack0") && map.len() < 500_000, "the zone with the failed disk comes first");
}

#[tokio::test]
async fn the_menu_and_the_buttons_follow_the_role_in_the_cluster() {
    use plinth_protocol::access::OperatorRole::{AccountAdministrator, Auditor, Operator};
    let rig = Rig::new();
    rig.person("mai", Role::Administrator).await;
    let token = rig.browser("mai").await;
    for (standing, offered) in [
        (Standing::Unchecked, [true, true, true, true]),
        (Standing::Holds(Operator), [true, false, false, true]),
        (Standing::Holds(AccountAdministrator), [true, true, false, false]),
        (Standing::Holds(Auditor), [true, true, true, false]),
        (Standing::Outsider, [false; 4]),
    ] {
        *lock(&rig.fake.standing) = Some(standing);
        let page = rig.page(&token, "/plans").await;
        let found = ["/nodes", "/accounts", "/audit", "/do/make_plan"].map(|to| page.contains(&format!("=\"{to}\"")));
        assert_eq!(found, offered, "{standing:?}");
    }
}

#[tokio::test]
async fn pages_read_typed_answers_back_and_report_one_that_lacks_a_field() {
    use plinth_admin::cluster::answers::{Forecast, LayoutPlan, Plan, Planned};
    use plinth_diagnostics::answer::{Change, Document, Time};
    let rig = Rig::new();
    rig.person("mai", Role::Administrator).await;
    let token = rig.browser("mai").await;
    let plan = Plan {
        plan: "p1".into(),
        state: "planned".into(),
        base_version: 1,
        order: "drain s7".into(),
        expires: Time(86_400_000),
        created: Change { by: "mai".into(), at: Time(0), reason: String::new() },
        applied: None,
    };
    let history = json!({"version": 1, "items": [&plan]});
    let forecast = Forecast {
        nodes: Vec::new(),
        moved_slots: 1,
        moved_bytes: 3 << 30,
        rounds: 1,
        repacked_bytes: 0,
        seconds: 60,
        peak_extra_bytes: 0,
        peak_percent: 50,
        waits_for: Vec::new(),
        losses_borne: 2,
    };
    let made = Planned::Plan { plan: Box::new(plan), forecast };
    let shown = Document::of(&LayoutPlan { made, groups: None, warning: None }).0;
    for (path, answer, expected) in [
        ("/plans", history, "drain s7"),
        ("/plans/p1-0123456789abcdef", shown.clone(), "3.0 GiB"),
        ("/plans/p1-0123456789abcdef", shown, "1970-01-02"),
        ("/shards", json!({"items": [{}]}), "missing field"),
    ] {
        *lock(&rig.fake.answer) = Some(answer);
        let page = rig.page(&token, path).await;
        assert!(page.contains(expected), "{path}: {page}");
    }
}

#[tokio::test]
async fn a_value_of_the_wrong_form_is_refused_before_the_cluster_is_asked() {
    let rig = Rig::new();
    let token = rig.person("mai", Role::Administrator).await;
    lock(&rig.fake.ran).clear();
    for (route, body) in [
        ("POST /quota", json!({"account": "a"})),
        ("POST /quota", json!({"account": "a", "bytes": "much"})),
        ("POST /quota", json!({"account": "a", "requests_per_second": "0"})),
        ("POST /quota", json!({"account": "a", "bucket": "abc", "buckets": "1"})),
        ("POST /policies/p", json!({"account": "a", "document": " ".repeat(21_000)})),
        ("POST /buckets/abc/objects/delete", json!({"key": "", "confirm": "abc"})),
        ("POST /buckets/abc/links", json!({"key": "k", "method": "PUT", "version": "1"})),
        ("POST /buckets/abc/rules", json!({"rule": "r", "confirm": "abc"})),
        ("POST /buckets/abc/rules", json!({"rule": "r", "days": "-1", "confirm": "abc"})),
        ("POST /buckets/abc/versioning", json!({"status": "on"})),
        ("POST /jobs/xyz/pause", json!({"reason": "why"})),
        ("POST /jobs/repair/pause", json!({"reason": ""})),
        ("POST /nodes/s1/cordon", json!({"reason": "two\nlines"})),
        ("POST /nodes/s1/cordon", json!({"for": "31d"})),
        ("POST /plans", json!({"code": "4"})),
        ("GET /traffic?period=1y", json!({})),
    ] {
        let (status, answer) = rig.api(&token, route, body).await;
        assert_eq!((status, answer["code"].as_str()), (400, Some("E1006")), "{route}: {answer}");
    }
    assert!(lock(&rig.fake.ran).is_empty());
}

#[test]
fn an_empty_account_does_not_become_the_root_account() {
    let operation = OPERATIONS.iter().find(|operation| operation.id == "create_key").unwrap();
    let given = BTreeMap::from(["account", "user", "confirm"].map(|name| (name.to_owned(), String::new())));
    let Work::Command(_, build) = operation.work else { panic!("it is a command") };
    let request = format!("{:?}", build(&crate::operations::Given(&given)).unwrap());
    assert!(request.starts_with(r#"CreateKey { account: "", user: None"#), "{request}");
}

#[test]
fn the_description_in_the_documentation_is_that_of_the_table() {
    let member = std::env::var("CARGO_MANIFEST_DIR").expect("cargo tells its tests");
    let (made, file) = (crate::description(), Path::new(&member).join("../../docs/admin-api.json"));
    let schemas = made["components"]["schemas"].as_object().unwrap();
    assert!(schemas.values().all(Value::is_object), "a kind lacks its schema in docs/output.schema.json");
    if std::env::var_os("PLINTH_BLESS").is_some() {
        std::fs::write(&file, format!("{made:#}\n")).unwrap();
    }
    assert!(std::fs::read_to_string(file).unwrap() == format!("{made:#}\n"), "run with PLINTH_BLESS=1");
}

#[tokio::test]
async fn a_change_of_password_ends_nobody_elses_session_and_a_cookie_is_no_token() {
    let rig = Rig::new();
    let old = json!({"token": rig.person("mai", Role::Technical).await});
    for _ in 0..5 {
        rig.pass(4 * MINUTE);
        rig.status(token(&old)).await;
    }
    let other = rig.person("kim", Role::Operator).await;
    assert_eq!(rig.change(&old, PASSWORD, "Xe-d4p-mau-tim").await.0, 200);
    assert_eq!((rig.status(&other).await, rig.status(&rig.browser("kim").await).await), (200, 401));
}
