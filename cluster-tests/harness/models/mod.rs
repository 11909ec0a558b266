//! Reference models, which say what a correct cluster may respond. The simulation shares them.

pub(crate) mod history;
#[expect(dead_code, reason = "the simulation uses more of it")]
pub(crate) mod key_group;
#[expect(dead_code, reason = "the unit tests use more of it")]
#[path = "../../../src/cluster/in_memory/tests/model.rs"]
pub(crate) mod key_model;
