//! Measures the cost of a read on the leader and on a follower.

use std::sync::Arc;
use std::time::Duration;

use super::nodes::{COUNT, Nodes};
use crate::Failure;
use crate::operation::{EncodedRequest, Operation, OperationPayloads};
use crate::report::Cell;
use crate::round::{RequestSlots, Round};
use crate::shape::Shape;

const SHAPE: Shape = Shape::Http1 { connections: 16 };

pub(super) async fn measure(nodes: &Nodes, rounds: u32, length: Duration) -> Result<(), Failure> {
    let leader = nodes.until_healthy().await?;
    let requests =
        OperationPayloads::prepare(&mut nodes.targets[leader].connect_http1().await?).await?;
    let load = requests.encoded_request(Operation::Generate)?;
    compare(
        nodes,
        [
            ("leader", leader, &load),
            ("follower", (leader + 1) % COUNT, &load),
        ],
        rounds,
        length,
    )
    .await
}

/// Measures two loads in turns, and prints a row for each. A load has a title, the index of a node, and a request.
pub(super) async fn compare(
    nodes: &Nodes,
    loads: [(&str, usize, &Arc<EncodedRequest>); 2],
    rounds: u32,
    length: Duration,
) -> Result<(), Failure> {
    let mut lanes = Vec::new();
    for (_, index, _) in loads {
        lanes.push(RequestSlots::open(SHAPE, &nodes.server(index)?.target).await?);
    }
    let mut measured: [Vec<Round>; 2] = [Vec::new(), Vec::new()];
    for number in 0..rounds as usize {
        // Alternate the order, so that drift in the machine's speed favors neither load.
        for turn in 0..2 {
            let which = (number + turn) % 2;
            let (_, index, load) = loads[which];
            let process = nodes.server(index)?.pid();
            measured[which].push(lanes[which].run(load, process, length).await?);
        }
    }
    for ((what, ..), rounds) in loads.iter().zip(&measured) {
        println!("| {what} | {} |", Cell::median_of(rounds).columns());
    }
    Ok(())
}
