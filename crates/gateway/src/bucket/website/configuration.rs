//! A bucket's website configuration. Reference: PutBucketWebsite in S3's API reference.

use plinth_protocol::object::KEY_BYTES_MAX;
use plinth_protocol::record;

use crate::error::{Code, S3Error, S3Result};
use crate::support::WEBSITE;
use crate::xml::{Element, Writer};

/// Most routing rules of a bucket.
const RULES_MAX: usize = 50;
/// Largest configuration as it is stored, in bytes.
pub(crate) const WEBSITE_BYTES_MAX: usize = 128 << 10;

record! {
    /// The content of a bucket's document of the kind `Website`. It has either `redirect_all` alone, or `index_suffix`.
    pub struct Website {
        /// Has a host, and nothing else but a protocol.
        1 => redirect_all: Option<Redirect>,
        /// What is appended to a key that is empty or ends with a slash.
        2 => index_suffix: Option<String>,
        3 => error_key: Option<String>,
        /// The first one that matches counts.
        4 => rules: Vec<RoutingRule>,
    }
}

record! {
    /// Redirects the requests that meet all of its conditions.
    pub struct RoutingRule {
        1 => key_prefix: Option<String>,
        /// The status of the error that the request would be answered with.
        2 => error_status: Option<u16>,
        3 => redirect: Redirect,
    }
}

record! {
    /// Where a request is sent. What is absent stays as in the request.
    #[derive(Default)]
    pub struct Redirect {
        1 => protocol: Option<String>,
        2 => host: Option<String>,
        /// Replaces the rule's `key_prefix`.
        3 => key_prefix: Option<String>,
        4 => key: Option<String>,
        /// 301 if absent.
        5 => status: Option<u16>,
    }
}

impl Website {
    /// Reads a document whose elements the support table knows.
    ///
    /// # Errors
    /// `MalformedXML` for a wrong structure, `InvalidArgument` or `InvalidRequest` for a wrong value.
    pub fn read(root: &Element) -> S3Result<Self> {
        if let Some(all) = root.child("RedirectAllRequestsTo")? {
            let redirect = Redirect::read(all)?;
            if root.children.len() > 1 {
                let text = "A website that redirects all requests can have no other setting.";
                return Err(S3Error::argument("RedirectAllRequestsTo", "not null", text));
            }
            if redirect.host.is_none() {
                return Err(S3Error::wrong_element("HostName"));
            }
            return Ok(Website {
                redirect_all: Some(redirect),
                index_suffix: None,
                error_key: None,
                rules: Vec::new(),
            });
        }
        let text_in = |parent: &str, name: &str| -> S3Result<Option<&str>> {
            root.child(parent)?
                .map(|parent| parent.child_text(name)?.ok_or_else(|| S3Error::wrong_element(name)))
                .transpose()
        };
        let Some(suffix) = text_in("IndexDocument", "Suffix")? else {
            let text = "A value for IndexDocument Suffix must be provided if RedirectAllRequestsTo is empty";
            return Err(S3Error::argument("IndexDocument", "null", text));
        };
        let is_key = |text: &str| (1..=KEY_BYTES_MAX).contains(&text.len());
        if !is_key(suffix) || suffix.contains('/') {
            return Err(S3Error::argument("IndexDocument", suffix, "The IndexDocument Suffix is not well formed"));
        }
        let error_key = text_in("ErrorDocument", "Key")?;
        if let Some(key) = error_key.filter(|key| !is_key(key)) {
            return Err(S3Error::argument("ErrorDocument", key, "The ErrorDocument Key is not well formed"));
        }
        let rules = match root.child("RoutingRules")?.map(|list| list.children.as_slice()) {
            None => Vec::new(),
            Some([]) => return Err(S3Error::wrong_element("RoutingRules")),
            Some(rules) if rules.len() > RULES_MAX => {
                return Code::InvalidRequest.fail(format!("A website can have at most {RULES_MAX} routing rules."));
            }
            Some(rules) => rules.iter().map(RoutingRule::read).collect::<S3Result<_>>()?,
        };
        Ok(Website {
            redirect_all: None,
            index_suffix: Some(suffix.into()),
            error_key: error_key.map(Into::into),
            rules,
        })
    }

    /// Writes the answer of GetBucketWebsite.
    pub fn write(&self) -> Writer {
        let mut xml = Writer::document(512);
        xml.root(WEBSITE.root);
        self.redirect_all.iter().for_each(|redirect| redirect.write("RedirectAllRequestsTo", &mut xml));
        for (parent, name, text) in
            [("IndexDocument", "Suffix", &self.index_suffix), ("ErrorDocument", "Key", &self.error_key)]
        {
            let Some(text) = text else { continue };
            xml.open(parent);
            xml.text(name, text);
            xml.close(parent);
        }
        if !self.rules.is_empty() {
            xml.open("RoutingRules");
            self.rules.iter().for_each(|rule| rule.write(&mut xml));
            xml.close("RoutingRules");
        }
        xml.close(WEBSITE.root);
        xml
    }
}

impl RoutingRule {
    fn read(element: &Element) -> S3Result<Self> {
        let redirect = Redirect::read(element.child("Redirect")?.ok_or_else(|| S3Error::wrong_element("Redirect"))?)?;
        let Some(condition) = element.child("Condition")? else {
            return Ok(RoutingRule { key_prefix: None, error_status: None, redirect });
        };
        if condition.children.is_empty() {
            return Code::InvalidRequest.fail("A Condition is empty. Omit it to redirect every request.");
        }
        let is_error = |status| matches!(status, 400..=417 | 500..=505);
        Ok(RoutingRule {
            key_prefix: condition.child_text("KeyPrefixEquals")?.map(str::to_owned),
            error_status: status(condition, "HttpErrorCodeReturnedEquals", is_error)?,
            redirect,
        })
    }

    fn write(&self, xml: &mut Writer) {
        xml.open("RoutingRule");
        if self.key_prefix.is_some() || self.error_status.is_some() {
            xml.open("Condition");
            self.error_status.iter().for_each(|status| xml.number("HttpErrorCodeReturnedEquals", (*status).into()));
            self.key_prefix.iter().for_each(|prefix| xml.text("KeyPrefixEquals", prefix));
            xml.close("Condition");
        }
        self.redirect.write("Redirect", xml);
        xml.close("RoutingRule");
    }
}

impl Redirect {
    fn read(element: &Element) -> S3Result<Self> {
        let text = |name| element.child_text(name).map(|text| text.map(str::to_owned));
        let redirect = Redirect {
            protocol: text("Protocol")?,
            host: text("HostName")?,
            key_prefix: text("ReplaceKeyPrefixWith")?,
            key: text("ReplaceKeyWith")?,
            status: status(element, "HttpRedirectCode", |status| matches!(status, 301..=305 | 307 | 308))?,
        };
        if redirect == Redirect::default() {
            return Err(S3Error::wrong_element("Redirect"));
        }
        if redirect.protocol.as_deref().is_some_and(|protocol| !matches!(protocol, "http" | "https")) {
            return Code::InvalidRequest.fail("Invalid protocol, protocol can be http or https.");
        }
        if redirect.host.as_ref().is_some_and(|host| host.is_empty() || !host.bytes().all(|b| b.is_ascii_graphic())) {
            return Code::InvalidRequest.fail("A HostName is not empty, and has printable ASCII characters only.");
        }
        if redirect.key.is_some() && redirect.key_prefix.is_some() {
            return Code::InvalidRequest.fail("A redirect can have ReplaceKeyPrefixWith or ReplaceKeyWith, not both.");
        }
        Ok(redirect)
    }

    fn write(&self, name: &str, xml: &mut Writer) {
        xml.open(name);
        self.host.iter().for_each(|host| xml.text("HostName", host));
        self.status.iter().for_each(|status| xml.number("HttpRedirectCode", (*status).into()));
        self.protocol.iter().for_each(|protocol| xml.text("Protocol", protocol));
        self.key_prefix.iter().for_each(|prefix| xml.text("ReplaceKeyPrefixWith", prefix));
        self.key.iter().for_each(|key| xml.text("ReplaceKeyWith", key));
        xml.close(name);
    }
}

fn status(parent: &Element, name: &str, is_valid: fn(u16) -> bool) -> S3Result<Option<u16>> {
    let Some(text) = parent.child_text(name)? else { return Ok(None) };
    match text.trim().parse() {
        Ok(status) if is_valid(status) => Ok(Some(status)),
        Ok(status) => Code::InvalidRequest.fail(format!("The status {status} is not valid as {name}.")),
        Err(_) => Err(S3Error::wrong_element(name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::support::check_document;
    use crate::xml::samples::{assert_stored_as, mutated};
    use crate::xml::{XmlLimits, parse};
    use plinth_protocol::wire::Wire as _;
    use proptest::prelude::*;

    const ALL: &str = "<RedirectAllRequestsTo><HostName>h</HostName><Protocol>http</Protocol></RedirectAllRequestsTo>";
    const INDEX: &str = "<IndexDocument><Suffix>i</Suffix></IndexDocument><ErrorDocument><Key>e</Key></ErrorDocument>";
    const RULES: &str = "<RoutingRule><Condition><HttpErrorCodeReturnedEquals>404</HttpErrorCodeReturnedEquals>\
        <KeyPrefixEquals>a/</KeyPrefixEquals></Condition><Redirect><HostName>h</HostName>\
        <HttpRedirectCode>302</HttpRedirectCode><Protocol>https</Protocol><ReplaceKeyPrefixWith></ReplaceKeyPrefixWith>\
        </Redirect></RoutingRule><RoutingRule><Redirect><ReplaceKeyWith>k</ReplaceKeyWith></Redirect></RoutingRule>";

    fn document(content: &str) -> String {
        format!("<WebsiteConfiguration>{content}</WebsiteConfiguration>")
    }

    fn routed(rules: &str) -> String {
        format!("{INDEX}<RoutingRules>{rules}</RoutingRules>")
    }

    fn read(body: &[u8]) -> S3Result<Website> {
        let root = parse(body, XmlLimits::SMALL)?;
        check_document(&root, &WEBSITE)?;
        Website::read(&root)
    }

    #[test]
    fn the_stored_form_stays() {
        let both = [ALL, &routed(RULES)].map(|content| read(document(content).as_bytes()).expect("valid"));
        assert_stored_as("bucket_website.hex", &both.to_vec());
    }

    #[test]
    fn wrong_configurations_are_refused_as_s3_does() {
        read(document(&routed(&RULES.repeat(25))).as_bytes()).expect("at the limit");
        let changed = |from, to| routed(&RULES.replace(from, to));
        let one_more = "<RoutingRule><Redirect><HostName>h</HostName></Redirect></RoutingRule>";
        for (content, code) in [
            (String::new(), Code::InvalidArgument),
            (format!("{ALL}{INDEX}"), Code::InvalidArgument),
            (ALL.replace("<HostName>h</HostName>", ""), Code::MalformedXML),
            (ALL.replace("http", "ftp"), Code::InvalidRequest),
            (ALL.replace(">h<", ">h&#13;&#10;a: b<"), Code::InvalidRequest),
            (INDEX.replace(">i<", "><"), Code::InvalidArgument),
            (INDEX.replace(">i<", ">a/i<"), Code::InvalidArgument),
            (INDEX.replace(">e<", "><"), Code::InvalidArgument),
            (routed(""), Code::MalformedXML),
            (routed(&(RULES.repeat(25) + one_more)), Code::InvalidRequest),
            (changed("302", "300"), Code::InvalidRequest),
            (changed("302", "3xx"), Code::MalformedXML),
            (changed("404", "399"), Code::InvalidRequest),
            (changed("<ReplaceKeyWith>k</ReplaceKeyWith>", ""), Code::MalformedXML),
            (changed("<RoutingRule><Redirect>", "<RoutingRule><Condition/><Redirect>"), Code::InvalidRequest),
            (changed("<ReplaceKeyWith>", "<ReplaceKeyPrefixWith/><ReplaceKeyWith>"), Code::InvalidRequest),
        ] {
            assert_eq!(read(document(&content).as_bytes()).expect_err(&content).code(), code, "{content}");
        }
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(512))]

        #[test]
        fn a_changed_document_is_refused_or_comes_back_as_it_was_read(
            body in prop_oneof![mutated(&document(ALL)), mutated(&document(&routed(RULES)))],
        ) {
            if let Ok(website) = read(&body) {
                prop_assert_eq!(&read(&website.write().into_vec()).unwrap(), &website);
                prop_assert_eq!(Website::decode(&website.to_bytes()).unwrap(), website);
            }
        }
    }
}
