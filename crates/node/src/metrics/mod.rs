//! A node's metrics and readiness, and the socket that serves them.

mod audit;
mod ending_keys;
pub mod export;
pub mod healing;
pub mod measure;
pub mod observe;
pub mod overview;
pub mod process;
