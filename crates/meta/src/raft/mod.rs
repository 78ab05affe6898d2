//! The adapter to the openraft library. No other module uses openraft.
//!
//! [`words`] has the type configuration and the byte formats of votes, entries and memberships. [`store`] implements
//! openraft's log on [`crate::log`], and [`machine`] its state machine on [`plinth_state`], in a thread of its own
//! ([`applier`]). [`message`] and [`network`] are the calls between voters. [`snapshot`] handles a database as a folder
//! of files, which [`receiver`] receives. [`group`] is one running group, as the rest of the crate sees it.

pub(crate) mod applier;
pub(crate) mod child;
pub(crate) mod confirmations;
mod ending;
pub(crate) mod fetch;
pub(crate) mod group;
pub(crate) mod log_store;
pub(crate) mod machine;
pub(crate) mod message;
pub(crate) mod network;
mod pace;
mod receiver;
pub(crate) mod snapshot;
pub(crate) mod words;

#[cfg(test)]
mod format;
#[cfg(test)]
mod suite;
