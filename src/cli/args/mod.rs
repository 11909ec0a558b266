//! Flags and kinds of arguments that several commands have.

pub(crate) mod duration;
pub(crate) mod flags;
pub(crate) mod positional;

pub(crate) use flags::{
    ColorFlag, ConnectionFlags, DescribeArgs, EnclaveFlag, ListArgs, NamesArgs, WaitFlag,
    WatchFlag, parse_bool,
};
