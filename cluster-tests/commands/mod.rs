//! Tests of the command line, with a folder for each subject. `new_cluster` is their common set-up.

mod audit;
mod backups;
mod deployment;
mod general;
mod grants;
mod keys;
mod new_cluster;
