//! Static website hosting: a bucket's website configuration, and the responses to requests on a website domain.

mod configuration;
mod serving;

pub(crate) use configuration::{WEBSITE_BYTES_MAX, Website};
pub(crate) use serving::{Serving, Step, error_page};
