//! Decides the response to a request to a bucket's website. It does no I/O: it asks for at most three anonymous reads,
//! which the gateway performs like those of any client. So a website shows nothing that GetObject would not.

use http::header::{self, HeaderName};
use http::{HeaderValue, Method, Response, StatusCode};
use std::fmt::Write as _;

use super::configuration::{Redirect, Website};
use crate::error::{Code, S3Error, S3Result};
use crate::http::head::{Head, encode, encode_key};
use crate::http::reply::{self, Body};
use crate::object::stored::REDIRECT_LOCATION;

/// The headers that count for the page that was asked for, and not for the error document.
const OF_THE_PAGE: [HeaderName; 6] = [
    header::RANGE,
    header::IF_RANGE,
    header::IF_MATCH,
    header::IF_NONE_MATCH,
    header::IF_MODIFIED_SINCE,
    header::IF_UNMODIFIED_SINCE,
];

/// What the gateway does next.
pub(crate) enum Step {
    /// Answers this request, and passes the result to [`Serving::handle_read`].
    Read(Head),
    Done(S3Result<Response<Body>>),
}

/// A request to a website.
pub(crate) struct Serving<'a> {
    website: &'a Website,
    head: &'a Head,
    /// The path, decoded and without its first slash.
    path: &'a str,
    reading: Reading,
}

/// What is being read. Later reads keep the error of the first.
enum Reading {
    Page,
    /// The index document of the folder that the path would name with a slash at its end.
    Folder(S3Error),
    ErrorDocument(S3Error),
}

impl<'a> Serving<'a> {
    /// Begins with a GET or HEAD.
    pub fn start(website: &'a Website, head: &'a Head) -> (Self, Step) {
        let path = head.target.key.as_deref().unwrap_or_default();
        let serving = Serving { website, head, path, reading: Reading::Page };
        let all = website.redirect_all.as_ref().map(|redirect| serving.redirect(redirect, ""));
        let step = all.or_else(|| serving.route(None)).unwrap_or_else(|| {
            let key = if serving.names_folder() { format!("{path}{}", serving.suffix()) } else { path.to_owned() };
            let mut read = head.derived(head.method.clone(), key);
            OF_THE_PAGE.iter().for_each(|name| read.copy_header(head, name));
            Step::Read(read)
        });
        (serving, step)
    }

    /// Takes the result of the last read.
    pub fn handle_read(&mut self, result: S3Result<Response<Body>>) -> Step {
        match (std::mem::replace(&mut self.reading, Reading::Page), result) {
            (Reading::Page, Ok(page)) => Step::Done(Ok(shown(page))),
            (Reading::Page, Err(error)) if is_absent(&error) && !self.names_folder() => {
                self.reading = Reading::Folder(error);
                Step::Read(self.head.derived(Method::HEAD, format!("{}/{}", self.path, self.suffix())))
            }
            (Reading::Folder(_), Ok(_)) => {
                // Two slashes in front would name another host.
                let path = encode_key(self.path);
                let path = path.strip_prefix('/').map_or(path.clone(), |rest| format!("%2F{rest}"));
                Step::Done(moved(StatusCode::FOUND, &self.with_query(format!("/{path}/"))))
            }
            // A cache must not learn that a page is missing because the cluster could not tell.
            (Reading::Folder(_), Err(error)) if error.status().is_server_error() => self.fail(error),
            (Reading::Page, Err(error)) | (Reading::Folder(error), Err(_)) => self.fail(error),
            (Reading::ErrorDocument(error), Ok(mut document)) => {
                *document.status_mut() = error.status();
                tell(&error, &mut document);
                Step::Done(Ok(shown(document)))
            }
            (Reading::ErrorDocument(error), Err(failed)) => {
                Step::Done(Err(error.element("ErrorDocument", failed.code().name())))
            }
        }
    }

    fn suffix(&self) -> &str {
        self.website.index_suffix.as_deref().unwrap_or_default()
    }

    fn names_folder(&self) -> bool {
        self.path.is_empty() || self.path.ends_with('/')
    }

    fn fail(&mut self, error: S3Error) -> Step {
        match (self.route(Some(error.status().as_u16())), &self.website.error_key) {
            (Some(step), _) => step,
            (None, Some(key)) if error.status().is_client_error() => {
                self.reading = Reading::ErrorDocument(error);
                Step::Read(self.head.derived(self.head.method.clone(), key.clone()))
            }
            (None, _) => Step::Done(Err(error)),
        }
    }

    /// Follows the first rule that matches, of those for an error or of those for none.
    fn route(&self, error_status: Option<u16>) -> Option<Step> {
        self.website.rules.iter().filter(|rule| rule.error_status == error_status).find_map(|rule| {
            let prefix = rule.key_prefix.as_deref().unwrap_or_default();
            self.path.starts_with(prefix).then(|| self.redirect(&rule.redirect, prefix))
        })
    }

    fn redirect(&self, redirect: &Redirect, prefix: &str) -> Step {
        // The owner's text may hold a query or a fragment. What the client has sent stays a path.
        let as_written = |text: &str| encode(text, |byte| byte.is_ascii_graphic());
        let path = match (&redirect.key, &redirect.key_prefix) {
            (Some(key), _) => as_written(key),
            (None, Some(new)) => as_written(new) + &encode_key(&self.path[prefix.len()..]),
            (None, None) => encode_key(self.path),
        };
        let protocol = redirect.protocol.as_deref().unwrap_or(self.head.scheme());
        let location = format!("{protocol}://{}/{path}", redirect.host.as_deref().unwrap_or(self.head.host()));
        let status = redirect.status.and_then(|status| StatusCode::from_u16(status).ok());
        Step::Done(moved(status.unwrap_or(StatusCode::MOVED_PERMANENTLY), &self.with_query(location)))
    }

    fn with_query(&self, location: String) -> String {
        match self.head.raw_query.as_str() {
            query if query.is_empty() || location.contains(['?', '#']) => location,
            query => format!("{location}?{query}"),
        }
    }
}

/// Whether an error may mean that a key does not exist. Who may not list the bucket is told `AccessDenied` then.
fn is_absent(error: &S3Error) -> bool {
    matches!(error.code(), Code::NoSuchKey | Code::AccessDenied)
}

fn moved(status: StatusCode, location: &str) -> S3Result<Response<Body>> {
    let mut response = reply::empty(status);
    response.headers_mut().insert(header::LOCATION, HeaderValue::try_from(location).map_err(|_| Code::InvalidURI)?);
    Ok(response)
}

/// Returns an object, or the redirect that it stands for.
fn shown(mut object: Response<Body>) -> Response<Body> {
    let Some(location) = object.headers_mut().remove(REDIRECT_LOCATION) else { return object };
    let mut response = reply::empty(StatusCode::MOVED_PERMANENTLY);
    response.headers_mut().insert(header::LOCATION, location);
    response
}

/// Names an error in headers, since the body is for people.
fn tell(error: &S3Error, response: &mut Response<Body>) {
    response.headers_mut().insert("x-amz-error-code", HeaderValue::from_static(error.code().name()));
    if let Ok(message) = HeaderValue::try_from(error.message()) {
        response.headers_mut().insert("x-amz-error-message", message);
    }
}

/// Makes the page of an error for which the website has none of its own.
pub(crate) fn error_page(error: &S3Error, request_id: &str, host_id: &str) -> Response<Body> {
    let title = error.status();
    let mut page = format!("<html>\n<head><title>{title}</title></head>\n<body>\n<h1>{title}</h1>\n<ul>\n");
    let front = [("Code", error.code().name()), ("Message", error.message())];
    for (name, text) in
        front.into_iter().chain(error.elements()).chain([("RequestId", request_id), ("HostId", host_id)])
    {
        let _ = writeln!(page, "<li>{name}: {}</li>", quick_xml::escape::escape(plinth_protocol::text::one_line(text)));
    }
    page.push_str("</ul>\n</body>\n</html>\n");
    let mut response = Response::new(Body::whole(page));
    *response.status_mut() = error.status();
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    error.write_headers(response.headers_mut());
    tell(error, &mut response);
    response
}
