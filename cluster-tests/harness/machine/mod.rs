//! Disks and networks that tests control.

pub(crate) mod faulty_disk;
pub(crate) mod mount;
pub(crate) mod proxy;
pub(crate) mod tap;
pub(crate) mod volume;
