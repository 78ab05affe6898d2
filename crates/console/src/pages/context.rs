//! `View`: the context in which a page is built. Its only source of data is the admin API, called with the rights of
//! the signed-in user.

use super::offers;
use crate::api::{Answer, PROOF_NEEDED, text};
use crate::console::{Caller, Console};
use crate::env::Standing;
use crate::operations::{DOCUMENT, Operation, Parameters};
use crate::page::{Block, Cell, Field, Form, Language, Link};
use crate::refusal::Refusal;
use crate::settings::Role;
use crate::sign_in::SIGN_IN_REFUSED;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_remote::encode;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::sync::Arc;

/// Rows of a list on one page.
const ROWS_MAX: usize = 100;

/// A page's title and content.
pub type Content = Result<(String, Vec<Block>), Refusal>;

/// One request for a page.
pub struct View {
    console: Arc<Console>,
    caller: Caller,
    /// The person's language.
    pub language: Language,
    /// The person's role; none before signing in.
    pub role: Option<Role>,
    /// What the cluster makes of the person.
    pub standing: Standing,
    /// Whether the person has given an own access key.
    has_own_key: bool,
    /// Whether the person lets the overview refresh itself.
    pub refreshes: bool,
    /// The page's path.
    pub path: String,
    /// The parameters of its path and its query.
    pub given: Parameters,
}

/// Returns the items of an array in an answer.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Returns a text in an answer.
pub fn word(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns a path of the console for a text that a browser has sent: never another origin.
pub fn own_path(path: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/%-_.~?=&".contains(&byte);
    let is_own =
        path.starts_with('/') && !path.contains("//") && !path.starts_with("/do/") && path.bytes().all(is_plain);
    if is_own { path.into() } else { "/".into() }
}

/// Returns the input for a policy's document. Characters that a page would hide are written as JSON escapes them.
pub fn document_field(view: &View, text: &str) -> Field {
    let value = plinth_protocol::text::escape_json(text).into_owned();
    Field { kind: "textarea", value, ..Field::optional(DOCUMENT, view.t("Document (JSON)", "Văn bản (JSON)")) }
}

/// Returns the input for the reason of an act that may need four eyes.
pub fn because_field(view: &View) -> Field {
    Field::optional(
        "because",
        view.t("Reason, if a second person must approve", "Lý do, nếu cần người thứ hai phê duyệt"),
    )
}

impl View {
    /// Begins a page.
    pub fn new(console: Arc<Console>, caller: Caller, language: Language, path: String, given: Parameters) -> View {
        let (standing, has_own_key) = (Standing::Unchecked, false);
        View { console, caller, language, role: None, standing, has_own_key, refreshes: false, path, given }
    }

    /// Notes what the cluster makes of a person of the staff. An agency needs no role there.
    pub async fn learn_standing(&mut self) {
        let session = self.console.identify(&self.caller).ok();
        if let Some(session) = session.filter(|session| session.role != Role::Agency) {
            self.has_own_key = session.key.is_some();
            self.standing = self.console.world.commands.standing(&session.name).await;
        }
    }

    /// Returns whether the person's role in the cluster allows an operation.
    pub fn cluster_allows(&self, id: &str) -> bool {
        Operation::named(id).is_some_and(|operation| offers::is_offered(operation, self.standing, self.has_own_key))
    }

    /// Chooses a text.
    pub fn t(&self, english: &'static str, vietnamese: &'static str) -> &'static str {
        self.language.of(english, vietnamese)
    }

    /// Returns a parameter of the page.
    pub fn get(&self, name: &str) -> &str {
        text(&self.given, name)
    }

    /// Returns whether the console has an identity provider, and where Grafana is.
    pub fn links(&self) -> (bool, Option<&str>) {
        (self.console.provider.is_some(), self.console.settings.grafana_url.as_deref())
    }

    /// Returns whether this is the console of a demo, in which nobody has a password.
    pub fn is_demo(&self) -> bool {
        *crate::console::lock(&self.console.entrance) != crate::demo::Entrance::Closed
    }

    /// Returns whether the console knows a gateway.
    pub fn has_gateway(&self) -> bool {
        self.console.objects.is_some()
    }

    /// Encrypts the access key in the page's parameters for a person's browser.
    pub fn seal_key(&self, person: &str) -> Result<String, Refusal> {
        self.console.seal_key(person, ["access_key", "secret_key"].map(|name| self.get(name)))
    }

    /// Returns whether the browser has sent such a key.
    pub fn has_sealed_key(&self) -> bool {
        !self.caller.sealed_key.is_empty()
    }

    /// Returns links between pages that belong together, with this one marked.
    pub fn tabs(&self, pages: impl IntoIterator<Item = (&'static str, String)>) -> Block {
        let tab = |(text, to): (&str, String)| {
            let is_current = to.split('?').next() == Some(&*self.path);
            (Link { text: text.into(), to }, is_current)
        };
        Block::Tabs(pages.into_iter().map(tab).collect())
    }

    /// Returns the least role that the console demands for an operation of administrators.
    pub fn least_role(&self, id: &str) -> Role {
        if self.console.leaves_to_cluster(id) { Role::Technical } else { Role::Administrator }
    }

    /// Calls the API.
    pub async fn call(&self, operation: &Operation, given: &Parameters) -> Result<Answer, Refusal> {
        self.console.call(&self.caller, operation, given).await
    }

    async fn answer(&self, id: &str, given: &[(&str, &str)]) -> Result<Answer, Refusal> {
        let given = given.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        self.call(Operation::named(id).expect("pages name operations of the table"), &given).await
    }

    /// Calls the API by the id of an operation.
    pub async fn ask(&self, id: &str, given: &[(&str, &str)]) -> Result<Value, Refusal> {
        Ok(self.answer(id, given).await?.value)
    }

    /// Calls the API by the id of an operation, and returns the operation's own type of answer. New pages use this, so
    /// that the compiler checks their fields.
    pub async fn ask_as<A: DeserializeOwned>(&self, id: &str, given: &[(&str, &str)]) -> Result<A, Refusal> {
        let unreadable =
            |error| Error::new(ErrorCode::UnexpectedAnswer, format!("the answer of {id} can't be read: {error}"));
        serde_json::from_value(self.ask(id, given).await?).map_err(|error| Refusal::of_command(unreadable(error)))
    }

    /// Asks for the part of a list that the page's parameters name. Returns it, a form to search it, and links to the
    /// other parts.
    pub async fn part_of(&self, id: &str, given: &[(&str, &str)]) -> Result<(Value, [Block; 2]), Refusal> {
        self.part_of_answer(id, given).await.map(|(mut answer, blocks)| (answer["items"].take(), blocks))
    }

    /// The same with the whole answer.
    pub async fn part_of_answer(&self, id: &str, given: &[(&str, &str)]) -> Result<(Value, [Block; 2]), Refusal> {
        let (offset, wanted) = (self.get("offset").parse::<u32>().unwrap_or(0) as usize, self.get("contains"));
        let paging = [("contains", wanted), ("offset", &offset.to_string()), ("limit", &ROWS_MAX.to_string())];
        let Answer { value, total } = self.answer(id, &[given, &paging].concat()).await?;
        let (total, last) = (total.unwrap_or(0), offset + items(&value["items"]).len());
        let link = |text, offset: usize| {
            Cell::link(text, format!("{}?contains={}&offset={offset}", self.path, encode(wanted)))
        };
        let mut line =
            Vec::from_iter((total > 0).then(|| Cell::Text(format!("{}–{last} / {total}", last.min(offset + 1)))));
        line.extend((offset > 0).then(|| link(self.t("Previous", "Trang trước"), offset.saturating_sub(ROWS_MAX))));
        line.extend((last < total).then(|| link(self.t("Next", "Trang sau"), last)));
        let field = Field {
            value: wanted.into(),
            kind: "search",
            ..Field::optional("contains", self.t("Name contains", "Tên có chứa"))
        };
        let search =
            Form { action: self.path.clone(), is_query: true, button: self.t("Search", "Tìm"), ..Form::default() };
        Ok((value, [Block::Form(search.with(field)), Block::Line(line)]))
    }

    /// Returns the form of an operation that leads back to this page, if the person's role may use it.
    pub fn form(&self, id: &str, button: &'static str, given: &[(&str, &str)]) -> Option<Form> {
        self.form_to(&self.path, id, button, given)
    }

    /// The same for one that leads to another path.
    pub fn form_to(&self, back: &str, id: &str, button: &'static str, given: &[(&str, &str)]) -> Option<Form> {
        let may = Operation::named(id).zip(self.role).is_some_and(|(operation, role)| operation.admits(role));
        (may && self.cluster_allows(id)).then(|| Form::of(id, button, &[given, &[("back", back)]].concat()))
    }

    /// Shows why something is missing.
    pub fn problem(&self, refusal: &Refusal) -> Block {
        let text = match refusal.status.as_u16() {
            400 => self.t("That can't be done as asked.", "Yêu cầu không hợp lệ."),
            _ if refusal.message == SIGN_IN_REFUSED => {
                self.t("Refused.", "Tên, mật khẩu hoặc mã không đúng, hoặc bạn đã thử quá nhiều lần.")
            }
            _ if refusal.message == PROOF_NEEDED => self.t("Refused.", "Thao tác này cần mã dùng một lần mới."),
            401 | 403 => self.t("Refused.", "Bị từ chối."),
            404 => self.t("Not found.", "Không tìm thấy."),
            503 => self.t("No answer.", "Không có phản hồi."),
            _ => self.t("Not done.", "Không thực hiện được."),
        };
        Block::Problem(text, refusal.to_string())
    }
}
