//! Resumes OpenSSL sessions, for which the `openssl` crate offers only an unsafe function.

use openssl::ssl::SslRef;
use watchfire_probe_core::stream::tls::ResumableSession;

/// Sets the cached session `kept` on the new connection `ssl`. Returns `true` on success.
pub(crate) fn resume_session(ssl: &mut SslRef, kept: &ResumableSession) -> bool {
    if !kept.has_same_context(ssl) {
        return false;
    }
    // SAFETY: `set_session` requires that the session was created in the same SSL context as the
    // connection, which `is_of` has verified by address. A cached session keeps its context alive,
    // so no other context can have that address.
    let done = unsafe { ssl.set_session(kept.session()) };
    done.is_ok()
}
