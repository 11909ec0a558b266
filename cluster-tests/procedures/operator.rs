//! An operator who makes one mistake in a procedure, and then does what the messages say.

use std::time::Duration;

use super::definition::{Continuation, Procedure, Step};
use super::site::{Site, SiteError};
use crate::harness::random::rng::Rng;
use crate::harness::wait::{WAIT_TIMEOUT, Wait};

/// Bounds for the time between the beginning of an action and its interruption, in milliseconds. Some actions take only
/// a few milliseconds, so a single large bound would rarely interrupt them.
const INTERRUPTION_DELAY_BOUNDS: [u64; 3] = [10, 50, 200];

/// A mistake in one step of a procedure.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mistake {
    LeftOut,
    Repeated,
    /// The step's last node is mistaken for a node that is not part of the step. If all nodes are part of the step, it
    /// is mistaken for the first one.
    WrongNode,
    /// The command and the server on one of the step's nodes are killed, during or after any action. The step is then
    /// repeated there.
    Interrupted,
}

impl Mistake {
    pub(super) fn possible_in(step: &Step) -> impl Iterator<Item = Self> {
        let all = [
            Self::LeftOut,
            Self::Repeated,
            Self::WrongNode,
            Self::Interrupted,
        ];
        all.into_iter()
            .filter(|mistake| *mistake != Self::WrongNode || !step.on.is_empty())
    }

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::LeftOut => "left-out",
            Self::Repeated => "repeated",
            Self::WrongNode => "wrong-node",
            Self::Interrupted => "interrupted",
        }
    }
}

/// A message has sent the operator back to the step with this index.
struct ReturnTo(usize);

pub(super) struct Operator<'a> {
    procedure: &'a Procedure,
    site: Site,
    rng: Rng,
    /// Parts of the messages that the operator has followed.
    followed: Vec<&'a str>,
    /// Time after which following messages counts as an endless loop.
    wait: Wait,
}

impl<'a> Operator<'a> {
    pub(super) fn new(procedure: &'a Procedure, rng: Rng) -> Self {
        Self {
            procedure,
            site: Site::new(),
            rng,
            followed: Vec::new(),
            wait: Wait::up_to(2 * WAIT_TIMEOUT),
        }
    }

    /// Plays the procedure with `mistake` in the step `at`, and asserts that all keys are usable in the end. Returns the
    /// messages that were followed.
    pub(super) fn play(mut self, at: usize, mistake: Mistake) -> Vec<&'a str> {
        let procedure = self.procedure;
        for step in &procedure.before {
            let performed = self.perform_on(&step.run, &nodes_of(step));
            assert!(performed.is_ok(), "failed to prepare the procedure");
        }
        self.followed.clear();
        let (mut next, mut pending) = (0, Some(mistake));
        loop {
            let performed = match procedure.steps.get(next) {
                Some(step) => self.perform_step(step, pending.take_if(|_| next == at)),
                None => match self.check_keys() {
                    Ok(()) => return self.followed,
                    Err(step) => Err(step),
                },
            };
            next = performed.map_or_else(|ReturnTo(step)| step, |()| next + 1);
        }
    }

    fn perform_step(&mut self, step: &Step, mistake: Option<Mistake>) -> Result<(), ReturnTo> {
        let mut nodes = nodes_of(step);
        let how = mistake.map_or("correctly", Mistake::as_str);
        self.site.note(format!("STEP {}: {how}", step.name));

        match mistake {
            None => {}
            Some(Mistake::LeftOut) => nodes.clear(),
            Some(Mistake::Repeated) => nodes = nodes.repeat(2),
            Some(Mistake::WrongNode) => {
                let wrong = (1..=3)
                    .rev()
                    .find(|node| !nodes.contains(node))
                    .unwrap_or(nodes[0]);
                nodes.pop();
                nodes.push(wrong);
            }
            Some(Mistake::Interrupted) => {
                let rest = nodes.split_off(self.rng.below(nodes.len()));
                self.perform_on(&step.run, &nodes)?;
                let (completed, remaining) = step.run.split_at(self.rng.below(step.run.len()));
                self.perform_on(completed, &rest[..1])?;
                let bound = *self.rng.pick(&INTERRUPTION_DELAY_BOUNDS);
                let delay = self.rng.millis(0..bound);
                self.site.interrupt(&remaining[0], rest[0], delay);
                nodes = rest;
            }
        }

        self.perform_on(&step.run, &nodes)?;
        if !self.procedure.stops_clients {
            self.site.try_to_create_key();
        }
        Ok(())
    }

    /// Checks that all members serve all keys, also after all nodes were killed.
    fn check_keys(&mut self) -> Result<(), ReturnTo> {
        let members = &self.procedure.members;
        self.site.note("CHECK".to_owned());
        self.perform_on(&["@start"], members)?;
        self.perform_on(&["@use-keys"], members)?;
        self.perform_on(&["@create-key"], &members[..1])?;
        self.perform_on(&["@kill"], &[1, 2, 3, 4])?;
        self.perform_on(&["@start"], members)?;
        self.perform_on(&["@use-keys"], members)
    }

    fn perform_on(&mut self, actions: &[impl AsRef<str>], nodes: &[usize]) -> Result<(), ReturnTo> {
        for node in nodes {
            for action in actions {
                self.perform(action.as_ref(), *node)?;
            }
        }
        Ok(())
    }

    /// Performs `action`, and follows the messages until it has succeeded or is not needed.
    fn perform(&mut self, action: &str, node: usize) -> Result<(), ReturnTo> {
        let procedure = self.procedure;
        loop {
            let Err(error) = self.site.perform(action, node) else {
                return Ok(());
            };

            self.wait.assert_time_left("the messages lead nowhere");
            let advice = match &error {
                SiteError::Failed(message) => procedure
                    .advice_for(message)
                    .unwrap_or_else(|| panic!("nothing says what to do: {message}")),
                SiteError::NotReady(messages) => match procedure.advice_for(messages) {
                    Some(advice) => advice,
                    None => continue,
                },
            };

            if !self.followed.contains(&advice.message.as_str()) {
                self.followed.push(&advice.message);
            }
            self.site.note(format!("FOLLOW {}", advice.message));
            let nodes = if advice.on.is_empty() {
                &[node]
            } else {
                &advice.on[..]
            };
            self.perform_on(&advice.run, nodes)?;

            match &advice.then {
                Continuation::Skip => return Ok(()),
                Continuation::Retry => self.site.pause(Duration::from_millis(300)),
                Continuation::GoTo(step) => {
                    return Err(ReturnTo(procedure.step_index(step).expect("a step")));
                }
            }
        }
    }
}

/// Returns the nodes on which `step` is performed. A step that needs no node runs in the directory of the first one.
fn nodes_of(step: &Step) -> Vec<usize> {
    if step.on.is_empty() {
        vec![1]
    } else {
        step.on.clone()
    }
}
