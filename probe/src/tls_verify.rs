//! Routes OpenSSL's chain verification through the cache. The `openssl` crate has no binding for
//! this callback.

use core::ffi::{c_int, c_void};

use foreign_types::ForeignTypeRef as _;
use openssl::ssl::SslContextBuilder;
use openssl::stack::StackRef;
use openssl::x509::{X509, X509Ref, X509StoreContextRef};
use watchfire_probe_core::stream::tls::verify_chain;

/// The type of OpenSSL's verification callback. See [`verify_callback`] for its safety
/// requirements.
type Callback = unsafe extern "C" fn(context: *mut c_void, argument: *mut c_void) -> c_int;

// SAFETY: These declarations match <openssl/ssl.h> and <openssl/x509_vfy.h>, with `c_void` in
// place of the opaque structures. The `openssl` crate links both libraries.
unsafe extern "C" {
    fn SSL_CTX_set_cert_verify_callback(
        ssl: *mut c_void,
        callback: Callback,
        argument: *mut c_void,
    );
    fn X509_STORE_CTX_get0_cert(context: *mut c_void) -> *mut c_void;
    fn X509_STORE_CTX_get0_untrusted(context: *mut c_void) -> *mut c_void;
}

/// Makes all connections of `builder` verify their chains with [`verify_chain`].
pub(crate) fn install_verify_callback(builder: &mut SslContextBuilder) {
    // SAFETY: `builder` owns a valid SSL_CTX, and `verify_callback` has the signature that OpenSSL
    // expects and ignores its argument.
    unsafe {
        SSL_CTX_set_cert_verify_callback(
            builder.as_ptr().cast(),
            verify_callback,
            core::ptr::null_mut(),
        );
    }
}

/// Returns 1 if the chain in `context` is trusted, and otherwise 0.
///
/// # Safety
///
/// `context` must be an initialized `X509_STORE_CTX` that nothing else uses during the call.
unsafe extern "C" fn verify_callback(context: *mut c_void, _argument: *mut c_void) -> c_int {
    // SAFETY: The caller guarantees that `context` is valid and exclusive. The connection owns
    // the certificate and the stack for the whole call, and verification does not free them.
    let (context, leaf, untrusted) = unsafe {
        let leaf = X509_STORE_CTX_get0_cert(context);
        let untrusted = X509_STORE_CTX_get0_untrusted(context);
        if leaf.is_null() || untrusted.is_null() {
            return 0;
        }
        (
            X509StoreContextRef::from_ptr_mut(context.cast()),
            X509Ref::from_ptr(leaf.cast()),
            StackRef::<X509>::from_ptr(untrusted.cast()),
        )
    };
    c_int::from(verify_chain(context, leaf, untrusted))
}
