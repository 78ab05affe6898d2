//! The transport's error type, and its mapping to the failure that a caller sees.

use crate::framing::FrameError;
use plinth_wire::{Failure, FailureCause, FailureKind, Role};
use rustls::{AlertDescription, CertificateError, InvalidMessage};

/// Why a certificate, a connection or a handshake was refused.
#[derive(Debug, Clone, thiserror::Error)]
pub enum TransportError {
    /// A certificate, key or request is not what it must be.
    #[error("certificate: {0}")]
    Certificate(String),
    /// The TLS layer refused: chain, version, suite, record.
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
    /// The peer sent bytes that are no frame.
    #[error("frame: {0}")]
    Frame(#[from] FrameError),
    /// The peer is not the cluster, node or incarnation that was meant, or may not connect.
    #[error("identity: {0}")]
    Identity(String),
    /// The caller may not connect. The failure says why, and the caller is told its cause.
    #[error("identity: {}", .0.text)]
    NotAdmitted(Failure),
    /// The peer said goodbye.
    #[error("closed by peer: {0}")]
    Goodbye(Failure),
    /// Connecting, reading or writing failed.
    #[error("connection: {0}")]
    Connection(std::sync::Arc<std::io::Error>),
    /// The peer sent nothing, or took nothing, for too long.
    #[error("silent: {0}")]
    Silent(&'static str),
    /// This side closed the connection.
    #[error("closed: {0}")]
    Closed(&'static str),
}

/// The error with which the check of a callee's certificate refuses a node of another role.
#[derive(Debug, thiserror::Error)]
#[error("peer is no {0} node")]
pub(crate) struct LacksRole(pub(crate) Role);

impl From<std::io::Error> for TransportError {
    fn from(error: std::io::Error) -> Self {
        TransportError::Connection(std::sync::Arc::new(error))
    }
}

impl TransportError {
    /// Returns the failure of a call: `Unknown` where the request may have reached the peer, else
    /// `Unavailable`.
    pub fn to_failure(&self, sent: bool) -> Failure {
        let kind = if sent { FailureKind::Unknown } else { FailureKind::Unavailable };
        Failure::new(kind, self.to_string()).with_cause(self.cause())
    }

    /// Returns the cause by which callers tell this error from others of its kind.
    pub(crate) fn cause(&self) -> Option<FailureCause> {
        match self {
            TransportError::Goodbye(failure) | TransportError::NotAdmitted(failure) => failure.cause(),
            TransportError::Tls(error) => cause_of_tls(error),
            _ => None,
        }
    }
}

fn cause_of_tls(error: &rustls::Error) -> Option<FailureCause> {
    use rustls::Error::{AlertReceived, InvalidCertificate};
    match error {
        AlertReceived(AlertDescription::CertificateExpired) => Some(FailureCause::CallerExpired),
        InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
            Some(FailureCause::CalleeExpired)
        }
        AlertReceived(AlertDescription::UnknownCA) | InvalidCertificate(CertificateError::UnknownIssuer) => {
            Some(FailureCause::UnknownAuthority)
        }
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => Some(FailureCause::NotTls),
        rustls::Error::Other(other) if other.0.is::<LacksRole>() => Some(FailureCause::CalleeLacksRole),
        _ => None,
    }
}

impl From<TransportError> for Failure {
    fn from(error: TransportError) -> Self {
        match error {
            TransportError::Certificate(_) => Failure::new(FailureKind::Invalid, error.to_string()),
            _ => error.to_failure(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::pki_types::UnixTime;

    #[test]
    fn errors_of_tls_keep_their_cause() {
        let time = UnixTime::since_unix_epoch(std::time::Duration::from_secs(1));
        let lacks_role = rustls::OtherError(std::sync::Arc::new(LacksRole(Role::Meta)));
        for (error, cause) in [
            (rustls::Error::AlertReceived(AlertDescription::CertificateExpired), FailureCause::CallerExpired),
            (CertificateError::ExpiredContext { time, not_after: time }.into(), FailureCause::CalleeExpired),
            (rustls::Error::AlertReceived(AlertDescription::UnknownCA), FailureCause::UnknownAuthority),
            (CertificateError::UnknownIssuer.into(), FailureCause::UnknownAuthority),
            (InvalidMessage::InvalidContentType.into(), FailureCause::NotTls),
            (rustls::Error::Other(lacks_role), FailureCause::CalleeLacksRole),
        ] {
            assert_eq!(Failure::from(TransportError::Tls(error)).cause(), Some(cause));
        }
    }

    #[test]
    fn the_goodbye_of_an_older_release_keeps_its_cause() {
        let goodbye = Failure::new(FailureKind::Denied, "identity: n9 is not allowed: its certificate is revoked");
        let failure = Failure::from(TransportError::Goodbye(goodbye));
        assert_eq!(failure.kind, FailureKind::Unavailable);
        assert_eq!(failure.cause(), Some(FailureCause::CertificateRevoked));
    }
}
