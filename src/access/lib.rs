//! Request handling that all front ends share: client identity, authorization, and one audit record
//! per request.
//!
//! A front end passes the request to [`Guard::receive`], and [`Guard::check`] authorizes it. From
//! then on, the request needs an audit record. The record is written when the request succeeds or
//! fails, when a change that it started ends, or when the request is dropped.
//!
//! Start with [`Guard`]. [`authz`] has the policies and [`audit`] the audit log, each with its
//! actor.

pub mod audit;
pub mod authz;
mod caller;
mod change;
mod client_problems;
mod guard;
mod limits;
mod refusal;
mod request;
#[cfg(test)]
mod tests;

pub use caller::{AuthenticationError, Peer};
pub use client_problems::{ClientProblem, ClientProblems, KeyPart};
pub use guard::{Access, Guard};
pub use refusal::Refusal;
pub use request::{Failure, Request, RequestInfo};
