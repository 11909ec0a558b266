//! Carries the gRPC calls between nodes over the simulated network, instead of TCP, TLS and HTTP/2.
//!
//! Each request and each response is one message. A connection breaks when its server exits, and a few seconds after a
//! message was lost, as it does when HTTP/2 pings get no response.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full};
use keswick_raft::transport::channel::{
    Channel, Connection, Connector, DialError, Listener, Services,
};
use keswick_raft::transport::tls::{ClusterTls, Peer};
use keswick_storage::NodeId;
use tokio::sync::{Notify, oneshot, watch};
use tonic::Status;
use tonic::body::Body;
use tower::ServiceExt as _;

use super::network;
use super::timeline::{self, Millis, ProcessId, SECOND};
use crate::trace;

/// Time after which a client gives up a connection on which a message was lost.
const KEEP_ALIVE_TIMEOUT: Millis = 3 * SECOND;

/// Assumed size of a response or a handshake message.
const SMALL_MESSAGE_BYTES: usize = 100;

/// The gRPC methods by which a node asks the leader to change the members.
const MEMBERSHIP_METHODS: [&str; 5] =
    ["Admit", "Promote", "Demote", "TransferLeadership", "Remove"];

/// The cluster port of a process.
#[derive(Clone)]
struct Port {
    process: ProcessId,
    services: Services,
    tls: ClusterTls,
}

/// The network state of a machine.
#[derive(Default)]
struct Host {
    port: Option<Rc<Port>>,
    /// Connections that other nodes have opened to the port.
    accepted: Vec<Weak<Session>>,
    /// Whether the machine is off or its process is paused, so that neither responds to pings.
    is_silent: bool,
    /// Whether a firewall drops the connections that other nodes open.
    has_firewall: bool,
}

/// An open connection.
struct Session {
    client: ProcessId,
    server: ProcessId,
    /// Identity that the client has proven.
    caller: Peer,
    is_open: watch::Sender<bool>,
    closed: Notify,
}

thread_local! {
    static HOSTS: RefCell<BTreeMap<usize, Host>> = RefCell::default();
    /// Each call of [`MEMBERSHIP_METHODS`] holds a clone of this token while a node handles it.
    static MEMBERSHIP_CALL_TOKEN: Rc<()> = Rc::default();
}

fn with_host<T>(node: usize, work: impl FnOnce(&mut Host) -> T) -> T {
    HOSTS.with_borrow_mut(|hosts| work(hosts.entry(node).or_default()))
}

/// Returns the cluster address of the node with the given index.
pub(crate) fn address_of(node: usize) -> String {
    format!("node{node}:7374")
}

fn node_at(address: &str) -> usize {
    address
        .strip_prefix("node")
        .and_then(|rest| rest.split(':').next()?.parse().ok())
        .expect("the address of a node")
}

/// Sets whether the machine `node` ignores the network, because it is off or paused.
pub(crate) fn set_silent(node: usize, is_silent: bool) {
    with_host(node, |host| host.is_silent = is_silent);
}

/// Sets whether a firewall drops the connections to `node`. Closes those that are open.
pub(crate) fn set_firewall(node: usize, has_firewall: bool) {
    let accepted = with_host(node, |host| {
        host.has_firewall = has_firewall;
        std::mem::take(&mut host.accepted)
    });
    accepted
        .iter()
        .filter_map(Weak::upgrade)
        .for_each(Session::close);
}

/// Returns whether the node `server` has accepted a connection from the node `client`.
pub(crate) fn is_connected(client: usize, server: usize) -> bool {
    with_host(server, |host| {
        host.accepted
            .iter()
            .filter_map(Weak::upgrade)
            .any(|session| session.client.node == client)
    })
}

/// Returns whether any node is handling a call that changes the members. The caller may have exited in the meantime.
pub(crate) fn has_membership_calls() -> bool {
    MEMBERSHIP_CALL_TOKEN.with(Rc::strong_count) > 1
}

/// Closes the cluster port of `node`. Its clients learn of that at once, unless the machine is silent.
pub(crate) fn close_port(node: usize) {
    let (port, accepted, is_silent) = with_host(node, |host| {
        (
            host.port.take(),
            std::mem::take(&mut host.accepted),
            host.is_silent,
        )
    });
    drop(port);
    for session in accepted.iter().filter_map(Weak::upgrade) {
        if is_silent {
            session.close_after_timeout();
        } else {
            session.reset();
        }
    }
}

/// The network interface of a process.
pub(crate) struct NetworkInterface(pub(crate) ProcessId);

impl Listener for NetworkInterface {
    fn serve(
        self: Box<Self>,
        services: Services,
        tls: ClusterTls,
        stop: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, ()> {
        let process = self.0;
        Box::pin(async move {
            with_host(process.node, |host| {
                host.port = Some(Rc::new(Port {
                    process,
                    services,
                    tls,
                }));
            });
            stop.await;
            close_port(process.node);
        })
    }
}

impl Connector for NetworkInterface {
    fn connect<'a>(
        &'a self,
        address: &'a str,
        tls: &'a ClusterTls,
        expected: Option<NodeId>,
    ) -> BoxFuture<'a, Result<Connection, DialError>> {
        Box::pin(async move {
            let (reply, replied) = oneshot::channel();
            shake_hands(self.0, node_at(address), tls.own_identity(), reply);
            let (session, peer) = match replied.await {
                Ok(Some(accepted)) => accepted,
                Ok(None) => {
                    return Err(DialError::Tcp(
                        address.to_owned(),
                        io::ErrorKind::ConnectionRefused.into(),
                    ));
                }
                // A message was lost. The caller limits the time.
                Err(_) => std::future::pending().await,
            };
            if expected.is_some_and(|expected| expected != peer.node) {
                return Err(DialError::Handshake(
                    address.to_owned(),
                    io::Error::other("another node responds"),
                ));
            }

            let is_open = session.is_open.subscribe();
            let channel = Channel::new(tower::service_fn(move |request| {
                Arc::clone(&session).call(request)
            }));
            Ok(Connection::new(channel, peer, tls.presented(), is_open))
        })
    }
}

/// Opens a connection to the machine `to`. Replies with the server's identity, or with `None` if the port is closed.
fn shake_hands(
    client: ProcessId,
    to: usize,
    caller: Peer,
    reply: oneshot::Sender<Option<(Arc<Session>, Peer)>>,
) {
    let respond = move |accepted| {
        network::send(to, client.node, SMALL_MESSAGE_BYTES, move |has_arrived| {
            if has_arrived {
                timeline::deliver(client, move || drop(reply.send(accepted)));
            }
        });
    };

    network::send(client.node, to, SMALL_MESSAGE_BYTES, move |has_arrived| {
        let accept = |host: &mut Host| {
            let port = host.port.as_ref()?;
            let session = Arc::new(Session {
                client,
                server: port.process,
                caller,
                is_open: watch::Sender::new(true),
                closed: Notify::new(),
            });
            host.accepted.retain(|session| session.strong_count() > 0);
            host.accepted.push(Arc::downgrade(&session));
            Some((session, port.tls.own_identity()))
        };
        if has_arrived && !with_host(to, |host| host.is_silent || host.has_firewall) {
            respond(with_host(to, accept));
        }
    });
}

impl Session {
    async fn call(self: Arc<Self>, request: Request<Body>) -> Result<Response<Body>, Status> {
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, body.collect().await?.to_bytes());
        let closed = self.closed.notified();
        if *self.is_open.borrow() && timeline::is_running(self.client) {
            trace::message(
                self.client.node,
                self.server.node,
                request.uri().path(),
                request.body(),
            );
            if network::is_repeated(self.client.node, self.server.node) {
                Arc::clone(&self).send_request(request.clone(), oneshot::channel().0);
            }
            let (reply, replied) = oneshot::channel();
            Arc::clone(&self).send_request(request, reply);
            tokio::select! {
                // If a message is lost, the call waits until the connection closes.
                Ok(response) = replied => return Ok(response),
                () = closed => {}
            }
        }
        Err(Status::unavailable("connection closed"))
    }

    fn send_request(
        self: Arc<Self>,
        request: Request<Bytes>,
        reply: oneshot::Sender<Response<Body>>,
    ) {
        network::send(
            self.client.node,
            self.server.node,
            request.body().len(),
            move |has_arrived| {
                let (port, is_silent) =
                    with_host(self.server.node, |host| (host.port.clone(), host.is_silent));
                if is_silent || !has_arrived {
                    Arc::clone(&self).close_after_timeout();
                }
                match port.filter(|port| port.process == self.server) {
                    Some(port) if has_arrived => timeline::deliver(self.server, move || {
                        tokio::task::spawn_local(self.respond(
                            port.services.clone(),
                            request,
                            reply,
                        ));
                    }),
                    None if has_arrived && !is_silent => self.reset(),
                    _ => {}
                }
            },
        );
    }

    /// Handles a request in the server's process, within the time that the client has allowed.
    async fn respond(
        self: Arc<Self>,
        services: Services,
        request: Request<Bytes>,
        reply: oneshot::Sender<Response<Body>>,
    ) {
        let method = request.uri().path().rsplit('/').next();
        let _token = method
            .filter(|method| MEMBERSHIP_METHODS.contains(method))
            .map(|_| MEMBERSHIP_CALL_TOKEN.with(Rc::clone));

        let timeout = grpc_timeout(request.headers());
        let mut request = request.map(|body| Body::new(Full::new(body)));
        request.extensions_mut().insert(self.caller);
        let response = match tokio::time::timeout(timeout, services.oneshot(request)).await {
            Ok(Ok(response)) => response,
            Err(_elapsed) => Status::cancelled("Timeout expired").into_http(),
        };
        let (head, body) = response.into_parts();
        let response =
            Response::from_parts(head, Body::new(body.collect().await.expect("a response")));

        if !timeline::is_running(self.server) {
            return;
        }
        network::send(
            self.server.node,
            self.client.node,
            SMALL_MESSAGE_BYTES,
            move |has_arrived| {
                if has_arrived {
                    timeline::deliver(self.client, move || drop(reply.send(response)));
                } else {
                    self.close_after_timeout();
                }
            },
        );
    }

    /// Sends the client the message that the server has closed the connection.
    fn reset(self: Arc<Self>) {
        network::send(self.server.node, self.client.node, 0, move |has_arrived| {
            if has_arrived {
                self.close();
            } else {
                self.close_after_timeout();
            }
        });
    }

    fn close_after_timeout(self: Arc<Self>) {
        timeline::after(KEEP_ALIVE_TIMEOUT, move || self.close());
    }

    fn close(self: Arc<Self>) {
        timeline::deliver(self.client, move || {
            self.is_open.send_replace(false);
            self.closed.notify_waiters();
        });
    }
}

/// Parses the header `grpc-timeout`, which every call between nodes has.
fn grpc_timeout(headers: &HeaderMap) -> Duration {
    let text = headers["grpc-timeout"].to_str().expect("ASCII");
    let (number, unit) = text.split_at(text.len() - 1);
    let number = number.parse().expect("a number");
    match unit {
        "n" => Duration::from_nanos(number),
        "u" => Duration::from_micros(number),
        "m" => Duration::from_millis(number),
        _ => panic!("unexpected unit in the gRPC timeout {text}"),
    }
}
