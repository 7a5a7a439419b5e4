//! Translates Pingora's errors into the outcomes of tries.

use pingora_core::{Error, ErrorSource, ErrorType};
use watchfire_table::Try;

/// Returns the outcome of a try whose connection has failed with `error`.
pub(crate) fn of_connect(error: &Error) -> Try {
    match error.etype() {
        // This server lacks ports, descriptors or a valid configuration, which is no fault of the origin.
        ErrorType::InternalError | ErrorType::BindError | ErrorType::SocketError => Try::Cancelled,
        _ => Try::ConnectFailed,
    }
}

/// Returns the outcome of a try that has failed with `error` on an established connection.
pub(crate) fn of_exchange(error: &Error, is_reused: bool) -> Try {
    if *error.esource() != ErrorSource::Upstream {
        return Try::Cancelled;
    }
    let is_closed = matches!(
        error.etype(),
        ErrorType::ConnectionClosed | ErrorType::ReadError | ErrorType::WriteError
    );
    // Pingora itself asks for a retry after an HTTP/2 server has refused a stream, for example.
    match is_reused && (is_closed || error.retry()) {
        true => Try::StaleConnection,
        false if is_closed => Try::Closed,
        false => Try::NoResponse,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_origins_faults_count() {
        let upstream = |kind| Error::new_up(kind);
        for (error, is_reused, expected) in [
            (upstream(ErrorType::ConnectionClosed), false, Try::Closed),
            (upstream(ErrorType::ReadError), true, Try::StaleConnection),
            (upstream(ErrorType::ReadTimedout), true, Try::NoResponse),
            (Error::new_down(ErrorType::ReadError), false, Try::Cancelled),
        ] {
            assert_eq!(of_exchange(&error, is_reused), expected, "{error}");
        }
        assert_eq!(
            of_connect(&upstream(ErrorType::SocketError)),
            Try::Cancelled
        );
        assert_eq!(
            of_connect(&upstream(ErrorType::ConnectRefused)),
            Try::ConnectFailed
        );
    }
}
