//! Serves the console's web pages and handles their forms. Pages reach the cluster only through the admin API.

mod approvals;
mod audit;
mod buckets;
mod cluster;
mod compliance;
mod confirmation;
mod context;
mod door;
mod graphs;
mod hardware;
mod identities;
mod menu;
mod objects;
mod offers;
mod overview;
mod own_users;
mod quotas;
mod requests;
mod sharing;
mod site;
mod status;
mod tables;
mod tenants;
mod usage;
mod warnings;

use crate::operations::{DOCUMENT, Operation};
use crate::page::{Block, Cell, Page};
use crate::refusal::Refusal;
use crate::settings::Role;
use crate::traffic::Period;
use context::{Content, word};
use http::StatusCode;
use plinth_remote::encode;
use plinth_transport::BoxFuture;
use serde_json::Value;

pub use context::{View, own_path};

type Maker = for<'a> fn(&'a View) -> BoxFuture<'a, Content>;

/// The pages of a session, by their paths.
pub const PAGES: &[(&str, Maker)] = &[
    ("/", |view| match view.role {
        Some(Role::Agency) => Box::pin(buckets::list(view)),
        _ => Box::pin(overview::page(view)),
    }),
    ("/nodes", |view| Box::pin(hardware::map(view))),
    ("/nodes/{name}", |view| Box::pin(hardware::node(view))),
    ("/jobs", |view| Box::pin(cluster::jobs(view))),
    ("/shards", |view| Box::pin(cluster::shards(view))),
    ("/capacity", |view| Box::pin(cluster::capacity(view))),
    ("/site", |view| Box::pin(site::page(view))),
    ("/buckets", |view| Box::pin(buckets::list(view))),
    ("/buckets/{bucket}", |view| Box::pin(objects::folder(view))),
    ("/buckets/{bucket}/versions", |view| Box::pin(objects::versions(view))),
    ("/buckets/{bucket}/tables", |view| Box::pin(tables::page(view))),
    ("/buckets/{bucket}/settings", |view| Box::pin(buckets::settings(view))),
    ("/accounts", |view| Box::pin(tenants::accounts(view))),
    ("/accounts/{account}", |view| Box::pin(tenants::keys(view))),
    ("/accounts/{account}/users", |view| Box::pin(identities::users(view))),
    ("/accounts/{account}/groups", |view| Box::pin(identities::groups(view))),
    ("/accounts/{account}/policies", |view| Box::pin(identities::policies(view))),
    ("/accounts/{account}/policies/{policy}", |view| Box::pin(identities::policy(view))),
    ("/accounts/{account}/quotas", |view| Box::pin(quotas::page(view))),
    ("/shares", |view| Box::pin(sharing::shares(view))),
    ("/shares/labels", |view| Box::pin(sharing::labels(view))),
    ("/shares/open-data", |view| Box::pin(sharing::open_data(view))),
    ("/usage", |view| Box::pin(usage::page(view))),
    ("/requests", |view| Box::pin(requests::all(view))),
    ("/my/requests", |view| Box::pin(requests::own(view))),
    ("/my/users", |view| Box::pin(own_users::list(view))),
    ("/my/users/{name}", |view| Box::pin(own_users::user(view))),
    ("/my/trail", |view| Box::pin(audit::own(view))),
    ("/approvals", |view| Box::pin(approvals::page(view))),
    ("/plans", |view| Box::pin(cluster::plans(view))),
    ("/plans/{plan}", |view| Box::pin(cluster::plan(view))),
    ("/alerts", |view| Box::pin(cluster::alerts(view))),
    ("/audit", |view| Box::pin(audit::records(view))),
    ("/compliance", |view| Box::pin(compliance::page(view))),
    ("/codes/{code}", |view| Box::pin(cluster::code(view))),
    ("/password", |view| Box::pin(std::future::ready(Ok(door::form(view, "password"))))),
    ("/key", |view| Box::pin(std::future::ready(Ok(door::form(view, "key"))))),
];

/// What a browser gets.
pub enum Reply {
    /// A page.
    Page(StatusCode, Page),
    /// Another path of the console, and the token that its session has from now on, if that is new.
    Go(String, Option<String>),
    /// Another path, and the encrypted access key that the browser remembers from now on; empty for none.
    Remember(String, String),
    /// A CSV file to save: its name, which needs no escapes, and its text.
    Csv(String, String),
}

/// Returns who the browser's session is of, and notes the role.
async fn session(view: &mut View) -> Result<Value, Refusal> {
    let session = view.ask("show_session", &[]).await?;
    view.role = Role::ALL.into_iter().find(|role| session["role"] == role.name() && session["needs"].is_null());
    view.learn_standing().await;
    Ok(session)
}

/// Puts the frame around a page's content, and above it what went wrong.
fn frame(view: &View, session: &Value, (title, mut blocks): (String, Vec<Block>), refusal: Option<&Refusal>) -> Reply {
    blocks.splice(..0, refusal.map(|refusal| view.problem(refusal)));
    let page = Page {
        language: view.language,
        title,
        // A demo offers neither a password nor signing out, after which nobody could sign in again.
        user: if view.is_demo() { String::new() } else { word(&session["name"]).into() },
        menu: menu::groups(view),
        // Also where the cluster does not answer, so that a screen on the wall comes back with it.
        refreshes: view.refreshes && view.path == "/" && view.role > Some(Role::Agency),
        period: Period::named(view.get("period")).map_or("", |period| period.name),
        blocks,
    };
    Reply::Page(refusal.map_or(StatusCode::OK, |refusal| refusal.status), page)
}

/// Shows a refusal alone.
pub fn refused(view: &View, session: &Value, refusal: &Refusal, back: &str) -> Reply {
    let content = vec![Block::Line(vec![Cell::link(view.t("Back", "Quay lại"), back)])];
    frame(view, session, (view.t("Error", "Lỗi").into(), content), Some(refusal))
}

/// Shows a page, or the form that stands before it.
pub async fn show(mut view: View, maker: Maker) -> Reply {
    let session = match session(&mut view).await {
        Err(refusal) if refusal.status != StatusCode::UNAUTHORIZED => {
            return refused(&view, &Value::Null, &refusal, "/");
        }
        session => session.unwrap_or_default(),
    };
    if view.role.is_none() {
        return frame(&view, &session, door::form(&view, word(&session["needs"])), None);
    }
    // The API refuses an agency their data, but the staff's pages also show settings of the console.
    let section = view.path.split('/').nth(1).unwrap_or_default();
    if view.role == Some(Role::Agency)
        && !["", "buckets", "shares", "usage", "my", "key", "password"].contains(&section)
    {
        return refused(&view, &session, &Refusal::denied("this page is not for agencies"), "/");
    }
    match maker(&view).await {
        Ok(content) => frame(&view, &session, content, None),
        Err(refusal) => refused(&view, &session, &refusal, "/"),
    }
}

/// Returns a month's usage as a file.
pub async fn download_usage(mut view: View) -> Reply {
    let Ok(session) = session(&mut view).await else { return Reply::Go("/usage".into(), None) };
    match usage::file(&view).await {
        Ok((name, text)) => Reply::Csv(name, text),
        Err(refusal) => refused(&view, &session, &refusal, "/usage"),
    }
}

/// Asks for the one-time code of a browser that is back from the identity provider.
pub fn ask_for_code(view: &View) -> Reply {
    frame(view, &Value::Null, door::form(view, "code"), None)
}

/// Sends a browser to the gateway for an object, or says why it would be refused there.
pub async fn download(mut view: View) -> Reply {
    let (session, back) = (session(&mut view).await.unwrap_or_default(), buckets::path_of(view.get("bucket")));
    if view.role.is_none() {
        return Reply::Go(back, None);
    }
    match objects::download_url(&view).await {
        Ok(url) => Reply::Go(url, None),
        Err(refusal) => refused(&view, &session, &refusal, &back),
    }
}

/// Says that an upload is done.
pub fn uploaded(view: &View) -> Reply {
    frame(view, &Value::Null, objects::uploaded(view).unwrap_or_default(), None)
}

/// Carries out a form.
pub async fn submit(mut view: View, operation: &Operation) -> Reply {
    let (session, back) = (session(&mut view).await.unwrap_or_default(), own_path(view.get("back")));
    if session.is_null() && operation.role.is_some() {
        return Reply::Go(back, None);
    }
    let mut given = view.given.clone();
    given.remove("back");
    let remembers = given.remove("remember").is_some();
    let target = operation.confirmed().map(|name| view.get(name));
    if target.is_some() && !given.contains_key("confirm") {
        return frame(&view, &session, confirmation::page(&view, operation, target), None);
    }
    let (needs_proof, has_document) = (operation.needs_proof(&given), given.contains_key(DOCUMENT));
    let done = async {
        if let Some(code) = needs_proof.then(|| given.remove("code")).flatten().filter(|code| !code.is_empty()) {
            view.ask("prove", &[("code", &code)]).await?;
        }
        view.call(operation, &given).await
    };
    let answer = match (done.await, operation.id) {
        (Ok(answer), _) => answer.value,
        // A document that was typed is not lost to a mistake in it.
        (Err(refusal), _)
            if target.is_some() || has_document || needs_proof && refusal.status == StatusCode::FORBIDDEN =>
        {
            return frame(&view, &session, confirmation::page(&view, operation, target), Some(&refusal));
        }
        (Err(refusal), "sign_in") => return frame(&view, &Value::Null, door::form(&view, ""), Some(&refusal)),
        (Err(refusal), "prove") => return frame(&view, &session, door::form(&view, "code"), Some(&refusal)),
        (Err(refusal), "use_key") => return frame(&view, &session, door::form(&view, "key"), Some(&refusal)),
        (Err(refusal), "change_password") => {
            return frame(&view, &session, door::form(&view, "password"), Some(&refusal));
        }
        (Err(refusal), id) => {
            let form = sharing::form(&view, id).or_else(|| requests::form(&view, id).map(Block::Form));
            return match form.or_else(|| buckets::creation(&view).filter(|_| id == "create_bucket")) {
                Some(form) => frame(&view, &session, (view.t("Error", "Lỗi").into(), vec![form]), Some(&refusal)),
                None => refused(&view, &session, &refusal, &back),
            };
        }
    };
    let (title, mut blocks) = match (operation.kind, answer["plan"].as_str()) {
        ("Session", _) if operation.id == "use_key" => {
            let sealed_key = if remembers { view.seal_key(word(&answer["name"])) } else { Ok(String::new()) };
            return match sealed_key {
                Ok(sealed_key) => Reply::Remember(back, sealed_key),
                Err(refusal) => refused(&view, &session, &refusal, &back),
            };
        }
        ("Session", _) => return Reply::Go(back, Some(word(&answer["token"]).into())),
        ("LayoutPlan", Some(plan)) => return Reply::Go(format!("/plans/{}", encode(plan)), None),
        ("LayoutPlan", None) => (view.t("The layout needs no change", "Bố trí không cần thay đổi"), Vec::new()),
        _ if answer["secret_key"].is_string() => {
            (view.t("New access key", "Khóa truy cập mới"), tenants::new_key(&view, &answer))
        }
        ("Presigned", _) => objects::presigned(&view, &answer),
        _ => return Reply::Go(back, None),
    };
    blocks.push(Block::Line(vec![Cell::link(view.t("Back", "Quay lại"), back)]));
    frame(&view, &session, (title.into(), blocks), None)
}
