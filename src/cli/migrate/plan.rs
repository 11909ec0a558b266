//! Validates the arguments of `kes migrate`.

use std::path::PathBuf;

use super::args::MigrateArgs;
use super::{MigrateError, OnConflict};
use crate::failure::Failure;
use crate::glob::Glob;

/// Validated arguments of `kes migrate`.
pub(super) struct Plan<'a> {
    pub(super) from: &'a PathBuf,
    pub(super) to: &'a PathBuf,
    pub(super) glob: Glob,
    pub(super) on_conflict: OnConflict,
}

impl<'a> Plan<'a> {
    /// Validates the arguments, in the same order as MinIO KES.
    pub(super) fn check(args: &'a MigrateArgs) -> Result<Self, Failure> {
        let refusal = |message: &str| Failure::Refused(message.to_owned());
        let pattern = match args.rest.as_slice() {
            [] => "*",
            [pattern] => pattern,
            _ => return Err(refusal("too many arguments")),
        };

        let from = args
            .from
            .as_ref()
            .ok_or_else(|| refusal("no source specified. Use '--from' flag"))?;

        check_target_flags(args)?;

        let on_conflict = match (args.force, args.merge) {
            (true, true) => {
                return Err(refusal(
                    "'--force' and '--merge' flags are mutually exclusive",
                ));
            }
            (true, false) => OnConflict::Replace,
            (false, true) => OnConflict::Skip,
            (false, false) => OnConflict::Fail,
        };

        let to = args.to.as_ref().ok_or_else(|| {
            refusal(
                "a MinIO KMS server cannot be a migration target: it is another product with \
                 another protocol; use '--to'",
            )
        })?;

        Ok(Self {
            from,
            to,
            glob: Glob::parse(pattern).map_err(MigrateError::from)?,
            on_conflict,
        })
    }
}

/// Checks that the flags name exactly one target: a configuration file, or a MinIO KMS server. The
/// latter is not supported, which [`Plan::check`] reports after its other checks of the flags.
fn check_target_flags(args: &MigrateArgs) -> Result<(), Failure> {
    let refuse = |message: &str| Err(Failure::Refused(message.to_owned()));
    let has_value = |value: &Option<String>| value.as_ref().is_some_and(|value| !value.is_empty());

    if args.to.is_some() {
        let kms_flags = [
            ("-s / --server", has_value(&args.server)),
            ("-e / --enclave", has_value(&args.enclave)),
            ("-a / --api-key", has_value(&args.api_key)),
            ("-k / --insecure", args.insecure),
        ];
        match kms_flags.iter().find(|(_, is_set)| *is_set) {
            Some((flag, _)) => refuse(&format!("cannot use '{flag}' and '--to' flag")),
            None => Ok(()),
        }
    } else if !has_value(&args.server) {
        refuse("missing migration target. Use '--to' or '--server'")
    } else if !has_value(&args.enclave) {
        refuse("no KMS enclave specified. Use '--enclave'")
    } else if !has_value(&args.api_key) {
        refuse("no KMS API key specified. Use '--api-key'")
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::Command;

    fn check_arguments(line: &str) -> Result<(), String> {
        let line = format!("kes migrate {line}");
        let words: Vec<_> = line.split_whitespace().map(Into::into).collect();
        let command = crate::command_line::usage::parse(&words)
            .expect("arguments")
            .command;
        let Some(Command::Migrate(args)) = command else {
            panic!("not migrate");
        };
        Plan::check(&args)
            .map(drop)
            .map_err(|failure| failure.to_string())
    }

    #[test]
    fn arguments_are_checked_in_order() {
        for (line, message) in [
            ("a b", "too many arguments"),
            (
                "--to t -f --merge",
                "no source specified. Use '--from' flag",
            ),
            (
                "--from f --to t -s h -e e",
                "cannot use '-s / --server' and '--to' flag",
            ),
            (
                "--from f --to t -e e -a a",
                "cannot use '-e / --enclave' and '--to' flag",
            ),
            (
                "--from f --to t -a a -k",
                "cannot use '-a / --api-key' and '--to' flag",
            ),
            (
                "--from f --to t -k -f --merge",
                "cannot use '-k / --insecure' and '--to' flag",
            ),
            (
                "--from f -f --merge",
                "missing migration target. Use '--to' or '--server'",
            ),
            ("--from f -s h", "no KMS enclave specified. Use '--enclave'"),
            (
                "--from f -s h -e e",
                "no KMS API key specified. Use '--api-key'",
            ),
            (
                "--from f -s h -e e -a a -f --merge",
                "'--force' and '--merge' flags are mutually exclusive",
            ),
            (
                "--from f --to t -f --merge",
                "'--force' and '--merge' flags are mutually exclusive",
            ),
            ("--from f --to t [", "syntax error in pattern"),
        ] {
            assert_eq!(check_arguments(line), Err(message.to_owned()), "{line}");
        }

        assert!(
            check_arguments("--from f -s h -e e -a a")
                .is_err_and(|text| text.contains("another product"))
        );
        assert_eq!(check_arguments("--from f --to t --merge my*"), Ok(()));
    }
}
