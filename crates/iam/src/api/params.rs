//! The parameters of a call in AWS's Query protocol: `Action=TagUser&Tags.member.1.Key=team&…`.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Bound, RangeInclusive};

use super::error::{ApiError, ApiResult};

/// Most parameters of one call.
pub const PARAMETERS_MAX: usize = 500;
/// Longest name of a parameter, in bytes.
const NAME_BYTES_MAX: usize = 128;
/// Most tags of one entity or one call.
pub const TAGS_MAX: usize = 50;
/// Longest key of a tag, in characters.
const TAG_KEY_CHARS_MAX: usize = 128;
/// Longest value of a tag, in characters.
const TAG_VALUE_CHARS_MAX: usize = 256;
const MEMBER: &str = ".member.";

/// Parameters by their names. `Debug` shows no values, since one may be a token.
#[derive(Clone, Default)]
pub struct Params(BTreeMap<String, String>);

impl fmt::Debug for Params {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl Params {
    /// Begins the parameters of an action.
    pub fn new(action: &str) -> Self {
        Params::default().with("Action", action)
    }

    /// Sets a parameter.
    pub fn with(mut self, name: &str, value: impl Into<String>) -> Self {
        self.0.insert(name.to_owned(), value.into());
        self
    }

    /// Sets a parameter if there is a value.
    pub fn with_some(self, name: &str, value: Option<impl Into<String>>) -> Self {
        value.into_iter().fold(self, |params, value| params.with(name, value))
    }

    /// Sets a list of texts.
    pub fn with_list(self, name: &str, values: impl IntoIterator<Item = impl Into<String>>) -> Self {
        (1..).zip(values).fold(self, |params, (n, value)| params.with(&format!("{name}{MEMBER}{n}"), value))
    }

    /// Sets `Tags`.
    pub fn with_tags(self, tags: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>) -> Self {
        (1..).zip(tags).fold(self, |params, (n, (key, value))| {
            params.with(&format!("Tags{MEMBER}{n}.Key"), key).with(&format!("Tags{MEMBER}{n}.Value"), value)
        })
    }

    /// Adds a parameter that a client has sent.
    ///
    /// # Errors
    /// `ValidationError` if it is there already, is one too many, or has a character that XML cannot carry.
    pub fn insert(&mut self, name: String, value: String) -> ApiResult<()> {
        if self.0.len() >= PARAMETERS_MAX || name.len() > NAME_BYTES_MAX {
            return Err(ApiError::validation("There are too many parameters, or the name of one is too long."));
        }
        if !value.chars().all(|c| matches!(c, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..)) {
            return Err(ApiError::validation(format!("{name} contains a control character.")));
        }
        if self.0.contains_key(&name) {
            return Err(ApiError::validation(format!("{name} is given twice.")));
        }
        self.0.insert(name, value);
        Ok(())
    }

    /// Returns the action's name, which is empty if there is none.
    pub fn action(&self) -> &str {
        self.get("Action").unwrap_or_default()
    }

    /// Refuses every parameter but `Action`, `Version` and the known ones, and lists with gaps. `[]` stands for the
    /// members of a list: `TagKeys[]`, `Tags[].Key`.
    pub fn check_known(&self, known: &[&str]) -> ApiResult<()> {
        for (name, value) in self.0.iter().filter(|(name, _)| !matches!(name.as_str(), "Action" | "Version")) {
            let is_known = self.pattern(name).is_some_and(|pattern| {
                // An empty list is sent as its bare name.
                let mut rests = known.iter().filter_map(|known| known.strip_prefix(pattern.as_str()));
                rests.any(|rest| rest.is_empty() || (value.is_empty() && rest.starts_with("[]")))
            });
            if !is_known {
                return Err(ApiError::validation(format!("{} does not support the parameter {name}.", self.action())));
            }
        }
        Ok(())
    }

    /// Replaces the indexes in a name by `[]`. Returns nothing unless each is 1 or follows another member's.
    fn pattern(&self, name: &str) -> Option<String> {
        let (mut pattern, mut rest) = (String::new(), name);
        while let Some((list, after)) = rest.split_once(MEMBER) {
            let (digits, field) = after.split_at(after.find('.').unwrap_or(after.len()));
            let index = digits.parse::<usize>().ok().filter(|index| *index > 0 && index.to_string() == digits)?;
            if index > 1 && !self.has_member(&format!("{}{}", &name[..name.len() - after.len()], index - 1)) {
                return None;
            }
            pattern = pattern + list + "[]";
            rest = field;
        }
        (!name.is_empty() && !name.contains('[')).then(|| pattern + rest)
    }

    fn has_member(&self, member: &str) -> bool {
        let fields = format!("{member}.");
        let mut from = self.0.range::<str, _>((Bound::Included(fields.as_str()), Bound::Unbounded));
        self.0.contains_key(member) || from.next().is_some_and(|(name, _)| name.starts_with(&fields))
    }

    /// Returns a parameter.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns a parameter that must be there and not empty.
    pub fn required(&self, name: &str) -> ApiResult<&str> {
        let value = self.get(name).filter(|value| !value.is_empty());
        value.ok_or_else(|| ApiError::validation(format!("The parameter {name} is required.")))
    }

    /// Returns a number within bounds.
    pub fn number(&self, name: &str, bounds: RangeInclusive<u64>) -> ApiResult<Option<u64>> {
        let (least, most) = (bounds.start(), bounds.end());
        let wrong = || ApiError::validation(format!("{name} must be a number from {least} to {most}."));
        self.get(name).map(|text| text.parse().ok().filter(|n| bounds.contains(n)).ok_or_else(wrong)).transpose()
    }

    /// Returns a parameter that is one of some words.
    pub fn choice(&self, name: &str, words: &[&str]) -> ApiResult<Option<&str>> {
        match self.get(name) {
            Some(word) if !words.contains(&word) => {
                Err(ApiError::validation(format!("{name} must be one of {}.", words.join(", "))))
            }
            word => Ok(word),
        }
    }

    /// Returns a Boolean parameter, which is false unless given.
    pub fn flag(&self, name: &str) -> ApiResult<bool> {
        Ok(self.choice(name, &["true", "false"])? == Some("true"))
    }

    /// Returns the names of a list's members, in their order: `Tags.member.1`, `Tags.member.2`.
    pub fn members(&self, list: &str) -> Vec<String> {
        (1..).map(|n| format!("{list}{MEMBER}{n}")).take_while(|member| self.has_member(member)).collect()
    }

    /// Returns a list of texts.
    pub fn list(&self, name: &str) -> Vec<&str> {
        self.members(name).iter().filter_map(|member| self.get(member)).collect()
    }

    /// Returns one field of each structure in a list: `fields("PolicyArns", "arn")`.
    pub fn fields(&self, list: &str, field: &str) -> ApiResult<Vec<&str>> {
        self.members(list).iter().map(|member| self.required(&format!("{member}.{field}"))).collect()
    }

    /// Returns `Tags`: well-formed, at most [`TAGS_MAX`], and with keys that differ in more than case.
    pub fn tags(&self) -> ApiResult<BTreeMap<String, String>> {
        let members = self.members("Tags");
        if members.len() > TAGS_MAX {
            return Err(ApiError::validation(format!("Tags must have at most {TAGS_MAX} members.")));
        }
        let mut tags = BTreeMap::new();
        for member in members {
            let key = self.required(&format!("{member}.Key"))?;
            let value = self.get(&format!("{member}.Value"));
            let value = value.ok_or_else(|| ApiError::validation(format!("{member} has no value.")))?;
            check_tag(key, value)?;
            if tags.insert(key.to_lowercase(), (key.to_owned(), value.to_owned())).is_some() {
                return Err(ApiError::invalid_input("Duplicate tag keys found. Tag keys are case insensitive."));
            }
        }
        Ok(tags.into_values().collect())
    }

    /// Returns a list of well-formed keys of tags.
    pub fn tag_keys(&self, name: &str) -> ApiResult<Vec<&str>> {
        let keys = self.list(name);
        if keys.len() > TAGS_MAX {
            return Err(ApiError::validation(format!("{name} must have at most {TAGS_MAX} members.")));
        }
        keys.iter().try_for_each(|key| check_tag(key, ""))?;
        Ok(keys)
    }
}

fn check_tag(key: &str, value: &str) -> ApiResult<()> {
    let is_allowed = |c: char| c.is_alphanumeric() || (c.is_whitespace() && !c.is_control()) || "_.:/=+-@".contains(c);
    let fits = |text: &str, max| text.chars().count() <= max && text.chars().all(is_allowed);
    if key.is_empty() || !fits(key, TAG_KEY_CHARS_MAX) || !fits(value, TAG_VALUE_CHARS_MAX) {
        return Err(ApiError::validation(format!(
            "A tag has a key of 1 to {TAG_KEY_CHARS_MAX} and a value of up to {TAG_VALUE_CHARS_MAX} letters, digits, \
             spaces and _.:/=+-@."
        )));
    }
    if key.to_lowercase().starts_with("aws:") {
        return Err(ApiError::invalid_input("Tag keys beginning with aws: are reserved for system use."));
    }
    Ok(())
}
