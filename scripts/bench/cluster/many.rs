//! Measures memory use and startup time with many keys.

use std::time::Instant;

use super::creates::{StopCondition, create, kes_create_requests};
use super::nodes::{COUNT, Nodes};
use crate::Failure;

/// Number of clients that create the keys.
const CLIENTS: usize = 64;

/// Creates `keys` keys, and measures each node before, afterwards, and after a restart.
pub(super) async fn measure(nodes: &mut Nodes, keys: u64) -> Result<(), Failure> {
    // Restart, so that memory left over from earlier measurements doesn't count.
    nodes.restart_all().await?;
    let leader = nodes.until_healthy().await?;
    let before = resident_memory(nodes)?;

    let started = Instant::now();
    let each = StopCondition::Count(keys.div_ceil(CLIENTS as u64));
    let created = create(
        &nodes.targets[leader],
        CLIENTS,
        each,
        &kes_create_requests(),
    )
    .await?;
    println!(
        "{keys} keys created in {:.1} s, {:.0} per second.",
        started.elapsed().as_secs_f64(),
        created.rate
    );

    nodes.until_healthy().await?;
    let after = resident_memory(nodes)?;
    let mut lines = Vec::new();
    for index in 0..COUNT {
        drop(nodes.take(index)?);
        let took = nodes.restart(index).await?;
        nodes.until_healthy().await?;
        let fresh = nodes.server(index)?.pid().rss_kib()?;
        let grown = (after[index] - before[index]) * 1024 / keys;
        lines.push(format!(
            "| node{index} | {:.0} | {} | {} | {grown} | {fresh} |",
            took.as_secs_f64() * 1e3,
            before[index],
            after[index],
        ));
    }

    println!(
        "\n| {keys} keys | start to ready, ms | RSS before, KiB | after | bytes a key | after a restart, KiB |"
    );
    println!("|---|--:|--:|--:|--:|--:|");
    for line in lines {
        println!("{line}");
    }
    Ok(())
}

fn resident_memory(nodes: &Nodes) -> Result<Vec<u64>, Failure> {
    (0..COUNT)
        .map(|index| nodes.server(index)?.pid().rss_kib())
        .collect()
}
