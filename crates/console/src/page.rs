//! The building blocks of the console's web pages, and their HTML. The templates escape all text.

pub mod assets;
mod language;
mod state;

pub use language::Language;
pub use state::State;

use askama::Template;
use serde_json::Value;

/// The longest text in a tile of facts. A longer one gets a row to itself.
const TILE_CHARACTERS_MAX: usize = 40;

/// A whole page.
#[derive(Template)]
#[template(path = "page.html")]
pub struct Page {
    /// Its language.
    pub language: Language,
    /// Its title.
    pub title: String,
    /// Who has signed in; empty for nobody.
    pub user: String,
    /// The sections of the console that the person may use.
    pub menu: Vec<MenuGroup>,
    /// Whether the browser is told to load it again.
    pub refreshes: bool,
    /// The period of its graphs, which a refresh keeps; empty if none is chosen.
    pub period: &'static str,
    /// Its content.
    pub blocks: Vec<Block>,
}

impl Page {
    /// Returns the head of a table's column, which a phone shows beside each of its cells.
    fn head(heads: &[&'static str], column: &usize) -> &'static str {
        heads.get(*column).copied().unwrap_or_default()
    }
}

/// Sections that belong together.
pub struct MenuGroup {
    /// Its name.
    pub name: &'static str,
    /// Its sections.
    pub items: Vec<MenuItem>,
}

/// A section of the console.
pub struct MenuItem {
    /// Its name and its path.
    pub link: Link,
    /// The SVG path of its icon, in a box of 24 by 24.
    pub icon: &'static str,
    /// Whether the page is in it.
    pub is_current: bool,
}

/// Where a text leads.
pub struct Link {
    /// The text.
    pub text: String,
    /// The target.
    pub to: String,
}

/// A part of a page.
pub enum Block {
    /// The title of what follows.
    Heading(&'static str),
    /// A paragraph.
    Line(Vec<Cell>),
    /// Links between pages that belong together, each with whether it is this one.
    Tabs(Vec<(Link, bool)>),
    /// A text whose lines and spaces count.
    Document(String),
    /// A paragraph of the manual, which is English and has its commands between backticks.
    Manual(String),
    /// What went wrong, in the page's language and in the cluster's words.
    Problem(&'static str, String),
    /// Values with their names.
    Facts(Vec<(&'static str, Cell)>),
    /// The same as a banner, with the class of its colour.
    Verdict(&'static str, Vec<(&'static str, Cell)>),
    /// A name, the heads of the columns, and rows.
    Table(&'static str, Vec<&'static str>, Vec<Vec<Cell>>),
    /// What stands in place of a table without rows.
    Empty(String),
    /// A form.
    Form(Form),
    /// Graphs, side by side.
    Graphs(Vec<Graph>),
    /// What a feature's own template has rendered.
    Part(Rendered),
}

/// HTML that only a template can make, so all text in it is escaped.
pub struct Rendered(String);

impl Rendered {
    /// Renders a template.
    pub fn of(template: &impl Template) -> Self {
        Rendered(template.render().expect("writing to a text does not fail"))
    }

    /// Returns the HTML.
    pub fn html(&self) -> &str {
        &self.0
    }
}

/// Figures over time, from 0 upwards.
pub struct Graph {
    /// What it shows.
    pub title: &'static str,
    /// The figure at its upper edge.
    pub top: String,
    /// The time at its left edge.
    pub from: String,
    /// The time at its right edge.
    pub to: String,
    /// One or two figures.
    pub series: Vec<Series>,
}

/// One figure of a graph.
pub struct Series {
    /// Its name.
    pub name: &'static str,
    /// Its present value.
    pub latest: String,
    /// The points of each unbroken line.
    pub lines: Vec<String>,
}

impl Series {
    /// Returns the points of the area below each line.
    fn areas(&self) -> Vec<String> {
        let area = |points: &String| {
            let first = points.split(',').next()?;
            let last = points.split_whitespace().next_back()?.split(',').next()?;
            Some(format!("{points} {last},199 {first},199"))
        };
        self.lines.iter().filter_map(area).collect()
    }
}

/// A value.
#[derive(Template)]
#[template(path = "cell.html")]
pub enum Cell {
    /// A text in the page's language, a name or a number.
    Text(String),
    /// The same where it needs attention, and the class of its colour.
    Marked(String, &'static str),
    /// A name or a size that stays on one line.
    Word(String),
    /// The cluster's own words, which are English.
    English(String),
    /// What is to be copied.
    Code(String),
    /// A link.
    Link(Link),
    /// A time by RFC 3339, and as a page without scripts shows it.
    Time(String, String),
    /// A state.
    State(State),
    /// A percentage, and what it is of.
    Share(u64, &'static str),
    /// Buttons.
    Forms(Vec<Form>),
}

/// A form.
#[derive(Template, Default)]
#[template(path = "form.html")]
pub struct Form {
    /// Where it is sent.
    pub action: String,
    /// Whether it only asks.
    pub is_query: bool,
    /// What it sends unseen.
    pub hidden: Vec<(String, String)>,
    /// What is filled in.
    pub fields: Vec<Field>,
    /// The text of its button.
    pub button: &'static str,
    /// What the button is for, if there are several alike.
    pub subject: String,
}

/// An input of a form.
pub struct Field {
    /// The parameter.
    pub name: &'static str,
    /// Its label.
    pub label: String,
    /// Its type in HTML, or `select` or `textarea`.
    pub kind: &'static str,
    /// What a browser may fill in.
    pub autocomplete: &'static str,
    /// Whether it must be filled in.
    pub is_required: bool,
    /// Its first value.
    pub value: String,
    /// Of a choice: each value and its text.
    pub options: Vec<(String, String)>,
}

impl Block {
    /// Makes a paragraph of one text.
    pub fn text(text: &str) -> Block {
        Block::Line(vec![Cell::Text(text.into())])
    }
}

impl Form {
    /// Makes the form of an operation of the API, with some of its parameters.
    pub fn of(operation: &str, button: &'static str, hidden: &[(&str, &str)]) -> Form {
        let subject =
            hidden.iter().find(|(name, _)| *name != "back").map(|(_, value)| value.to_string()).unwrap_or_default();
        let hidden = hidden.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        Form { action: format!("/do/{operation}"), hidden, button, subject, ..Form::default() }
    }

    /// Adds an input.
    pub fn with(mut self, field: Field) -> Form {
        self.fields.push(field);
        self
    }

    fn has_file(&self) -> bool {
        self.fields.iter().any(|field| field.kind == "file")
    }
}

impl Field {
    /// Makes an input for a text that may be left out.
    pub fn optional(name: &'static str, label: impl Into<String>) -> Field {
        let (value, options) = Default::default();
        Field { name, label: label.into(), kind: "text", autocomplete: "off", is_required: false, value, options }
    }

    /// Makes a choice among values, each with its text. None is chosen at first.
    pub fn choice(name: &'static str, label: &str, options: Vec<(String, String)>) -> Field {
        Field { kind: "select", options, ..Field::required(name, label) }
    }

    /// Makes one that must be filled in.
    pub fn required(name: &'static str, label: impl Into<String>) -> Field {
        Field { is_required: true, ..Field::optional(name, label) }
    }
}

/// Returns a value of an answer as a text.
pub fn plain(value: &Value) -> String {
    match value {
        Value::Null => "–".into(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(plain).collect::<Vec<_>>().join(", "),
        other => other.to_string(),
    }
}

/// Returns a number of bytes in the unit that suits it.
pub fn bytes_text(bytes: f64) -> String {
    let power = (bytes.abs().max(1.0).log2() / 10.0).min(5.0) as i32;
    let unit = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power as usize];
    format!("{:.*} {unit}", usize::from(power > 0), bytes / 1024f64.powi(power))
}

impl Cell {
    fn is_long(&self) -> bool {
        match self {
            Cell::Text(text) | Cell::English(text) | Cell::Link(Link { text, .. }) => {
                text.chars().count() > TILE_CHARACTERS_MAX
            }
            _ => false,
        }
    }

    /// Shows a value of an answer.
    pub fn of(value: &Value) -> Cell {
        Cell::Text(plain(value))
    }

    /// Shows the cluster's words.
    pub fn english(value: &Value) -> Cell {
        Cell::English(plain(value))
    }

    /// Shows a time of an answer, which is by RFC 3339. `times.js` puts it into the viewer's zone.
    pub fn time(value: &Value) -> Cell {
        value.as_str().and_then(plinth_remote::parse_date).map_or_else(|| Cell::of(value), Cell::time_ms)
    }

    /// The same for milliseconds since 1970.
    pub fn time_ms(milliseconds: u64) -> Cell {
        let time = crate::env::time_text(milliseconds);
        let shown = time.replace('T', " ").replace('Z', " UTC");
        Cell::Time(time, shown)
    }

    /// Shows a state.
    pub fn state(language: Language, value: &Value) -> Cell {
        Cell::State(State::of(language, value))
    }

    /// Shows a number of bytes.
    pub fn bytes(value: &Value) -> Cell {
        value.as_f64().map_or_else(|| Cell::of(value), |bytes| Cell::Word(bytes_text(bytes)))
    }

    /// Shows a text, in the colour of `tone` if it needs attention.
    pub fn marked(text: String, tone: &'static str, needs_attention: bool) -> Cell {
        if needs_attention { Cell::Marked(text, tone) } else { Cell::Text(text) }
    }

    /// Shows a part of a whole.
    pub fn share(part: &Value, whole: &Value, label: &'static str) -> Cell {
        match part.as_f64().zip(whole.as_f64().filter(|whole| *whole > 0.0)) {
            Some((part, whole)) => Cell::Share((part * 100.0 / whole).min(100.0) as u64, label),
            None => Cell::of(&Value::Null),
        }
    }

    /// Shows a text that leads somewhere.
    pub fn link(text: impl Into<String>, to: impl Into<String>) -> Cell {
        Cell::Link(Link { text: text.into(), to: to.into() })
    }
}
