//! The roles and terms that an operator may be given, by `plinth access add` or by a cluster file.

use plinth_protocol::access::{AUTOMATION_DAYS_MAX, OperatorRole, is_operator_name};
use std::ops::RangeInclusive;

/// The days that a term may have.
pub const TERM_DAYS: RangeInclusive<u64> = 1..=400;
/// The days that a term has by default.
pub const TERM_DAYS_DEFAULT: u64 = 365;

/// Returns the role that people call by a name.
pub fn role_named(name: &str) -> Result<OperatorRole, String> {
    let names = || Vec::from_iter(OperatorRole::ALL.iter().map(|role| role.name())).join(", ");
    let found = OperatorRole::ALL.iter().copied().find(|role| role.name() == name);
    found.ok_or_else(|| format!("the role is one of {}", names()))
}

/// Says why nobody can be appointed like this.
pub fn check_appointment(name: &str, role: OperatorRole, days: u64, needs_login: bool) -> Result<(), String> {
    let days_max = if role == OperatorRole::Automation { AUTOMATION_DAYS_MAX } else { *TERM_DAYS.end() };
    if !is_operator_name(name) {
        return Err("an operator's name is 1 to 40 letters, digits, dots, dashes, underlines and @".into());
    }
    if needs_login && !role.is_personal() {
        return Err(format!("the role {} can't sign in at a console", role.name()));
    }
    if !(*TERM_DAYS.start()..=days_max).contains(&days) {
        return Err(format!("the role {} is given for 1 to {days_max} days: name the days", role.name()));
    }
    Ok(())
}
