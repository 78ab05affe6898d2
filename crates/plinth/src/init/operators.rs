//! The operators that a cluster file names. Each has made a key, and has sent only the certificate request.

use super::machines::FirstOperator;
use super::plan::Appointment;
use plinth_admin::security::access::terms::{TERM_DAYS_DEFAULT, check_appointment, role_named};
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_local::files;
use plinth_node::certificates::membership::{certificate_row, operator_id};
use plinth_protocol::access::{FIRST_OPERATOR, OPERATORS_MAX, OperatorRow, Security};
use plinth_protocol::meta::CertificateRow;
use plinth_protocol::object::lock::DAY_MS;
use plinth_protocol::{Incarnation, Role};
use plinth_transport::authority::{Authority, key_of_request};
use plinth_transport::{CertificateFacts, Identity};
use std::path::Path;
use std::time::Duration;

fn usage(text: impl Into<String>) -> Error {
    Error::new(ErrorCode::Plan, text)
}

impl Appointment {
    fn read(
        FirstOperator { name, role, request, days, with_login }: &FirstOperator,
        base: &Path,
    ) -> Result<Self, Error> {
        let wrong = |why: &str| usage(format!("operator {name:?}: {why}"));
        if name.starts_with('.') || name == FIRST_OPERATOR {
            return Err(wrong("the name is not admin, and does not begin with a dot"));
        }
        let role = role_named(role).map_err(|why| wrong(&why))?;
        let days = days.unwrap_or(TERM_DAYS_DEFAULT);
        let needs_login = with_login.unwrap_or(false);
        check_appointment(name, role, days, needs_login).map_err(|why| wrong(&why))?;
        let term_ms = days * DAY_MS;
        let file = base.join(request);
        let request_pem = files::read_text(&file).map_err(|error| file_error(&file, error))?;
        let key = key_of_request(&request_pem).map_err(|error| wrong(&format!("{}: {error}", file.display())))?.0;
        let ends_ms = plinth_node::clock::wall_clock_ms() + term_ms;
        let row = OperatorRow { name: name.clone(), role, key, ends_ms, needs_login, is_revoked: false };
        Ok(Appointment { row, request_pem, term: Duration::from_millis(term_ms) })
    }

    /// Signs the operator's certificate, unless it comes from a sign-in. Returns its chain, and its row for the registry.
    pub fn certify(&self, authority: &Authority) -> Result<Option<(String, CertificateRow)>, Error> {
        if self.row.needs_login {
            return Ok(None);
        }
        let failed = |error: plinth_transport::TransportError| Error::new(ErrorCode::NotLaidOut, error.to_string());
        let name = &self.row.name;
        let identity = Identity {
            cluster: authority.cluster(),
            node: operator_id(name),
            roles: vec![Role::Admin],
            incarnation: Incarnation(1),
        };
        let now = plinth_node::clock::wall_clock();
        let chain = authority.issue_for_operator(&identity, name, &self.request_pem, self.term, now).map_err(failed)?;
        let row = certificate_row(&identity, &CertificateFacts::from_pem(&chain).map_err(failed)?);
        Ok(Some((chain, row)))
    }
}

/// Reads and checks the operators of a cluster file. Returns them in the order of their names.
pub fn read(named: &[FirstOperator], base: &Path) -> Result<Vec<Appointment>, Error> {
    if named.len() > OPERATORS_MAX {
        return Err(usage(format!("a cluster has at most {OPERATORS_MAX} operators")));
    }
    let mut all = named.iter().map(|it| Appointment::read(it, base)).collect::<Result<Vec<_>, _>>()?;
    all.sort_by(|one, other| one.row.name.cmp(&other.row.name));
    for (index, Appointment { row, .. }) in all.iter().enumerate() {
        if let Some(earlier) = all[..index].iter().find(|it| it.row.name == row.name || it.row.key == row.key) {
            return Err(usage(format!(
                "the operators {} and {} have the same name or key",
                earlier.row.name, row.name
            )));
        }
    }
    Ok(all)
}

/// Returns the security settings of a cluster with these operators. Roles are not enforced until somebody has shown that the
/// officers' certificates work, because that can't be undone.
pub fn security(appointed: &[Appointment]) -> Option<Box<Security>> {
    let operators = Vec::from_iter(appointed.iter().map(|it| it.row.clone()));
    (!operators.is_empty()).then(|| Box::new(Security { operators, is_strict: true, ..Security::NONE }))
}
