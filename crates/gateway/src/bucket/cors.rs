//! Cross-origin resource sharing (CORS): a bucket's rules, and the headers that tell a browser which responses a web
//! page may read.
//!
//! The rules grant no access: every request but a preflight is authorised as if they did not exist. Reference: "Using
//! cross-origin resource sharing" in S3's user guide.

use http::header::{self, HeaderName};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use plinth_protocol::record;
use std::sync::Arc;

use crate::error::{Code, S3Error, S3Result};
use crate::http::head::{HEADER_COUNT_MAX, Head};
use crate::http::reply::{self, Body};
use crate::support::CORS;
use crate::xml::{Element, Writer};

/// Most rules of a bucket.
const RULES_MAX: usize = 100;
/// Most `AllowedHeader` elements of all rules together. Each is compared with each header that a request names.
const ALLOWED_HEADERS_MAX: usize = 1000;
/// Longest id of a rule, in characters.
const ID_CHARACTERS_MAX: usize = 255;
/// Largest configuration as it is stored, in bytes.
pub(crate) const CORS_BYTES_MAX: usize = 64 << 10;
const METHODS: [&str; 5] = ["GET", "PUT", "POST", "DELETE", "HEAD"];
const REQUEST_METHOD: &str = "access-control-request-method";
const VARY: &str = "Origin, Access-Control-Request-Headers, Access-Control-Request-Method";

record! {
    /// The content of a bucket's document of the kind `Cors`.
    pub struct Cors {
        /// The first one that matches counts.
        1 => rules: Vec<CorsRule>,
    }
}

record! {
    /// What pages from some origins may do.
    pub struct CorsRule {
        1 => id: Option<String>,
        /// Each has at most one `*`.
        2 => origins: Vec<String>,
        3 => methods: Vec<String>,
        /// Names of request headers, each with at most one `*`.
        4 => headers: Vec<String>,
        /// Names of the response headers that a page may read.
        5 => exposed: Vec<String>,
        /// Seconds in decimal. S3 also takes negative ones, which forbid caching.
        6 => max_age: Option<String>,
    }
}

impl Cors {
    /// Reads a document whose elements the support table knows.
    ///
    /// # Errors
    /// `MalformedXML` for a wrong structure, `InvalidRequest` for a wrong value.
    pub fn read(root: &Element) -> S3Result<Self> {
        let elements = root.children.iter().flat_map(|rule| &rule.children);
        if elements.filter(|element| element.name == "AllowedHeader").count() > ALLOWED_HEADERS_MAX {
            return Code::InvalidRequest.fail(format!("CORS rules can allow at most {ALLOWED_HEADERS_MAX} headers."));
        }
        match root.children.len() {
            0 => Err(S3Error::wrong_element("CORSRule")),
            1..=RULES_MAX => Ok(Cors { rules: root.children.iter().map(CorsRule::read).collect::<S3Result<_>>()? }),
            _ => Code::InvalidRequest.fail(format!("A bucket can have at most {RULES_MAX} CORS rules.")),
        }
    }

    /// Writes the answer of GetBucketCors.
    pub fn write(&self) -> Writer {
        let mut xml = Writer::document(512);
        xml.root(CORS.root);
        for rule in &self.rules {
            xml.open("CORSRule");
            rule.id.iter().for_each(|id| xml.text("ID", id));
            rule.origins.iter().for_each(|origin| xml.text("AllowedOrigin", origin));
            rule.methods.iter().for_each(|method| xml.text("AllowedMethod", method));
            rule.max_age.iter().for_each(|seconds| xml.text("MaxAgeSeconds", seconds));
            rule.exposed.iter().for_each(|name| xml.text("ExposeHeader", name));
            rule.headers.iter().for_each(|name| xml.text("AllowedHeader", name));
            xml.close("CORSRule");
        }
        xml.close(CORS.root);
        xml
    }

    /// Adds the headers of the first rule that matches, and returns whether there is one.
    pub fn allow(&self, asked: &CrossOrigin, out: &mut HeaderMap) -> bool {
        let Some((rule, pattern)) = self.rules.iter().find_map(|rule| Some((rule, rule.origin_of(asked)?))) else {
            return false;
        };
        let mut put = |name: HeaderName, text: &str| {
            if let (false, Ok(value)) = (text.is_empty(), HeaderValue::try_from(text)) {
                out.insert(name, value);
            }
        };
        if pattern == "*" {
            put(header::ACCESS_CONTROL_ALLOW_ORIGIN, "*");
        } else {
            put(header::ACCESS_CONTROL_ALLOW_ORIGIN, &asked.origin);
            put(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, "true");
        }
        put(header::ACCESS_CONTROL_ALLOW_METHODS, &rule.methods.join(", "));
        put(header::ACCESS_CONTROL_ALLOW_HEADERS, &asked.headers.join(", "));
        put(header::ACCESS_CONTROL_EXPOSE_HEADERS, &rule.exposed.join(", "));
        put(header::ACCESS_CONTROL_MAX_AGE, rule.max_age.as_deref().unwrap_or_default());
        put(header::VARY, VARY);
        true
    }
}

impl CorsRule {
    fn read(element: &Element) -> S3Result<Self> {
        let all = |name: &str| -> Vec<String> {
            let named = element.children.iter().filter(|child| child.name == name);
            named.map(|child| child.text.trim().to_owned()).collect()
        };
        let max_age = element.child_text("MaxAgeSeconds")?.map(|text| text.trim().parse::<i32>()).transpose();
        let rule = CorsRule {
            id: element.child_text("ID")?.map(str::to_owned),
            origins: all("AllowedOrigin"),
            methods: all("AllowedMethod"),
            headers: all("AllowedHeader"),
            exposed: all("ExposeHeader"),
            max_age: max_age.map_err(|_| S3Error::wrong_element("MaxAgeSeconds"))?.map(|seconds| seconds.to_string()),
        };
        if rule.origins.is_empty() || rule.methods.is_empty() {
            return Err(S3Error::wrong_element("AllowedOrigin or AllowedMethod"));
        }
        rule.fault().map_or(Ok(rule), |fault| Code::InvalidRequest.fail(fault))
    }

    /// Says what is wrong with the values.
    fn fault(&self) -> Option<String> {
        if self.id.as_ref().is_some_and(|id| id.chars().count() > ID_CHARACTERS_MAX) {
            return Some(format!("The ID of a CORS rule has at most {ID_CHARACTERS_MAX} characters."));
        }
        if let Some(method) = self.methods.iter().find(|method| !METHODS.contains(&method.as_str())) {
            return Some(format!("Found unsupported HTTP method in CORS config. Unsupported method is {method}"));
        }
        for (element, patterns) in [("AllowedOrigin", &self.origins), ("AllowedHeader", &self.headers)] {
            if let Some(pattern) = patterns.iter().find(|pattern| pattern.matches('*').count() > 1) {
                return Some(format!("{element} \"{pattern}\" can not have more than one wildcard."));
            }
        }
        for (element, names) in [("AllowedHeader", &self.headers), ("ExposeHeader", &self.exposed)] {
            if let Some(name) = names.iter().find(|name| HeaderName::try_from(name.as_str()).is_err()) {
                return Some(format!("{element} \"{name}\" contains invalid character."));
            }
        }
        let wild = self.exposed.iter().find(|name| name.contains('*'))?;
        Some(format!("ExposeHeader \"{wild}\" contains a wildcard, which is not supported there."))
    }

    /// Returns the pattern that the origin matches, if the rule allows all that is asked.
    fn origin_of(&self, asked: &CrossOrigin) -> Option<&str> {
        let allows =
            |name: &String| self.headers.iter().any(|pattern| fits(pattern, name, <[u8]>::eq_ignore_ascii_case));
        let pattern = self.origins.iter().find(|pattern| fits(pattern, &asked.origin, |left, right| left == right))?;
        (self.methods.contains(&asked.method) && asked.headers.iter().all(allows)).then_some(pattern.as_str())
    }
}

/// Matches a pattern with at most one `*`.
fn fits(pattern: &str, text: &str, same: fn(&[u8], &[u8]) -> bool) -> bool {
    let text = text.as_bytes();
    let Some((front, back)) = pattern.split_once('*') else { return same(pattern.as_bytes(), text) };
    text.len() >= front.len() + back.len()
        && same(front.as_bytes(), &text[..front.len()])
        && same(back.as_bytes(), &text[text.len() - back.len()..])
}

/// What a page wants to do.
#[derive(Debug)]
pub(crate) struct CrossOrigin {
    origin: String,
    method: String,
    /// In lower case.
    headers: Vec<String>,
}

impl CrossOrigin {
    /// Reads a preflight, or a request itself. As in S3, a method that either announces counts instead of its own.
    ///
    /// # Errors
    /// `BadRequest` without an origin, and for an announced method or a header's name that no rule can have.
    pub fn read(head: &Head) -> S3Result<Self> {
        let origin = head.header("origin")?.filter(|origin| !origin.is_empty());
        let origin =
            origin.ok_or_else(|| Code::BadRequest.with("Insufficient information. Origin request header needed."))?;
        let announced = head.header(REQUEST_METHOD)?;
        let method = announced.as_deref().unwrap_or(head.method.as_str());
        if announced.is_some() && !METHODS.contains(&method) {
            return Err(invalid_method(method));
        }
        let mut headers = Vec::new();
        let names = head.header("access-control-request-headers")?.unwrap_or_default();
        for name in names.split(',').map(str::trim).filter(|name| !name.is_empty()) {
            if headers.len() >= HEADER_COUNT_MAX {
                return Code::BadRequest.fail("Access-Control-Request-Headers names more headers than a request has.");
            }
            let invalid = format!("Access-Control-Request-Headers \"{name}\" contains invalid character.");
            headers.push(HeaderName::try_from(name).map_err(|_| Code::BadRequest.with(invalid))?.as_str().to_owned());
        }
        Ok(CrossOrigin { origin: origin.into_owned(), method: method.to_owned(), headers })
    }

    /// Answers a preflight by the rules of its bucket.
    ///
    /// # Errors
    /// `AccessForbidden` unless a rule allows it, also without a bucket. `BadRequest` if there are rules but no method.
    pub fn preflight(&self, head: &Head, cors: S3Result<Option<Arc<Cors>>>) -> S3Result<Response<Body>> {
        let mut response = reply::empty(StatusCode::OK);
        let (text, resource) = match cors {
            Ok(Some(_)) if !METHODS.contains(&self.method.as_str()) => return Err(invalid_method("null")),
            Ok(Some(cors)) if cors.allow(self, response.headers_mut()) => return Ok(response),
            Ok(Some(_)) => (Code::AccessForbidden.text(), if head.target.key.is_some() { "OBJECT" } else { "BUCKET" }),
            Ok(None) => ("CORSResponse: CORS is not enabled for this bucket.", "BUCKET"),
            Err(error) if error.code() == Code::NoSuchBucket => ("CORSResponse: The bucket does not exist.", "BUCKET"),
            Err(error) => return Err(error),
        };
        Err(Code::AccessForbidden.with(text).element("Method", &self.method).element("ResourceType", resource))
    }
}

fn invalid_method(method: &str) -> S3Error {
    Code::BadRequest.with(format!("Invalid Access-Control-Request-Method: {method}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::support::check_document;
    use crate::xml::samples::{assert_stored_as, mutated};
    use crate::xml::{XmlLimits, parse};
    use plinth_protocol::wire::Wire as _;
    use proptest::prelude::*;

    const RULE: &str = "<CORSRule><ID>i</ID><AllowedOrigin>https://*.a</AllowedOrigin><AllowedMethod>PUT</AllowedMethod>\
        <MaxAgeSeconds>-1</MaxAgeSeconds><ExposeHeader>ETag</ExposeHeader><AllowedHeader>X-*</AllowedHeader></CORSRule>";

    fn document(rules: &str) -> String {
        format!("<CORSConfiguration>{rules}</CORSConfiguration>")
    }

    fn read(body: &[u8]) -> S3Result<Cors> {
        let root = parse(body, XmlLimits::SMALL)?;
        check_document(&root, &CORS)?;
        Cors::read(&root)
    }

    #[test]
    fn the_stored_form_stays() {
        assert_stored_as("bucket_cors.hex", &read(document(RULE).as_bytes()).expect("valid"));
    }

    #[test]
    fn wrong_rules_are_refused_as_s3_does() {
        read(document(&RULE.repeat(100)).as_bytes()).expect("at the limit");
        for (rules, code) in [
            (String::new(), Code::MalformedXML),
            (RULE.repeat(101), Code::InvalidRequest),
            (RULE.replace("AllowedOrigin", "AllowedHeader"), Code::MalformedXML),
            (RULE.replace("AllowedMethod", "AllowedHeader"), Code::MalformedXML),
            (RULE.replace("-1", "soon"), Code::MalformedXML),
            (RULE.replace("PUT", "put"), Code::InvalidRequest),
            (RULE.replace("PUT", "OPTIONS"), Code::InvalidRequest),
            (RULE.replace("*.a", "*.*"), Code::InvalidRequest),
            (RULE.replace("X-*", "*-*"), Code::InvalidRequest),
            (RULE.replace("X-*", "a b"), Code::InvalidRequest),
            (RULE.replace("ETag", "*"), Code::InvalidRequest),
            (RULE.replace("ETag", "a&#10;b: c"), Code::InvalidRequest),
            (RULE.replace(">i<", &format!(">{}<", "i".repeat(256))), Code::InvalidRequest),
        ] {
            assert_eq!(read(document(&rules).as_bytes()).expect_err(&rules).code(), code, "{rules}");
        }
    }

    #[test]
    fn a_wildcard_stands_for_any_text_and_the_ends_do_not_overlap() {
        let fits = |pattern, text| fits(pattern, text, |left, right| left == right);
        assert!(fits("a*b", "ab") && fits("a*b", "aéb") && fits("*", "") && fits("a", "a"));
        assert!(!fits("ab*ba", "aba") && !fits("a*b", "abc") && !fits("a", "ab") && !fits("a*", "é"));
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(512))]

        #[test]
        fn a_changed_document_is_refused_or_comes_back_as_it_was_read(body in mutated(&document(&RULE.repeat(2)))) {
            if let Ok(cors) = read(&body) {
                prop_assert_eq!(&read(&cors.write().into_vec()).unwrap(), &cors);
                prop_assert_eq!(Cors::decode(&cors.to_bytes()).unwrap(), cors);
            }
        }
    }
}
