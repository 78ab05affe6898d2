//! The tests of the swarm: that no operation is forgotten, and the shrunk seeds of the faults that it has found.

// The tests start the program, because a run is only repeatable in a process of its own.
#![allow(clippy::disallowed_methods)]

mod operations;
mod shrunk_seeds;
