//! Measures the cost of a read on the leader and on a follower.

use std::time::Duration;

use super::nodes::{COUNT, Nodes};
use crate::Failure;
use crate::operation::{Operation, OperationPayloads};
use crate::report::Cell;
use crate::round::{RequestSlots, Round};
use crate::shape::Shape;

const SHAPE: Shape = Shape::Http1 { connections: 16 };

pub(super) async fn measure(nodes: &Nodes, rounds: u32, length: Duration) -> Result<(), Failure> {
    let leader = nodes.until_healthy().await?;
    let asked = [leader, (leader + 1) % COUNT];
    let requests =
        OperationPayloads::prepare(&mut nodes.targets[leader].connect_http1().await?).await?;
    let load = requests.encoded_request(Operation::Generate)?;
    let mut lanes = Vec::new();
    for index in asked {
        lanes.push(RequestSlots::open(SHAPE, nodes.server(index)?).await?);
    }
    let mut measured: [Vec<Round>; 2] = [Vec::new(), Vec::new()];
    for number in 0..rounds as usize {
        // Alternate the order, so that drift in the machine's speed favors neither node.
        for turn in 0..2 {
            let which = (number + turn) % 2;
            let process = nodes.server(asked[which])?.pid();
            measured[which].push(lanes[which].run(&load, process, length).await?);
        }
    }
    for (what, rounds) in ["leader", "follower"].iter().zip(&measured) {
        println!("| {what} | {} |", Cell::median_of(rounds).columns());
    }
    Ok(())
}
