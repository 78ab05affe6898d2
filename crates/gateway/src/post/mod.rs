//! PostObject: an upload from an HTML form. Reference: "Browser-based uploads using POST" in S3's API reference.
//!
//! The fields say what headers say elsewhere. So once they are read and their policy holds, the form becomes the head of a
//! PutObject whose body is the file, and takes that operation's way through authorisation, support table and commit.

mod answer;
mod fields;
mod multipart;
mod policy;
mod upload;

pub(crate) use multipart::File;
pub(crate) use upload::Upload;
