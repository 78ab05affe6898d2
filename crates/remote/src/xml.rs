//! Parses the XML documents of S3 responses into trees. Attributes and namespaces are dropped.

use quick_xml::Reader;
use quick_xml::events::{BytesStart, Event};

pub use quick_xml::escape::escape;

/// Levels of a document.
const DEPTH_MAX: usize = 16;
/// Elements of a document: a listing of 1,000 versions has about 15,000.
const ELEMENTS_MAX: usize = 100_000;

/// An element.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Element {
    /// Its name, without a prefix.
    pub name: String,
    /// The text directly in it.
    pub text: String,
    /// The elements directly in it.
    pub children: Vec<Element>,
}

impl Element {
    /// Returns the children of a name.
    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Element> {
        self.children.iter().filter(move |child| child.name == name)
    }

    /// Returns the first child of a name.
    pub fn child(&self, name: &str) -> Option<&Element> {
        self.children.iter().find(|child| child.name == name)
    }

    /// Returns the text of the first child of a name.
    pub fn text_of(&self, name: &str) -> Option<&str> {
        self.child(name).map(|child| child.text.as_str())
    }
}

/// Returns the root of a document; nothing if it is malformed, too deep or too large, or has a DTD.
pub fn parse(bytes: &[u8]) -> Option<Element> {
    let mut reader = Reader::from_str(std::str::from_utf8(bytes).ok()?);
    let named = |start: &BytesStart<'_>| {
        let name = start.local_name();
        let name: &str = name.as_ref();
        Element { name: name.to_owned(), ..Element::default() }
    };
    // The first one holds the root.
    let mut open = vec![Element::default()];
    let mut elements = 0;
    while open.len() <= DEPTH_MAX && elements <= ELEMENTS_MAX {
        let event = reader.read_event().ok()?;
        elements += usize::from(matches!(event, Event::Start(_) | Event::Empty(_)));
        match event {
            Event::Start(start) => open.push(named(&start)),
            Event::Empty(start) => open.last_mut()?.children.push(named(&start)),
            Event::End(_) => {
                let done = open.pop()?;
                open.last_mut()?.children.push(done);
            }
            Event::Text(text) => open.last_mut()?.text.push_str(&text),
            Event::CData(text) => open.last_mut()?.text.push_str(&text),
            Event::GeneralRef(reference) => match reference.resolve_char_ref().ok()? {
                Some(character) => open.last_mut()?.text.push(character),
                None => open.last_mut()?.text.push_str(quick_xml::escape::resolve_xml_entity(&reference)?),
            },
            Event::Decl(_) | Event::Comment(_) | Event::PI(_) => {}
            Event::DocType(_) => return None,
            Event::Eof => {
                let [outer] = <[Element; 1]>::try_from(open).ok()?;
                return <[Element; 1]>::try_from(outer.children).ok().map(|[root]| root);
            }
        }
    }
    None
}
