//! Routes calls to several gRPC services on one port, without a web framework.

use std::task::{Context, Poll};

use http::{Request, Response};
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service};
use tonic::server::NamedService;

/// Routes calls for the gRPC service `S` to `service`, and all other calls to `others`.
#[derive(Clone)]
pub(crate) struct ServiceRouter<S, O> {
    pub(crate) service: S,
    pub(crate) others: O,
}

type ResponseFuture = BoxFuture<Response<Body>, !>;

impl<S, O> Service<Request<Body>> for ServiceRouter<S, O>
where
    S: Service<Request<Body>, Future = ResponseFuture> + NamedService,
    O: Service<Request<Body>, Future = ResponseFuture>,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = ResponseFuture;

    /// Generated services are always ready.
    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> ResponseFuture {
        // The path is `/SERVICE/METHOD`.
        if request.uri().path().split('/').nth(1) == Some(S::NAME) {
            self.service.call(request)
        } else {
            self.others.call(request)
        }
    }
}
