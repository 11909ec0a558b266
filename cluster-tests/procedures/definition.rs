//! Reads the procedures, and the reactions to messages, from `data/procedures`.

use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde::de::DeserializeOwned;

/// Name of the file with the advice that applies to all procedures.
const COMMON_ADVICE: &str = "advice";

/// A procedure of the manual. Nodes are numbered from 1: three founders, and a spare fourth node.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Procedure {
    /// Name of the procedure's file, without the extension.
    #[serde(skip)]
    pub(super) name: String,
    /// Steps that create the situation in which the procedure begins. They are played without mistakes.
    #[serde(default)]
    pub(super) before: Vec<Step>,
    #[serde(default)]
    pub(super) steps: Vec<Step>,
    /// Nodes that must serve all keys at the end.
    #[serde(default = "founders")]
    pub(super) members: Vec<usize>,
    /// Whether clients are stopped. Otherwise they create a key after each step, if a node is ready.
    #[serde(default)]
    pub(super) stops_clients: bool,
    /// Reactions to messages. The first one that matches a message applies.
    #[serde(default)]
    pub(super) advice: Vec<Advice>,
}

/// Actions that the operator performs on one node after the other.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Step {
    #[serde(default)]
    pub(super) name: String,
    /// Nodes on which the step is performed. Empty if the step needs no node.
    #[serde(default)]
    pub(super) on: Vec<usize>,
    /// Shell commands, and the actions with `@` that `Site::perform` knows.
    #[serde(default)]
    pub(super) run: Vec<String>,
    /// Name of another procedure. Its step of the same name is performed instead of this one.
    from: Option<String>,
}

/// What the operator does after reading a message.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Advice {
    /// Part of the message.
    pub(super) message: String,
    /// Text that the operator must have seen too, because `message` alone asks for nothing urgent.
    #[serde(default)]
    symptom: String,
    /// Nodes on which `run` is performed. Empty for the node that gave the message.
    #[serde(default)]
    pub(super) on: Vec<usize>,
    /// Actions that the message asks for.
    #[serde(default)]
    pub(super) run: Vec<String>,
    /// How the operator continues after `run`.
    pub(super) then: Continuation,
}

/// How the operator continues after an action has failed.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Continuation {
    /// Continues with the next action, because the failed one is not needed.
    Skip,
    /// Repeats the failed action.
    Retry,
    /// Returns to the step with this name. The advice applies only to procedures that have the step.
    GoTo(String),
}

impl Procedure {
    /// Returns all procedures, sorted by name.
    pub(super) fn load_all() -> Vec<Self> {
        let mut names: Vec<_> = std::fs::read_dir(directory())
            .expect("the procedures")
            .map(|file| file.expect("a file").path())
            .filter_map(|path| Some(path.file_stem()?.to_str()?.to_owned()))
            .filter(|name| name != COMMON_ADVICE)
            .collect();
        names.sort();
        names.into_iter().map(Self::load).collect()
    }

    fn load(name: String) -> Self {
        let mut procedure: Self = read(&name);
        for step in &mut procedure.steps {
            if let Some(other) = &step.from {
                *step = read::<Self>(other)
                    .steps
                    .into_iter()
                    .find(|found| found.name == step.name)
                    .unwrap_or_else(|| panic!("{other} has no step {}", step.name));
            }
        }
        procedure.advice.extend(read::<Self>(COMMON_ADVICE).advice);
        Self { name, ..procedure }
    }

    /// Returns the index of the step called `name`, if there is one.
    pub(super) fn step_index(&self, name: &str) -> Option<usize> {
        self.steps.iter().position(|step| step.name == name)
    }

    /// Returns the reaction to `message`, or `None` if the message doesn't say what to do.
    pub(super) fn advice_for(&self, message: &str) -> Option<&Advice> {
        self.advice.iter().find(|advice| {
            let applies = match &advice.then {
                Continuation::GoTo(step) => self.step_index(step).is_some(),
                Continuation::Skip | Continuation::Retry => true,
            };
            applies && message.contains(&advice.message) && message.contains(&advice.symptom)
        })
    }
}

fn founders() -> Vec<usize> {
    vec![1, 2, 3]
}

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("cluster-tests/data/procedures")
}

fn read<T: DeserializeOwned>(name: &str) -> T {
    let text = std::fs::read_to_string(directory().join(format!("{name}.toml")))
        .unwrap_or_else(|error| panic!("{name}.toml: {error}"));
    toml::from_str(&text).unwrap_or_else(|error| panic!("{name}.toml: {error}"))
}
