//! The argument types of the operators' commands for garbage collection.
//!
//! The comment of a field is the help of its option.

use crate::reason;
use clap::Args;
use plinth_protocol::StripeId;

/// The request of `plinth gc status`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowGarbage;

/// The request of `plinth gc pause`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct PauseGarbage {
    /// The reason, which `status` shows.
    #[arg(long, value_parser = reason::required)]
    pub reason: String,
}

/// The request of `plinth gc resume`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ResumeGarbage {
    /// Why.
    #[arg(long, default_value = "", value_parser = reason::any)]
    pub reason: String,
}

/// The request of `plinth gc condemned list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListCondemned;

/// Which condemned stripes are to be kept.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RestoreCondemned {
    /// The stripes, as `gc condemned` shows them.
    #[arg(required_unless_present = "all", conflicts_with = "all", value_parser = stripe_id)]
    pub stripes: Vec<StripeId>,
    /// All condemned stripes.
    #[arg(long)]
    pub all: bool,
}

/// Reads a stripe's id as `plinth gc condemned` shows it.
fn stripe_id(text: &str) -> Result<StripeId, String> {
    let id = u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32 && !text.starts_with('+'));
    id.map(StripeId).ok_or_else(|| "expected a stripe's 32 digits, as `plinth gc condemned` shows them".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stripes_are_named_as_they_are_shown() {
        let id = StripeId(0x0102_0304);
        assert_eq!(stripe_id(&id.to_string()), Ok(id));
        for wrong in ["", "102", "+0000000000000000000000000000001", "g0000000000000000000000000000001"] {
            assert!(stripe_id(wrong).is_err(), "{wrong}");
        }
    }
}
