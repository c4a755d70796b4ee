//! Type-erased unary RPCs, for the generated clients and servers.
//!
//! tonic's request path is generic over both messages, and on a server also over the handler. Each
//! RPC would compile its own copy, in every crate that uses it. With boxed messages, they share one.

use std::any::Any;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;

use http::uri::PathAndQuery;
use prost::{DecodeError, EncodeError, Message};
use tonic::body::Body;
use tonic::client::{self, GrpcService};
use tonic::codec::{Codec, DecodeBuf, Decoder, EnabledCompressionEncodings, EncodeBuf, Encoder};
use tonic::codegen::{Body as HttpBody, BoxFuture, StdError};
use tonic::server::{self, UnaryService};
use tonic::{GrpcMethod, Request, Response, Status};

use crate::call_memory::CallCharge;

struct Outgoing(Box<dyn Encode>);

struct Incoming(Box<dyn Any + Send + Sync>);

type Reply<'a, R> = Pin<Box<dyn Future<Output = Result<Response<R>, Status>> + Send + 'a>>;

/// Calls the RPC at `path`, which has the form `/SERVICE/METHOD`.
pub async fn call<T, M, R>(
    client: &mut client::Grpc<T>,
    path: &'static str,
    request: Request<M>,
) -> Result<Response<R>, Status>
where
    T: GrpcService<Body, ResponseBody: HttpBody<Error: Into<StdError>> + Send + 'static>,
    M: Message + 'static,
    R: Message + Default + 'static,
{
    let response = call_erased(client, path, request.map(erase), ErasedCodec(decode::<R>)).await?;
    Ok(response.map(downcast))
}

async fn call_erased<T>(
    client: &mut client::Grpc<T>,
    path: &'static str,
    mut request: Request<Outgoing>,
    codec: ErasedCodec,
) -> Result<Response<Incoming>, Status>
where
    T: GrpcService<Body, ResponseBody: HttpBody<Error: Into<StdError>> + Send + 'static>,
{
    let not_ready =
        |error: T::Error| Status::unknown(format!("Service was not ready: {}", error.into()));
    client.ready().await.map_err(not_ready)?;
    if let Some((service, method)) = path.trim_start_matches('/').split_once('/') {
        request.extensions_mut().insert(GrpcMethod::new(service, method));
    }
    client.unary(request, PathAndQuery::from_static(path), codec).await
}

/// A generated server's settings, each for requests and for responses.
#[derive(Clone, Copy)]
pub struct Settings {
    /// The enabled compression algorithms.
    pub compression: [EnabledCompressionEncodings; 2],
    /// The message size limits.
    pub bytes_max: [Option<usize>; 2],
}

/// Answers a request with a `method` of `service`.
pub fn serve<B, S, M, R>(
    settings: Settings,
    request: http::Request<B>,
    service: &Arc<S>,
    method: fn(&S, Request<M>) -> Reply<'_, R>,
) -> BoxFuture<http::Response<Body>, Infallible>
where
    B: HttpBody<Error: Into<StdError> + Send> + Send + 'static,
    S: Send + Sync + 'static,
    M: Message + Default + 'static,
    R: Message + 'static,
{
    let service = Arc::clone(service);
    let handler = Handler(Box::new(move |request| {
        let service = Arc::clone(&service);
        Box::pin(async move { Ok(method(&service, request.map(downcast)).await?.map(erase)) })
    }));
    serve_erased(settings, request, handler, ErasedCodec(decode::<M>))
}

#[inline(never)]
fn serve_erased<B>(
    Settings { compression, bytes_max }: Settings,
    request: http::Request<B>,
    handler: Handler,
    codec: ErasedCodec,
) -> BoxFuture<http::Response<Body>, Infallible>
where
    B: HttpBody<Error: Into<StdError> + Send> + Send + 'static,
{
    let mut server = server::Grpc::new(codec)
        .apply_compression_config(compression[0], compression[1])
        .apply_max_message_size_config(bytes_max[0], bytes_max[1]);
    let charge = request.extensions().get::<Arc<CallCharge>>().cloned();
    Box::pin(async move {
        let response = server.unary(handler, request).await;
        Ok(match charge {
            Some(charge) => response.map(|body| charge.response(body)),
            None => response,
        })
    })
}

struct Handler(Box<dyn Fn(Request<Incoming>) -> Reply<'static, Outgoing> + Send>);

impl UnaryService<Incoming> for Handler {
    type Response = Outgoing;
    type Future = Reply<'static, Outgoing>;

    fn call(&mut self, request: Request<Incoming>) -> Self::Future {
        let Some(charge) = request.extensions().get::<Arc<CallCharge>>().cloned() else {
            return self.0(request);
        };
        let response = self.0(request);
        Box::pin(async move {
            let response = response.await?;
            charge.add(response.get_ref().0.bytes()).map(|()| response)
        })
    }
}

/// The dyn-compatible form of [`Message::encode`].
trait Encode: Send + Sync {
    fn bytes(&self) -> usize;

    fn encode_to(&self, buffer: &mut EncodeBuf<'_>) -> Result<(), EncodeError>;
}

impl<M: Message> Encode for M {
    fn bytes(&self) -> usize {
        self.encoded_len()
    }

    fn encode_to(&self, buffer: &mut EncodeBuf<'_>) -> Result<(), EncodeError> {
        self.encode(buffer)
    }
}

fn erase<M: Message + 'static>(message: M) -> Outgoing {
    Outgoing(Box::new(message))
}

fn decode<M: Message + Default + 'static>(
    buffer: &mut DecodeBuf<'_>,
) -> Result<Incoming, DecodeError> {
    Ok(Incoming(Box::new(M::decode(buffer)?)))
}

fn downcast<M: 'static>(message: Incoming) -> M {
    *message.0.downcast().expect("the call's codec decodes this type")
}

/// A protobuf codec that encodes any message, and decodes with the given function.
#[derive(Clone, Copy)]
struct ErasedCodec(fn(&mut DecodeBuf<'_>) -> Result<Incoming, DecodeError>);

impl Codec for ErasedCodec {
    type Encode = Outgoing;
    type Decode = Incoming;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for ErasedCodec {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.0.encode_to(buffer).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for ErasedCodec {
    type Item = Incoming;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Incoming>, Status> {
        self.0(buffer).map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}
