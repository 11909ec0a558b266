//! Tests of the commands that write and change the directory of `kes init`.

mod certificates;
mod growth;
mod hosts;
mod member_sequences;
mod outdated_directory;
mod replacement;
