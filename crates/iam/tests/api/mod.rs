//! Tests of the IAM API on an IAM directory in memory. tests/s3/test_iam.py has real clients and processes.

mod authorisation;
mod malformed;
mod rules;
mod world;
