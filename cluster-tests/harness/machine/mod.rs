//! The machine of the tests: its isolation, its programs, and disks and networks that tests control.

pub(crate) mod faulty_disk;
pub(crate) mod isolation;
pub(crate) mod mount;
pub(crate) mod prerequisite;
pub(crate) mod proxy;
pub(crate) mod tap;
pub(crate) mod volume;
