//! The two languages of the console's pages.

/// The language of a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Language {
    /// English.
    English,
    /// Vietnamese.
    Vietnamese,
}

impl Language {
    /// Chooses a text. Each one is written in both languages where it is used, so none can lack its translation.
    pub fn of(self, english: &'static str, vietnamese: &'static str) -> &'static str {
        if self == Language::English { english } else { vietnamese }
    }
}
