//! PostObject: an upload from an HTML form. Reference: "Browser-based uploads using POST" in S3's API reference.
//!
//! The form's fields take the place of headers. Once the fields are read and satisfy the form's policy, they become the
//! head of a PutObject whose body is the file. That request then passes authorisation, the support table and the commit
//! like any PutObject.

mod answer;
mod fields;
pub(crate) mod form_data;
pub(crate) mod form_policy;
mod upload;

pub(crate) use form_data::File;
pub(crate) use upload::Upload;
