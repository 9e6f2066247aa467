//! What the HTTP clients of checks, hooks and clouds have in common.

use hyper::body::{Body, Incoming};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};

/// Sends `request` over `stream`, and returns what `read_response` makes of the response. `to_error` converts the errors of the
/// connection.
pub(in crate::io) async fn exchange<B, T, E>(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<B>,
    to_error: fn(hyper::Error) -> E,
    read_response: impl AsyncFnOnce(Response<Incoming>) -> Result<T, E>,
) -> Result<T, E>
where
    B: Body<Data = bytes::Bytes, Error = std::convert::Infallible> + Send + 'static,
{
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(to_error)?;
    let exchange = async { read_response(sender.send_request(request).await.map_err(to_error)?).await };
    tokio::pin!(exchange);
    tokio::select! {
        result = &mut exchange => result,
        // The connection can end before the last part of the response is read.
        _ = connection => exchange.await,
    }
}

/// Returns the CAs that this host trusts. They are read each time, because they can change.
pub(in crate::io) fn trusted_cas() -> Result<Vec<CertificateDer<'static>>, String> {
    let found = rustls_native_certs::load_native_certs();
    if found.certs.is_empty() {
        let reason = found.errors.first().map(ToString::to_string).unwrap_or_default();
        return Err(format!("found no CA certificates on this host: install ca-certificates; {reason}"));
    }
    Ok(found.certs)
}

/// Returns a TLS configuration that trusts the CAs of this host.
pub(in crate::io) fn tls() -> Result<Arc<ClientConfig>, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted_cas()?);
    let provider = crate::io::crypto_provider();
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?;
    Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()))
}
