//! Static websites: a bucket's configuration, and what a request to a website domain is answered with.

mod configuration;
mod serving;

pub(crate) use configuration::{WEBSITE_BYTES_MAX, Website};
pub(crate) use serving::{Serving, Step, error_page};
