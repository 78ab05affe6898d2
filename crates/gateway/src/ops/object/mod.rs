//! The S3 operations on objects, their versions and multipart uploads.

pub(crate) mod append;
pub(crate) mod attributes;
pub(crate) mod copy;
pub(crate) mod delete;
pub(crate) mod get;
pub(crate) mod list;
pub(crate) mod multipart;
pub(crate) mod object_acl;
pub(crate) mod object_lock;
pub(crate) mod object_view;
pub(crate) mod properties;
pub(crate) mod put;
pub(crate) mod tagging;
pub(crate) mod transaction;
pub(crate) mod uploads;
pub(crate) mod versions;
pub(crate) mod whole;
