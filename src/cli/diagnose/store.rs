//! `kes diagnose --store`: runs the check of an object store, and prints its result.

use keswick_config::env::process_variable;
use keswick_store_check::{CheckError, CheckResult, Options, RuleKind, StoreCheck};

use super::args::DiagnoseArgs;
use crate::connect;
use crate::diagnosis::{diagnosis_text, verdict};
use crate::failure::Failure;
use crate::signals::stop_signal;
use crate::terminal::output::Output;
use crate::unchecked::print_notice;

/// Examines the store that `text` names, and prints the findings.
pub(super) async fn run(text: &str, args: &DiagnoseArgs) -> Result<(), Failure> {
    let options = Options {
        all_objects: args.all_objects,
        parallel: args.parallel.into(),
        out: args.out.as_deref(),
        resume: args.resume.as_deref(),
        read_tiers: args.read_tiers,
        skip_log: args.skip_log,
        add_rules: args.add_rules,
        adds_rules_to_replicated: args.yes,
        rule: args.rule.as_deref().map(|name| match name {
            "sse-s3" => RuleKind::S3,
            _ => RuleKind::Kms,
        }),
        notify: print_notice,
    };
    let check = StoreCheck::new(text, &process_variable, options)?;
    let client = connect::connect(&args.connection)?.client;
    let mut result = Box::pin(check.run(&client, stop_signal)).await?;

    print(&result, args)?;
    result.remove_progress()?;
    verdict(result.diagnosis())
}

fn print(result: &CheckResult, args: &DiagnoseArgs) -> Result<(), Failure> {
    let output = Output::detect().with_color(args.color.color);
    if args.json {
        return output.print_json(&result.as_json(), /* may_indent */ true);
    }

    if args.all_objects
        && let Some(rows) = result.object_counts()
    {
        let table = output.table(["Bucket", "Objects", "State"], rows);
        output.print(&format!("{table}\n"))?;
    }
    output.print(&diagnosis_text(result.diagnosis(), &output))
}

impl From<CheckError> for Failure {
    fn from(error: CheckError) -> Self {
        match error {
            CheckError::Refused(message) => Self::Refused(message),
            CheckError::File(error) => Self::File(error),
        }
    }
}
