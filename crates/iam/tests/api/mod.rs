//! The IAM API on a directory in memory. tests/s3/test_iam.py has real clients and processes.

mod authorisation;
mod malformed;
mod rules;
mod world;
