//! The console's HTTP layer: its routes, the parsing of parameters and sessions, and the headers of every response.

mod transfers;

use crate::console::{Caller, Console};
use crate::operations::{DOCUMENT_BYTES_MAX, OPERATIONS, Operation, Parameters, ROOT};
use crate::page::{Language, assets};
use crate::pages::{self, PAGES, Reply, View};
use crate::refusal::Refusal;
use crate::{oidc, openapi, traffic};
use askama::Template;
use axum::Router;
use axum::extract::{FromRequestParts, RawPathParams, Request, State};
use axum::middleware::{self, Next};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::{MethodFilter, get, on, post};
use data_encoding::BASE64URL_NOPAD;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// Largest body of a request, in bytes: a form takes up to three for each byte of a policy.
const BODY_BYTES_MAX: usize = 64 << 10;
/// How long it may take.
const BODY_TIME_MAX: Duration = Duration::from_secs(10);
/// The cookies. Their prefix has browsers take them only from this host, over HTTPS.
const SESSION: &str = "__Host-session";
const KEY: &str = "__Host-key";
const LANGUAGE: &str = "__Host-language";
const SIGN_IN: &str = "__Host-sign-in";
const REFRESH: &str = "__Host-refresh";
/// The parameter by which a page that refreshes itself says so.
const UNATTENDED: &str = "refreshed";

type Shared = State<Arc<Console>>;

/// Returns the routes of a console. A request must have a [`Caller`] among its extensions.
pub fn router(console: Arc<Console>) -> Router {
    let mut router = Router::new();
    for operation in OPERATIONS {
        let method = if operation.changes() { MethodFilter::POST } else { MethodFilter::GET };
        router = router
            .route(&operation.path(), on(method, move |console: Shared, request| call(console, request, operation)));
        if operation.changes() {
            let form =
                move |console: Shared, request| page(console, request, move |view| pages::submit(view, operation));
            router = router.route(&format!("/do/{}", operation.id), post(form));
        }
    }
    for operation in transfers::operations() {
        let method = if operation.id == transfers::IMAGE { MethodFilter::GET } else { MethodFilter::POST };
        let handler = move |console: Shared, request| transfer(console, request, operation);
        router = router.route(&format!("/files/{}", operation.id), on(method, handler));
    }
    for &(path, maker) in PAGES {
        router = router.route(
            path,
            get(move |console: Shared, request| page(console, request, move |view| pages::show(view, maker))),
        );
    }
    let file =
        |kind: &'static str, text: &'static str| get(move || async move { ([(header::CONTENT_TYPE, kind)], text) });
    for (name, text) in assets::SCRIPTS {
        router = router.route(&format!("/scripts/{name}"), file("text/javascript; charset=utf-8", text));
    }
    router
        .route(&format!("{ROOT}/openapi.json"), get(async || json(StatusCode::OK, &openapi::description())))
        .route("/style.css", file("text/css", assets::STYLE))
        .route("/icon.svg", file("image/svg+xml", include_str!("../templates/icon.svg")))
        .route(
            "/language/en",
            get(async |headers: HeaderMap, console: Shared| choose_language(&console, &headers, "en")),
        )
        .route(
            "/language/vi",
            get(async |headers: HeaderMap, console: Shared| choose_language(&console, &headers, "vi")),
        )
        .route("/refresh/off", get(async || with_cookie(Redirect::to("/"), REFRESH, "off")))
        .route("/refresh/on", get(async || with_cookie(Redirect::to("/"), REFRESH, "")))
        .route("/uploaded", get(|console: Shared, request| page(console, request, async |view| pages::uploaded(&view))))
        .route("/usage.csv", get(|console: Shared, request| page(console, request, pages::download_usage)))
        .route("/key/forget", post(async || render(Reply::Remember("/key".into(), String::new()))))
        .route("/files/download", get(|console: Shared, request| page(console, request, pages::download)))
        .route("/demo", get(enter_demo))
        .route("/oidc/begin", get(leave))
        .route(oidc::CALLBACK, get(come_back))
        .fallback(async || refusal(&Refusal::not_found("there is no such path")))
        .layer(middleware::from_fn_with_state(console.clone(), guard))
        .with_state(console)
}

fn text_of(headers: &HeaderMap, name: header::HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    text_of(headers, header::COOKIE)
        .split("; ")
        .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
        .unwrap_or_default()
}

/// Sets a cookie, or removes it if the value is empty.
fn with_cookie(response: impl IntoResponse, name: &str, value: &str) -> Response {
    let rules = match name {
        _ if value.is_empty() => "SameSite=Lax; Max-Age=0",
        SESSION => "SameSite=Strict",
        KEY => "SameSite=Strict; Max-Age=2592000",
        // These two must come along when another server sends the browser here.
        SIGN_IN => "SameSite=Lax; Max-Age=600",
        _ => "SameSite=Lax; Max-Age=31536000",
    };
    let mut response = response.into_response();
    let cookie = HeaderValue::try_from(format!("{name}={value}; Path=/; Secure; HttpOnly; {rules}"));
    response.headers_mut().append(header::SET_COOKIE, cookie.expect("tokens are plain"));
    response
}

fn json(status: StatusCode, value: &Value) -> Response {
    let text = plinth_protocol::text::escape_json(&format!("{value}\n")).into_owned();
    (status, [(header::CONTENT_TYPE, "application/json")], text).into_response()
}

fn refusal(refusal: &Refusal) -> Response {
    json(refusal.status, &refusal.to_json())
}

/// Refuses what another origin has a browser send, and tells browsers to load nothing from elsewhere.
async fn guard(State(console): Shared, request: Request, next: Next) -> Response {
    let is_own = match request.headers().get(header::ORIGIN) {
        Some(origin) => *origin == console.settings.url,
        // Browsers name the origin of every form; programs name none.
        None => request.method() != Method::POST || request.uri().path().starts_with(ROOT),
    };
    // In a task of its own, so that what is begun is finished and logged although its sender hangs up.
    let mut response = match is_own {
        true => tokio::spawn(next.run(request)).await.unwrap_or_else(|error| refusal(&Refusal::unavailable(error))),
        false => refusal(&Refusal::denied(format!("the console takes forms only from {}", console.settings.url))),
    };
    let gateway = console.objects.as_ref().map_or("", |objects| &objects.origin);
    let policy = format!(
        "default-src 'none'; script-src 'self'; connect-src 'self'; style-src 'self'; img-src 'self'; base-uri 'none'; \
         frame-ancestors 'none'; frame-src {gateway}; form-action 'self' {gateway}"
    );
    let headers = response.headers_mut();
    // A response may have a stricter policy of its own. Browsers enforce both.
    headers.append(header::CONTENT_SECURITY_POLICY, policy.trim_end().parse().expect("an origin is plain"));
    for (name, value) in [
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "same-origin"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Reads the parameters of a request: of its path, and of its query or its body. None may be there twice.
async fn read(request: Request, is_browser: bool) -> (Parts, Result<Parameters, Refusal>) {
    let (mut head, body) = request.into_parts();
    let read = async {
        let path = RawPathParams::from_request_parts(&mut head, &()).await.map_err(Refusal::invalid)?;
        let mut pairs: Vec<(String, String)> = path.iter().map(|(name, value)| (name.into(), value.into())).collect();
        let body = tokio::time::timeout(BODY_TIME_MAX, axum::body::to_bytes(body, BODY_BYTES_MAX)).await;
        let body = body.map_err(Refusal::invalid)?.map_err(|error| {
            Refusal::invalid(format!(
                "a request may have {} KiB, and a policy in it {} KiB: {error}",
                BODY_BYTES_MAX >> 10,
                DOCUMENT_BYTES_MAX >> 10
            ))
        })?;
        match (head.method == Method::POST, head.uri.query()) {
            (false, query) => pairs.extend(form_urlencoded::parse(query.unwrap_or_default().as_bytes()).into_owned()),
            (true, Some(_)) => return Err(Refusal::invalid("the parameters of a POST are in its body")),
            (true, None) if is_browser => pairs.extend(form_urlencoded::parse(&body).into_owned()),
            (true, None) => pairs.extend(fields(&head.headers, &body)?),
        }
        let count = pairs.len();
        Some(Parameters::from_iter(pairs))
            .filter(|given| given.len() == count)
            .ok_or_else(|| Refusal::invalid("a parameter is there twice"))
    };
    let given = read.await;
    (head, given)
}

fn fields(headers: &HeaderMap, body: &[u8]) -> Result<Vec<(String, String)>, Refusal> {
    let wrong =
        || Refusal::invalid("the body must be an object of texts and Booleans, with Content-Type: application/json");
    let is_json = text_of(headers, header::CONTENT_TYPE).split(';').next() == Some("application/json");
    let fields: serde_json::Map<String, Value> =
        serde_json::from_slice(body).ok().filter(|_| is_json).ok_or_else(wrong)?;
    let field = |(name, value)| match value {
        Value::String(text) => Ok((name, text)),
        Value::Bool(holds) => Ok((name, holds.to_string())),
        _ => Err(wrong()),
    };
    fields.into_iter().map(field).collect()
}

/// Returns who sends a request. The API takes no cookie, and pages take nothing else.
fn caller(head: &Parts, is_browser: bool) -> Caller {
    let bearer = text_of(&head.headers, header::AUTHORIZATION);
    let token =
        if is_browser { cookie(&head.headers, SESSION) } else { bearer.strip_prefix("Bearer ").unwrap_or(bearer) };
    let connection = head.extensions.get::<Caller>().expect("the server names each connection");
    let sealed_key = if is_browser { cookie(&head.headers, KEY) } else { "" };
    Caller { token: token.into(), sealed_key: sealed_key.into(), is_browser, ..connection.clone() }
}

async fn call(State(console): Shared, request: Request, operation: &'static Operation) -> Response {
    let (head, given) = read(request, false).await;
    match async { console.call(&caller(&head, false), operation, &given?).await }.await {
        Ok(answer) => {
            let mut response = json(StatusCode::OK, &answer.value);
            response
                .headers_mut()
                .extend(answer.total.map(|total| (header::HeaderName::from_static("x-total-count"), total.into())));
            response
        }
        Err(refused) => refusal(&refused),
    }
}

async fn transfer(State(console): Shared, request: Request, operation: &'static Operation) -> Response {
    let (head, body) = request.into_parts();
    let (caller, query) = (caller(&head, true), head.uri.query().unwrap_or_default());
    transfers::answer(&console, &caller, operation, query, body).await.unwrap_or_else(|refused| refusal(&refused))
}

fn view(console: &Arc<Console>, head: &Parts, given: Parameters) -> View {
    let wanted = Some(cookie(&head.headers, LANGUAGE)).filter(|chosen| !chosen.is_empty());
    let is_vietnamese = wanted.unwrap_or(text_of(&head.headers, header::ACCEPT_LANGUAGE)).starts_with("vi");
    let language = if is_vietnamese { Language::Vietnamese } else { Language::English };
    let caller = Caller { is_unattended: given.contains_key(UNATTENDED), ..caller(head, true) };
    let mut view = View::new(console.clone(), caller, language, head.uri.path().into(), given);
    view.refreshes = cookie(&head.headers, REFRESH) != "off";
    view
}

/// Replaces control and bidirectional characters in the text of a page. Attributes keep them: forms send those back.
fn honest(html: &str) -> String {
    let mut in_tag = false;
    let shown = |one: char| {
        in_tag = one == '<' || in_tag && one != '>';
        let deceives = plinth_protocol::text::is_deceptive(one) && !one.is_ascii_whitespace();
        if deceives && !in_tag { char::REPLACEMENT_CHARACTER } else { one }
    };
    html.chars().map(shown).collect()
}

fn render(reply: Reply) -> Response {
    match reply {
        Reply::Page(status, page) => {
            let period = if page.period.is_empty() { String::new() } else { format!("&period={}", page.period) };
            let again = format!("{}; url=/?{UNATTENDED}{period}", traffic::SAMPLE_EVERY.as_secs());
            let html = Html(honest(&page.render().expect("writing to a text does not fail")));
            (status, page.refreshes.then_some([(header::REFRESH, again)]), html).into_response()
        }
        Reply::Remember(path, sealed_key) => with_cookie(Redirect::to(&path), KEY, &sealed_key),
        Reply::Csv(name, text) => {
            let saved = (header::CONTENT_DISPOSITION, format!("attachment; filename={name}"));
            ([(header::CONTENT_TYPE, "text/csv; charset=utf-8".to_owned()), saved], text).into_response()
        }
        Reply::Go(path, None) => Redirect::to(&path).into_response(),
        Reply::Go(path, Some(token)) => with_cookie(Redirect::to(&path), SESSION, &token),
    }
}

async fn page<F: Future<Output = Reply>>(
    State(console): Shared,
    request: Request,
    make: impl FnOnce(View) -> F,
) -> Response {
    render(match read(request, true).await {
        (head, Ok(given)) => make(view(&console, &head, given)).await,
        (head, Err(refusal)) => pages::refused(&view(&console, &head, Parameters::new()), &Value::Null, &refusal, "/"),
    })
}

fn choose_language(console: &Console, headers: &HeaderMap, language: &str) -> Response {
    let from = text_of(headers, header::REFERER)
        .strip_prefix(&console.settings.url)
        .filter(|it| !it.starts_with(oidc::CALLBACK));
    with_cookie(Redirect::to(&pages::own_path(from.unwrap_or_default())), LANGUAGE, language)
}

async fn enter_demo(console: Shared, request: Request) -> Response {
    let token = crate::console::lock(&console.entrance).enter(request.uri().query().unwrap_or_default());
    page(console, request, async |view| match token.is_some() || view.role.is_some() {
        true => Reply::Go("/".into(), token),
        false => pages::refused(
            &view,
            &Value::Null,
            &Refusal::denied("the link of a demo works once: start the demo again for a new one"),
            "/",
        ),
    })
    .await
}

/// Sends a browser to the identity provider.
async fn leave(State(console): Shared, request: Request) -> Response {
    let secret = BASE64URL_NOPAD.encode(&plinth_iam::secret::draw::<32>());
    let refused = match &console.provider {
        None => Refusal::not_found("the console has no identity provider"),
        Some(provider) => match provider.begin(&secret).await {
            Ok(url) => return with_cookie(Redirect::to(&url), SIGN_IN, &secret),
            Err(error) => {
                tracing::error!(event = "oidc_failed", %error, "the identity provider can't be used");
                Refusal::unavailable("the identity provider can't be used; the console's log says why")
            }
        },
    };
    render(pages::refused(&view(&console, &request.into_parts().0, Parameters::new()), &Value::Null, &refused, "/"))
}

/// Takes a browser back. The answer is a page, not a redirect: the session's cookie would not come along with that.
async fn come_back(State(console): Shared, request: Request) -> Response {
    let (head, given) = read(request, true).await;
    let view = view(&console, &head, given.unwrap_or_default());
    let (caller, secret) = (caller(&head, true), cookie(&head.headers, SIGN_IN));
    let response = match console.come_back(&caller, secret, view.get("state"), view.get("code")).await {
        Ok(token) => with_cookie(render(pages::ask_for_code(&view)), SESSION, &token),
        Err(refused) => render(pages::refused(&view, &Value::Null, &refused, "/")),
    };
    with_cookie(response, SIGN_IN, "")
}
