//! The simulated surroundings of the nodes: time, processes, the network and disks.
//!
//! A run has its own process and uses one thread, so the state of the world is in thread-local variables.

pub(crate) mod c_library;
pub(crate) mod disk;
mod engine;
pub(crate) mod files;
pub(crate) mod grpc;
pub(crate) mod network;
pub(crate) mod process;
pub(crate) mod timeline;
