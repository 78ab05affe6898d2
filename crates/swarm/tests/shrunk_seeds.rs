//! The shrunk runs.
