//! `Report`: the result of an operation. It holds the answer for programs, the same as text for people, and an exit code.

use plinth_diagnostics::answer::{Answer, Document, Either};
use plinth_diagnostics::error::Exit;
use std::fmt;

/// The result of an operation. Its `Debug` form leaves out answer and text: they may hold a fresh key or token, which
/// is shown once, to whoever asked for it.
pub struct Report<A = Document> {
    /// The answer for programs.
    pub answer: A,
    /// The same for people.
    pub text: String,
    /// The exit code that goes with it.
    pub exit: Exit,
    /// Whether the answer was shown while the operation ran, so that nothing is printed at its end.
    pub is_shown: bool,
}

impl<A> fmt::Debug for Report<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Report").field("exit", &self.exit).finish_non_exhaustive()
    }
}

impl<A> Report<A> {
    /// Makes the report of a success.
    pub fn done(answer: A, text: impl Into<String>) -> Self {
        Report { answer, text: text.into(), exit: Exit::Done, is_shown: false }
    }

    /// Changes the answer, and keeps the rest.
    pub fn map<B>(self, change: impl FnOnce(A) -> B) -> Report<B> {
        Report { answer: change(self.answer), text: self.text, exit: self.exit, is_shown: self.is_shown }
    }

    /// Makes it the first of two possible kinds.
    pub(crate) fn first<B>(self) -> Report<Either<A, B>> {
        self.map(Either::First)
    }

    /// Makes it the second of two possible kinds.
    pub(crate) fn second<B>(self) -> Report<Either<B, A>> {
        self.map(Either::Second)
    }
}

impl<A: Answer> Report<A> {
    /// Turns the answer into JSON.
    pub fn untyped(self) -> Report {
        self.map(|answer| Document::of(&answer))
    }
}

impl Report {
    /// Makes the report of a success, with its answer as JSON.
    pub fn of(answer: impl Answer, text: impl Into<String>) -> Self {
        Report::done(answer, text).untyped()
    }

    /// Makes the report of a command that has printed its answer while it ran.
    pub fn printed(exit: Exit) -> Self {
        Report { answer: Document::default(), text: String::new(), exit, is_shown: true }
    }
}
