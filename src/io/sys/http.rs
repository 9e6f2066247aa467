//! One HTTP request over a connection of its own.

use hyper::body::{Body, Incoming};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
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
